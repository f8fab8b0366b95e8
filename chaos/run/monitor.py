"""Polls every node during a run for its role, term, applied index and resource usage."""

from __future__ import annotations

import asyncio
import contextlib
import math
import os
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Protocol

import aiohttp

from chaos.checkers.leaks import ResourceUsage
from chaos.checkers.logs import FaultLog
from chaos.live.starvation import waited_s
from chaos.nemesis.base import ExpectedFailure

POLL_EVERY_S = 0.25
USAGE_EVERY_POLLS = 8
POLL_TIMEOUT_S = 0.5
"""The time-out of a poll. A slower node is shown as silent."""
PAGE_BYTES = os.sysconf("SC_PAGE_SIZE") if hasattr(os, "sysconf") else 4096


class MonitoredProcess(Protocol):
    """A process that is polled."""

    @property
    def url(self) -> str: ...
    @property
    def pid(self) -> int: ...
    @property
    def is_running(self) -> bool: ...
    @property
    def log(self) -> Path: ...


@dataclass(frozen=True, slots=True)
class StatusSample:
    """One sample of a node's Raft status. ``role`` is ``down`` without a process, and ``silent`` without a response."""

    at_s: float
    node: str
    role: str
    leader: str | None = None
    term: int = 0
    generation: int = 0
    applied_index: int = 0
    starved_s: float = 0.0
    """The time that the process waited for a core since the previous sample."""
    log_bytes: int = 0
    """The size of the node's process log."""


@dataclass(frozen=True, slots=True)
class UsageSample:
    """One sample of a process's memory, open files, threads and asyncio tasks."""

    at_s: float
    node: str
    pid: int
    rss_bytes: int
    fds: int
    threads: int
    tasks: int | None

    def held(self) -> ResourceUsage:
        return ResourceUsage(self.node, self.pid, self.rss_bytes, self.fds, self.threads, self.tasks)


@dataclass(slots=True)
class Monitor:
    """Polls the nodes and stores the samples. Times are seconds since ``began_s`` on the harness's monotonic clock."""

    nodes: Mapping[str, MonitoredProcess]
    session: aiohttp.ClientSession
    began_s: float = field(default_factory=time.monotonic)
    samples: list[StatusSample] = field(default_factory=list)
    usages: list[UsageSample] = field(default_factory=list)
    on_sample: Callable[[], None] = lambda: None
    starved_s: float = 0.0
    """How long this process itself has waited for a core."""
    _waits: dict[int, float] = field(default_factory=dict)

    async def run(self) -> None:
        """Poll until cancelled."""
        number = 0
        while True:
            await asyncio.gather(*(self._sample_status(name) for name in self.nodes))
            self.starved_s += self._starved_s(os.getpid())
            if number % USAGE_EVERY_POLLS == 0:
                await self.sample_usage()
            number += 1
            self.on_sample()
            await asyncio.sleep(POLL_EVERY_S)

    def now_s(self) -> float:
        return time.monotonic() - self.began_s

    def latest(self) -> dict[str, StatusSample]:
        """Return the newest sample of each node."""
        return {sample.node: sample for sample in self.samples[-4 * len(self.nodes) :]}

    def leader(self) -> str | None:
        """Return the node that reports itself as the leader of the newest term."""
        leading = [sample for sample in self.latest().values() if sample.role == "leader"]
        return max(leading, key=lambda sample: (sample.generation, sample.term)).node if leading else None

    def fault_log_ranges(self, name: str, expected_failures: Iterable[ExpectedFailure]) -> list[FaultLog]:
        """Return the byte ranges of a node's log in which faults explain errors, bounded by the nearest samples."""
        sizes = [(sample.at_s + self.began_s, sample.log_bytes) for sample in self.samples if sample.node == name]
        return [
            FaultLog(
                one.kind,
                max((log_bytes for at_s, log_bytes in sizes if at_s <= one.begin_s), default=0),
                min((log_bytes for at_s, log_bytes in sizes if at_s >= one.end_s), default=math.inf),
            )
            for one in expected_failures
            if one.node == name
        ]

    async def sample_usage(self) -> list[UsageSample]:
        """Sample the resource usage of every running process."""
        found = [usage for name in self.nodes if (usage := await self._usage_of(name)) is not None]
        self.usages += found
        return found

    async def _sample_status(self, name: str) -> None:
        node = self.nodes[name]
        at_s, log_bytes = self.now_s(), node.log.stat().st_size if node.log.exists() else 0
        if not node.is_running:
            self.samples.append(StatusSample(at_s, name, "down", log_bytes=log_bytes))
            return
        starved_s = self._starved_s(node.pid)
        status = await self._get(node.url + "/raft/status")
        if not isinstance(status, dict) or "role" not in status:
            self.samples.append(StatusSample(at_s, name, "silent", starved_s=starved_s, log_bytes=log_bytes))
            return
        fields = {key: status[key] for key in ("role", "term", "generation", "applied_index")}
        fields |= {"leader": status["leader_id"], "starved_s": starved_s, "log_bytes": log_bytes}
        self.samples.append(StatusSample(at_s, name, **fields))

    def _starved_s(self, pid: int) -> float:
        """Return how long a process has waited for a core since the previous call."""
        now_s = waited_s(pid)
        if now_s is None:
            return 0.0
        before_s, self._waits[pid] = self._waits.get(pid, now_s), now_s
        return now_s - before_s

    async def _usage_of(self, name: str) -> UsageSample | None:
        node = self.nodes[name]
        if not node.is_running:
            return None
        place = Path(f"/proc/{node.pid}")
        with contextlib.suppress(OSError, ValueError, IndexError):
            rss_bytes = int((place / "statm").read_text().split()[1]) * PAGE_BYTES
            threads = len(list((place / "task").iterdir()))
            fds = len(list((place / "fd").iterdir()))
            return UsageSample(self.now_s(), name, node.pid, rss_bytes, fds, threads, await self._tasks(node.url))
        return None

    async def _tasks(self, url: str) -> int | None:
        text = await self._get(url + "/metrics")
        lines = text.splitlines() if isinstance(text, str) else []
        for line in lines:
            if line.startswith("ringraft_tasks "):
                return int(float(line.split()[1]))
        return None

    async def _get(self, url: str) -> Any:
        with contextlib.suppress(aiohttp.ClientError, TimeoutError, OSError, ValueError):
            async with self.session.get(url, timeout=aiohttp.ClientTimeout(total=POLL_TIMEOUT_S)) as answer:
                if answer.status == 200:
                    return await (answer.json() if "json" in answer.content_type else answer.text())
        return None
