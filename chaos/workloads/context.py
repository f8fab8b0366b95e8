"""The state that a run's clients share: node addresses, the random generator and the history."""

from __future__ import annotations

import asyncio
import contextlib
import json
import random
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Protocol, TextIO

import aiohttp

from chaos.checkers.history import FinalState, Op, Violation

KNOWN_MAX = 400


class HistoryRecorder:
    """Records each operation in memory and as a line of JSON, so that a failed run leaves its history."""

    def __init__(self, path: Path | None = None) -> None:
        self.ops: list[Op] = []
        self._file: TextIO | None = path.open("a", encoding="utf-8") if path is not None else None

    def add(self, op: Op) -> None:
        self.ops.append(op)
        if self._file is not None:
            self._file.write(json.dumps(asdict(op), sort_keys=True, separators=(",", ":")) + "\n")

    def close(self) -> None:
        if self._file is not None:
            self._file.close()


@dataclass(slots=True)
class WorkloadContext:
    """The state that all clients of a run share."""

    urls: dict[str, str]
    session: aiohttp.ClientSession
    rng: random.Random
    record: HistoryRecorder = field(default_factory=HistoryRecorder)
    known: list[str] = field(default_factory=list)
    """Ids of items that were acknowledged, the newest last."""
    item_added: asyncio.Event = field(default_factory=asyncio.Event)
    """Set and replaced by a new event whenever an id is added to ``known``."""
    submission_stopped: asyncio.Event = field(default_factory=asyncio.Event)
    """Set when submission stops. Clients then only finish existing items."""
    is_over: bool = False
    violations: list[Violation] = field(default_factory=list)
    """Responses that violate the API contract."""
    counters: dict[str, int] = field(default_factory=dict)
    """Counters of the events that the workloads try to provoke."""

    @property
    def is_submitting(self) -> bool:
        return not self.submission_stopped.is_set()

    async def sleep(self, seconds: float) -> None:
        """Sleep, but wake up when submission stops, so that the drain is not delayed."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self.submission_stopped.wait()

    def add_known(self, work_id: str) -> None:
        """Record an acknowledged item and wake the readers."""
        self.known.append(work_id)
        del self.known[:-KNOWN_MAX]
        waiters, self.item_added = self.item_added, asyncio.Event()
        waiters.set()

    def count(self, name: str) -> None:
        """Increment a counter in ``counters``."""
        self.counters[name] = self.counters.get(name, 0) + 1


class Workload(Protocol):
    """A group of clients with one purpose."""

    async def run(self, context: WorkloadContext) -> None:
        """Run the clients. After submission stops, they only finish existing work."""
        ...

    def owns(self, work_id: str) -> bool:
        """Return whether real workers run this item, so that only this workload can check it."""
        ...

    def check(self, context: WorkloadContext, finals: list[FinalState]) -> list[Violation]:
        """Return the violations that are specific to this workload."""
        ...

    def coverage(self, context: WorkloadContext) -> Mapping[str, int]:
        """Return counters of the events that this workload tries to provoke. A zero means that a case went untested."""
        ...
