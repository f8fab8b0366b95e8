"""The interface to a connected host, and its kinds of failure. The ``ssh`` module implements the interface."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from typing import Any, Protocol

CONNECT_S = 10.0


class Kind(StrEnum):
    """The kinds of failure of a deployment step on a host. Failures of one kind have the same remedy."""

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
    CANNOT_START = "cannot_start"
    SECRET = "secret"
    FAILED = "failed"


class HostFailed(Exception):
    """A step failed on one host. ``kind`` is for programs, and ``detail`` is for people.

    ``remedy`` is a shell command that resolves it, if there is one.
    """

    def __init__(self, kind: Kind, detail: str, remedy: str | None = None) -> None:
        super().__init__(detail)
        self.kind = kind
        self.detail = detail
        self.remedy = remedy


class Remote(Protocol):
    """A connection to one host."""

    @property
    def address(self) -> str | None:
        """The IP address at which the host was reached."""
        ...

    async def call(self, verb: str, *, timeout_s: float, **params: Any) -> dict[str, Any]:
        """Run a subcommand of the on-host program and return its response. Raises HostFailed."""
        ...

    async def put(self, source: Path, target: str) -> None:
        """Upload a file atomically. Raises HostFailed."""
        ...

    async def close(self) -> None: ...


@dataclass(frozen=True, slots=True)
class Access:
    """The SSH options for all hosts. A host entry's own user and key override them."""

    prefix: str
    known_hosts: Path
    user: str | None = None
    python: str | None = None
    connect_s: float = CONNECT_S
