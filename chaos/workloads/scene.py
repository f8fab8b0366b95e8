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


class Record:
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
class Scene:
    """The state that all clients of a run share."""

    urls: dict[str, str]
    session: aiohttp.ClientSession
    rng: random.Random
    record: Record = field(default_factory=Record)
    known: list[str] = field(default_factory=list)
    """Ids of items that were acknowledged, the newest last."""
    news: asyncio.Event = field(default_factory=asyncio.Event)
    """Set and replaced by a new event whenever an id is added to ``known``."""
    dusk: asyncio.Event = field(default_factory=asyncio.Event)
    """Set when submission stops. Clients then only finish existing items."""
    is_over: bool = False
    faults: list[Violation] = field(default_factory=list)
    """Responses that violate the API contract."""
    notes: dict[str, int] = field(default_factory=dict)
    """Counters of the events that the workloads try to provoke."""

    @property
    def is_submitting(self) -> bool:
        return not self.dusk.is_set()

    async def sleep(self, seconds: float) -> None:
        """Sleep, but wake up when submission stops, so that the drain is not delayed."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self.dusk.wait()

    def learn(self, work_id: str) -> None:
        """Record an acknowledged item and wake the readers."""
        self.known.append(work_id)
        del self.known[:-KNOWN_MAX]
        told, self.news = self.news, asyncio.Event()
        told.set()

    def count(self, what: str) -> None:
        """Increment a counter in ``notes``."""
        self.notes[what] = self.notes.get(what, 0) + 1


class Workload(Protocol):
    """A group of clients with one purpose."""

    async def run(self, scene: Scene) -> None:
        """Run the clients. After submission stops, they only finish existing work."""
        ...

    def owns(self, work_id: str) -> bool:
        """Return whether real workers run this item, so that only this workload can check it."""
        ...

    def judge(self, scene: Scene, finals: list[FinalState]) -> list[Violation]:
        """Return the violations that are specific to this workload."""
        ...

    def seen(self, scene: Scene) -> Mapping[str, int]:
        """Return counters of the events that this workload tries to provoke. A zero means that a case went untested."""
        ...
