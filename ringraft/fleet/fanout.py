"""Runs a step on many hosts with bounded concurrency, isolating failures and reporting progress."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterable
from contextlib import nullcontext
from dataclasses import dataclass, field, replace
from typing import Any

from ringraft.fleet.facts import Facts
from ringraft.fleet.hosts import Host
from ringraft.fleet.remote import HostFailed, Kind, Remote

Connect = Callable[[Host], Awaitable[Remote]]
Progress = Callable[[str, str], None]
"""A progress callback, called with a host's name and a message."""

BROKEN = frozenset({Kind.UNREACHABLE, Kind.TIMEOUT})
"""After these failures a connection is discarded."""


@dataclass(frozen=True, slots=True)
class Result:
    """The outcome for one host. ``kind`` is None on success."""

    name: str
    detail: str
    kind: str | None = None
    took_s: float = 0.0
    facts: Facts = field(default_factory=Facts)

    @property
    def is_ok(self) -> bool:
        return self.kind is None

    def as_json(self) -> dict[str, Any]:
        return {
            "node_id": self.name, "ok": self.is_ok, "kind": self.kind, "detail": self.detail,
            "took_s": round(self.took_s, 1), **self.facts,
        }  # fmt: skip


class HostPool:
    """A pool of lazily opened connections, one per host. At most ``concurrency`` hosts are worked on at once."""

    def __init__(self, connect: Connect, concurrency: int, report: Progress, prefix: str) -> None:
        assert concurrency >= 1
        self._connect = connect
        self._slots = asyncio.Semaphore(concurrency)
        self._remotes: dict[str, Remote] = {}
        self._connect_locks: dict[str, asyncio.Lock] = {}
        self.report = report
        self.prefix = prefix
        """The installation directory on each host."""

    async def __aenter__(self) -> HostPool:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await asyncio.gather(*(remote.close() for remote in self._remotes.values()))

    async def remote(self, host: Host) -> Remote:
        """Return the connection to a host. Raises HostFailed."""
        async with self._connect_locks.setdefault(host.name, asyncio.Lock()):
            if host.name not in self._remotes:
                self._remotes[host.name] = await self._connect(host)
            return self._remotes[host.name]

    async def forget(self, host: Host) -> None:
        """Close a broken connection, so that the next use reconnects."""
        remote = self._remotes.pop(host.name, None)
        if remote is not None:
            await remote.close()

    async def each(
        self,
        hosts: Iterable[Host],
        work: Callable[[Host], Awaitable[Result]],
        *,
        is_quiet: bool = False,
        is_nested: bool = False,
    ) -> list[Result]:
        """Run ``work`` for each host and return the results in order. A HostFailed becomes that host's result.

        Set ``is_nested`` when calling from inside another ``each``. The call then takes no concurrency slots, which
        could deadlock.
        """

        async def one(host: Host) -> Result:
            async with nullcontext() if is_nested else self._slots:
                started_s = time.monotonic()
                try:
                    result = await work(host)
                except HostFailed as failure:
                    if not is_quiet:
                        self.report(host.name, f"FAILED: {failure.detail}")
                    if failure.kind in BROKEN:
                        await self.forget(host)
                    facts: Facts = {"remedy": failure.remedy} if failure.remedy else {}
                    result = Result(host.name, failure.detail, failure.kind.value, facts=facts)
                return replace(result, took_s=time.monotonic() - started_s)

        async with asyncio.TaskGroup() as tasks:
            made = [tasks.create_task(one(host), name=f"fleet {host.name}") for host in hosts]
        return [task.result() for task in made]
