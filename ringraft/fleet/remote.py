"""The interface to a connected machine and the ways it fails. ``ssh`` implements it and needs the extra ``fleet``."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from typing import Any, Protocol

CONNECT_S = 10.0


class Kind(StrEnum):
    """What stood in the way, by what one would do about it."""

    UNREACHABLE = "unreachable"
    REFUSED = "refused"
    TIMEOUT = "timeout"
    HOST_KEY = "host_key"
    DENIED = "denied"
    SSH_CONFIG = "ssh_config"
    PYTHON = "python"
    DISK_FULL = "disk_full"
    UNHEALTHY = "unhealthy"
    BUSY = "busy"
    QUORUM = "quorum"
    FAILED = "failed"


class HostFailed(Exception):
    """A host on which something was not done. ``kind`` for programs, the text for people."""

    def __init__(self, kind: Kind, detail: str) -> None:
        super().__init__(detail)
        self.kind = kind
        self.detail = detail


class Remote(Protocol):
    """One machine, connected."""

    @property
    def address(self) -> str | None:
        """The number under which it was reached."""
        ...

    async def call(self, verb: str, *, timeout_s: float, **asked: Any) -> dict[str, Any]:
        """What ``onhost`` answers to a verb. Raises HostFailed."""
        ...

    async def put(self, source: Path, target: str) -> None:
        """Copy a file, whole or not at all. Raises HostFailed."""
        ...

    async def close(self) -> None: ...


@dataclass(frozen=True, slots=True)
class Access:
    """How machines are entered. Names and keys of a host's entry win over ``user``."""

    prefix: str
    known_hosts: Path
    user: str | None = None
    python: str | None = None
    connect_s: float = CONNECT_S
