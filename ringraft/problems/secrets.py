"""The stored secrets that the leader cannot decrypt."""

from __future__ import annotations

from collections.abc import Iterator

from ringraft.auth.sealing import Cipher
from ringraft.base.problem_kinds import Kind
from ringraft.problems.problem import WARNING, Problem
from ringraft.state.tables import Tables


def unreadable_secrets(tables: Tables, cipher: Cipher) -> Iterator[Problem]:
    for name, secret in sorted(tables.secrets.items()):
        if cipher.decrypt(secret.sealed) is None:
            cause = f"the secret {name} was encrypted with another cluster secret, so its items fail"
            fix = "set it again, or ask the user who is named by ringraft secret list"
            yield Problem(Kind.SECRET_UNREADABLE, name, WARNING, cause, fix, "cluster")
