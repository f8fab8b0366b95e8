"""The interface of an environment in which a cluster of real processes runs.

An environment starts the processes, tells clients how to reach them, and provides the means to inject faults.
``abilities`` reports in advance which faults this machine cannot inject, and why.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path
from types import TracebackType
from typing import Protocol

from chaos.live.clocks import Clock
from chaos.live.groups import Groups
from chaos.live.network import Network
from chaos.live.processes import NodeProcess
from chaos.live.volume import Volume


class Ability(StrEnum):
    """A kind of fault injection that an environment may support."""

    SIGNAL = "signal"
    """Kill, pause or stop a process with a signal."""
    FREEZE = "freeze"
    """Freeze a process with the cgroup freezer, without a signal."""
    CUT = "cut"
    """Drop all packets from one node to another, per direction."""
    LINK = "link"
    """Add delay, jitter, packet loss, duplicates and reordering to links."""
    SHAPE = "shape"
    """Limit bandwidth."""
    RESET = "reset"
    """Reset established connections."""
    CPU = "cpu"
    """Limit CPU time."""
    MEMORY = "memory"
    """Limit memory until the process is killed."""
    CLOCK = "clock"
    """Make one process's clocks jump or drift."""
    TRACE = "trace"
    """Fail or delay system calls, or kill the process at one."""
    VOLUME = "volume"
    """Give each node its own disk, which can lose power, fill up or become read-only."""
    BUILD = "build"
    """Start nodes from another build of the package."""


class Unsupported(Exception):
    """The environment lacks an ability, or was not set up with it. The message says why."""

    def __init__(self, ability: Ability, reason: str) -> None:
        super().__init__(f"{ability}: {reason}")
        self.ability = ability


@dataclass(frozen=True, slots=True)
class Setup:
    """The size and settings of the cluster to start."""

    voters: int = 3
    workers: int = 0
    settings: Mapping[str, str] = field(default_factory=dict)
    """The ``--set`` options of every node."""
    worker_settings: Mapping[str, str] = field(default_factory=dict)
    prepare: frozenset[Ability] = frozenset()
    """The abilities to set up. Volumes, fake clocks and link emulation have a cost, so they are opt-in."""
    mutant: str | None = None
    """A planted bug (``chaos.mutants``)."""
    first_build: Path | None = None
    """A directory with the ``ringraft`` package that voters first run. After a restart they run the current build."""
    needs_secret: bool = False
    """Workers run users' code only with a cluster secret. An environment may also use one without this."""

    @property
    def voter_names(self) -> list[str]:
        return [f"n{number}" for number in range(1, self.voters + 1)]

    @property
    def worker_names(self) -> list[str]:
        return [f"w{number}" for number in range(1, self.workers + 1)]


class Environment(Protocol):
    """The environment of one cluster, from ``start`` to ``stop``.

    >>> async with environment:
    ...     await environment.start(Setup(voters=3, workers=2))
    """

    @property
    def name(self) -> str: ...

    @property
    def nodes(self) -> Mapping[str, NodeProcess]:
        """The processes, by node id."""
        ...

    @property
    def headers(self) -> Mapping[str, str]:
        """The headers that clients send with every request, such as credentials."""
        ...

    @property
    def token(self) -> str | None:
        """The API token in ``headers``, for ``ringraft.client.Client(token=…)``."""
        ...

    def abilities(self) -> Mapping[Ability, str]:
        """Map each ability to the reason that it is unavailable, or to "" if it is available."""
        ...

    @property
    def network(self) -> Network:
        """The network between the nodes. Raises Unsupported if they share one host."""
        ...

    @property
    def groups(self) -> Groups:
        """The nodes' control groups. Raises Unsupported if there are none."""
        ...

    @property
    def volumes(self) -> Mapping[str, Volume]:
        """Each node's own disk. Raises Unsupported if there are none."""
        ...

    @property
    def clocks(self) -> Mapping[str, Clock]:
        """Each node's fake clocks. Raises Unsupported if there are none."""
        ...

    async def start(self, setup: Setup) -> None:
        """Start all nodes and wait until they listen. Raises NotReady, or Unsupported for ``setup.prepare``."""
        ...

    async def stop(self) -> None:
        """Kill every process and clean up. Idempotent."""
        ...

    async def start_node(self, name: str) -> None:
        """Start a node that has ended, without waiting until it is ready."""
        ...

    async def pause(self, name: str, is_frozen: Callable[[], bool]) -> bool:
        """Send SIGSTOP. Returns True once the process is stopped or frozen, and False if it is not running."""
        ...

    async def resume(self, name: str) -> None:
        """Send SIGCONT, if the process is running."""
        ...

    async def __aenter__(self) -> Environment: ...

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None: ...


def write_secret(path: Path) -> str:
    """Create a cluster secret in a private file, and return it."""
    secret = secrets.token_hex(32)
    path.touch(0o600)
    path.write_text(secret)
    return secret


def why_unsupported(environment: Environment, *needs: Ability) -> str:
    """Return "" if the environment has all these abilities, or else the reason for the first missing one."""
    abilities = environment.abilities()
    return next((f"{need}: {abilities[need]}" for need in needs if abilities[need]), "")
