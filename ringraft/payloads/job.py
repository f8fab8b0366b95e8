"""The config of a ``ringraft run`` item, and the entries of any item's list of files.

A job's result is its program's own. ``base/run_config.py`` has the bounds and the documentation of the config.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TypedDict

from ringraft.payloads.base import Payload


class JobConfig(Payload, frozen=True):
    command: Sequence[str] = ()
    bundle: str | None = None
    setup: str | None = None
    setup_files: Sequence[str] = ()
    inputs: Mapping[str, str] = {}
    directories: Sequence[str] = ()
    executable: Sequence[str] = ()
    env: Mapping[str, str] = {}
    secrets: Sequence[str] = ()
    index: int | None = None
    values: Mapping[str, str] = {}


class StoredArtifact(TypedDict):
    """The entry of a file that a worker has stored. It stays a dict, because a program may add keys of its own."""

    name: str
    sha256: str
    bytes: int
