"""Runs a voter whose credential lookup always fails. It takes the arguments of ``ringraft-voter``."""

from __future__ import annotations

from ringraft.auth.principals import Credentials, Principal
from ringraft.cli.cluster.node import voter
from ringraft.cli.main import run_command


def fail(self: Credentials, authorization: str | None) -> Principal | None:
    """Replaces ``Credentials.principal``."""
    raise OSError("the keys cannot be read")


if __name__ == "__main__":
    Credentials.principal = fail  # type: ignore[method-assign]
    run_command(voter, "ringraft-voter")
