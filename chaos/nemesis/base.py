"""The interface of a fault, the selection of targets, and the state that the faults of a run share."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import math
import random
import signal
import time
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from email.utils import parsedate_to_datetime
from enum import StrEnum
from typing import Any, ClassVar, Protocol, Self

import aiohttp

from chaos.live.environment import Ability, Environment, Setup
from chaos.live.processes import NodeProcess

LEADER = "leader"
"""Targets the leader at the start of the fault."""
FOLLOWER = "follower"
"""Targets a voter that is not the leader at the start of the fault."""
REQUEST_TIMEOUT_S = 0.5
POLL_S = 0.01
SUPERVISE_EVERY_S = 0.05
GRACE_S = 10.0
"""How long after a fault's end it still explains a node's exit."""


class Family(StrEnum):
    """A group of faults, as named on the command line: ``--faults kill,pause``."""

    KILL = "kill"
    PAUSE = "pause"
    PARTITION = "partition"
    CLOCK = "clock"
    DISK = "disk"
    NETWORK = "network"
    CPU = "cpu"
    MEMORY = "memory"
    MEMBERSHIP = "membership"
    WORKER = "worker"
    RESTART = "restart"
    OVERLOAD = "overload"


class Harm(StrEnum):
    """The permanent loss that a fault can cause, which limits the nodes that it may target."""

    NONE = "none"
    """No data is lost, so the fault may hit all nodes at once."""
    DISK = "disk"
    """Durable data is lost or corrupted, so the fault hits only one fixed minority of the voters per run."""


@dataclass(frozen=True, slots=True)
class Effect:
    """The measured effect of a fault. A fault with no effect and no reason for that can fail the run."""

    count: int
    unit: str
    """The unit of ``count``, such as ``packets dropped``."""
    reason: str = ""
    """The reason for a missing effect, for example that another fault had already stopped the node."""

    @property
    def is_missing(self) -> bool:
        return self.count == 0 and not self.reason

    def describe(self) -> str:
        return f"{self.count} {self.unit}" + (f" ({self.reason})" if self.reason else "")


@dataclass(slots=True)
class ExpectedFailure:
    """An interval, on the harness's clock, in which a fault explains a node's exit or error messages."""

    node: str
    kind: Family
    begin_s: float
    end_s: float = math.inf
    """``GRACE_S`` after the fault's end, because operations in progress may still be affected."""


class Nemesis(Protocol):
    """One fault, called a nemesis as in Jepsen. Implementations are dataclasses with JSON-serializable fields."""

    name: ClassVar[str]
    number: ClassVar[str]
    """The fault's numbers (N1 to N25), as shown by ``ringraft-chaos list``."""
    family: ClassVar[Family]
    needs: ClassVar[frozenset[Ability]]
    harm: ClassVar[Harm]

    @classmethod
    def generate(cls, rng: random.Random, pool: TargetPool) -> Self:
        """Return an instance with random parameters for this cluster."""
        ...

    async def start(self, cluster: ClusterUnderTest) -> None:
        """Start the fault, and return once it is active."""
        ...

    async def heal(self, cluster: ClusterUnderTest) -> None:
        """Undo the fault. Does nothing if it was not started."""
        ...

    def effect(self) -> Effect:
        """Return the fault's effect, which is complete after ``heal``."""
        ...


@dataclass(frozen=True, slots=True)
class TargetPool:
    """The nodes from which a fault's targets are drawn."""

    voters: Sequence[str]
    workers: Sequence[str]
    damageable: Sequence[str]
    """The fixed minority of voters whose disks may lose data."""

    @classmethod
    def of(cls, setup: Setup, rng: random.Random) -> TargetPool:
        voters = setup.voter_names
        minority = (len(voters) - 1) // 2
        return cls(voters, setup.worker_names, sorted(rng.sample(voters, minority)))

    def pick(self, rng: random.Random) -> tuple[str, ...]:
        """Choose random targets: the leader, one voter, a minority, a majority, or all voters."""
        if rng.random() < 0.4:
            return (LEADER,)
        count = len(self.voters)
        size = rng.choice((1, 1, 1, max(1, (count - 1) // 2), count // 2 + 1, count))
        return tuple(sorted(rng.sample(list(self.voters), size)))

    def pick_one(self, rng: random.Random, leader: float = 0.5) -> tuple[str, ...]:
        """Return the leader with probability ``leader``, and otherwise a random voter."""
        return (LEADER,) if rng.random() < leader else (rng.choice(list(self.voters)),)


def skewed_low(rng: random.Random, low: float, high: float) -> float:
    """Draw a value between ``low`` and ``high``, biased towards ``low``."""
    return round(low + (high - low) * rng.random() ** 2, 3)


class ClusterUnderTest:
    """The cluster under test, shared by all faults of a run."""

    def __init__(
        self,
        environment: Environment,
        rng: random.Random,
        *,
        log: Callable[[str], None] = lambda _text: None,
    ) -> None:
        """``log`` receives progress messages."""
        self.environment = environment
        self.rng = rng
        self.log = log
        self.failures: list[str] = []
        """Unexplained behaviour: a node exited on its own, or did not exit when asked."""
        self.expected_failures: list[ExpectedFailure] = []
        """The intervals so far in which faults explain exits and error messages."""
        self.stopping: set[str] = set()
        """Nodes that received SIGTERM and have not exited yet."""
        self.flooding = asyncio.Lock()
        """Held during a flood of requests. Several at once would overload the harness instead of the nodes."""
        self._replaced: set[str] = set()
        self._numbers = itertools.count()
        self._unpowered: Counter[str] = Counter()
        self._full: Counter[str] = Counter()
        self._failed: Counter[str] = Counter()
        self._down: Counter[str] = Counter()
        self._paused: Counter[str] = Counter()
        self._frozen: Counter[str] = Counter()
        self.starting = asyncio.Lock()
        """Held while starting or killing nodes, or changing the data of a stopped node."""
        self._session: aiohttp.ClientSession | None = None

    async def __aenter__(self) -> ClusterUnderTest:
        timeout = aiohttp.ClientTimeout(REQUEST_TIMEOUT_S)
        # Use a new connection per request, so that none is left broken by the next fault.
        connector = aiohttp.TCPConnector(force_close=True)
        self._session = aiohttp.ClientSession(headers=self.environment.headers, timeout=timeout, connector=connector)
        return self

    async def __aexit__(self, *_: object) -> None:
        if self._session is not None:
            await self._session.close()

    @property
    def nodes(self) -> Mapping[str, NodeProcess]:
        return self.environment.nodes

    @property
    def voters(self) -> list[str]:
        return [name for name, node in self.nodes.items() if node.kind == "voter"]

    @property
    def workers(self) -> list[str]:
        return [name for name, node in self.nodes.items() if node.kind == "worker"]

    def pids(self) -> list[int]:
        """Return the pids of the running nodes."""
        return [node.pid for node in self.nodes.values() if node.is_running]

    # Targets

    async def resolve(self, targets: Iterable[str]) -> list[str]:
        """Resolve targets to node names, using the current leader."""
        found: list[str] = []
        for target in targets:
            if target == LEADER:
                found.append(await self.leader() or self.rng.choice(self.voters))
            elif target == FOLLOWER:
                leader = await self.leader()
                found.append(self.rng.choice([name for name in self.voters if name != leader] or self.voters))
            else:
                found.append(target)
        return list(dict.fromkeys(found))

    async def leader(self) -> str | None:
        """Return the node that reports itself as the leader of the highest term, or None."""
        answers = await asyncio.gather(*(self.get(name, "/raft/status") for name in self.voters))
        leading = [
            (answer["term"], name)
            for name, answer in zip(self.voters, answers, strict=True)
            if answer is not None and answer["role"] == "leader"
        ]
        return max(leading)[1] if leading else None

    async def get(self, name: str, path: str) -> dict[str, Any] | None:
        """Send a GET request to a node. Returns None on failure."""
        return await self.request(name, "GET", path)

    async def request(
        self, name: str, method: str, path: str, body: Any = None, *, within_s: float = REQUEST_TIMEOUT_S
    ) -> dict[str, Any] | None:
        """Send a request to a node. Returns None on a time-out or an error."""
        assert self._session is not None
        timeout = aiohttp.ClientTimeout(within_s)
        with contextlib.suppress(aiohttp.ClientError, TimeoutError, OSError, ValueError):
            async with self._session.request(method, self.nodes[name].url + path, json=body, timeout=timeout) as answer:
                if answer.status < 400:
                    response_body: dict[str, Any] = await answer.json(content_type=None)
                    return response_body
        return None

    async def date_s(self, name: str) -> float | None:
        """Return a node's wall clock from its Date header, in seconds since 1970, or None."""
        assert self._session is not None
        with contextlib.suppress(aiohttp.ClientError, TimeoutError, OSError, KeyError):
            async with self._session.get(self.nodes[name].url + "/health") as answer:
                return parsedate_to_datetime(answer.headers["Date"]).timestamp()
        return None

    async def until_ready(self, name: str) -> None:
        """Wait until a node listens or exits. There is no time-out, because other faults may pause it."""
        # polls the node's stdout file
        while self.nodes[name].is_running and not self.nodes[name].is_ready:  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)

    # Expected exits

    def expect_exit(self, name: str, kind: Family) -> None:
        """Declare that a fault may make this node exit. If it does, it stays down until ``stop_expecting_exit``."""
        self.expected_failures.append(ExpectedFailure(name, kind, now_s()))

    def stop_expecting_exit(self, name: str, kind: Family) -> None:
        """End the interval that ``expect_exit`` began, after a grace period of ``GRACE_S``."""
        active = (one for one in self.expected_failures if (one.node, one.kind, one.end_s) == (name, kind, math.inf))
        next(active).end_s = now_s() + GRACE_S

    def _exit_expected_until_s(self, name: str) -> float:
        """Return the time until which an exit of this node is explained; infinite while such a fault is active."""
        return max((one.end_s for one in self.expected_failures if one.node == name), default=0.0)

    def begin_replacing(self, name: str) -> None:
        """Mark a node as being replaced, which allows it to exit."""
        self._replaced.add(name)
        self.expect_exit(name, Family.MEMBERSHIP)

    def end_replacing(self, name: str) -> None:
        self._replaced.discard(name)
        self.stop_expecting_exit(name, Family.MEMBERSHIP)

    def is_replaced(self, name: str) -> bool:
        """Return whether the node is being removed or is rejoining."""
        return name in self._replaced

    async def restart_exited(self) -> None:
        """Restart nodes that have exited, as a supervisor would, and record unexplained exits."""
        for name, node in self.nodes.items():
            async with self.starting:
                expected_until_s = self._exit_expected_until_s(name)
                is_kept_down = self.is_down(name) or expected_until_s == math.inf
                code = node.exit_code
                if code is not None and not is_kept_down:
                    is_ours = node.was_killed and code == -signal.SIGKILL
                    if not is_ours and now_s() > expected_until_s:
                        self.failures.append(f"{name} exited unexpectedly with code {code}: {node.log_tail()}")
                    await self._start(name)

    async def supervise(self) -> None:
        """Call ``restart_exited`` repeatedly until cancelled."""
        while True:
            await self.restart_exited()
            await asyncio.sleep(SUPERVISE_EVERY_S)

    # Overlapping faults: a node stays down until all of them have healed.

    def is_down(self, name: str) -> bool:
        """Return whether a fault keeps the node down."""
        return self._down[name] > 0

    def is_paused(self, name: str) -> bool:
        """Return whether a fault keeps the node paused."""
        return self._paused[name] > 0

    def hold_down(self, name: str) -> None:
        """Prevent the node from starting until a matching ``release``."""
        self._down[name] += 1

    async def take_down(self, name: str) -> None:
        """Hold the node down and kill it, so that nothing touches its disk until ``release``."""
        self.hold_down(name)
        async with self.starting:
            # With the lock held, any start in progress has its process, and no other can begin.
            self.nodes[name].kill()
        await self.nodes[name].wait()

    async def release(self, name: str) -> None:
        """Restart the node, unless another fault keeps it down."""
        async with self.starting:
            self._down[name] -= 1
            if self.is_down(name):
                return
            if self.nodes[name].was_killed:
                # The process may not have exited yet, or its exit may not have been reported.
                await self.nodes[name].wait()
            if not self.nodes[name].is_running:
                await self._start(name)

    async def _start(self, name: str) -> None:
        await self.environment.start_node(name)
        if self.is_down(name):
            # A fault that began during the start found no process to kill.
            self.nodes[name].kill()

    async def pause(self, name: str) -> bool:
        """Pause the node. Returns False if it is not running."""
        self._paused[name] += 1
        return await self.environment.pause(name, lambda: self._frozen[name] > 0)

    # Disks

    async def cut_power(self, names: Sequence[str]) -> int:
        """Cut the power of these nodes and their disks at once. Returns the number of disks that were cut."""
        new = [name for name in names if not self._unpowered[name]]
        for name in names:
            self._unpowered[name] += 1
            self.hold_down(name)
        async with self.starting:
            # With the lock held, any start in progress has a process to kill, which would otherwise keep the disk open.
            for name in new:
                self.nodes[name].kill()
            for name in new:
                self.environment.volumes[name].cut()
        for name in new:
            if self._frozen[name]:
                # A frozen process cannot exit.
                self.environment.groups.thaw(name)
            await self.nodes[name].wait()
        return sum(self.environment.volumes[name].is_dead() for name in new)

    async def restore_power(self, name: str) -> None:
        """Remount the node's disk and restart the node, unless another fault keeps it down."""
        self._unpowered[name] -= 1
        if not self._unpowered[name]:
            volume = self.environment.volumes[name]
            volume.unmount()
            volume.mount()
            if self._failed[name]:
                volume.fail()
            elif not self._full[name]:
                volume.free()
        await self.release(name)

    def fail_disk(self, name: str) -> bool:
        """Make the node's disk read-only. Returns False if it has no power or has already failed."""
        self._failed[name] += 1
        if self._unpowered[name] or self._failed[name] > 1:
            return False
        self.environment.volumes[name].fail()
        return self.environment.volumes[name].is_read_only()

    async def repair_disk(self, name: str) -> None:
        """Restart the node, and remount its disk unless another fault keeps it failed or without power."""
        await self.take_down(name)
        self._failed[name] -= 1
        if not self._failed[name] and not self._unpowered[name]:
            volume = self.environment.volumes[name]
            volume.unmount()
            volume.mount()
            if not self._full[name]:
                volume.free()
        await self.release(name)

    def fill(self, name: str) -> bool:
        """Fill the node's disk. Returns False if it has no power or is read-only."""
        self._full[name] += 1
        if self._unpowered[name] or self._failed[name]:
            return False
        self.environment.volumes[name].fill()
        return True

    def free(self, name: str) -> None:
        """Free the disk space, unless another fault keeps the disk full."""
        self._full[name] -= 1
        if not self._full[name] and not self._unpowered[name] and not self._failed[name]:
            self.environment.volumes[name].free()

    def next_number(self) -> int:
        """Return a unique number for the name of a trace file."""
        return next(self._numbers)

    async def freeze(self, name: str) -> bool:
        """Freeze the node's control group. Returns False if the group is empty."""
        self._frozen[name] += 1
        return await self.environment.groups.freeze(name)

    def thaw(self, name: str) -> None:
        """Thaw the node, unless another fault keeps it frozen."""
        self._frozen[name] -= 1
        if not self._frozen[name]:
            self.environment.groups.thaw(name)

    async def resume(self, name: str) -> None:
        """Resume the node, unless another fault keeps it paused."""
        self._paused[name] -= 1
        if not self.is_paused(name):
            await self.environment.resume(name)


@dataclass(slots=True)
class EffectCounter:
    """Counts a fault's effects, and collects the reasons for missing effects."""

    unit: str
    count: int = 0
    reasons: list[str] = field(default_factory=list)

    def effect(self) -> Effect:
        return Effect(self.count, self.unit, "; ".join(dict.fromkeys(self.reasons)))


def now_s() -> float:
    """Return the harness's monotonic time in seconds, which histories and events use."""
    return time.monotonic()
