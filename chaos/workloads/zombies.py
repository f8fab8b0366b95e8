"""The zombie workload: workers that stall beyond their lease and still submit a result.

The zombies have their own work type and outnumber its items, so another zombie has usually claimed the item by the time
of the late result. Only the result with the newest fencing token may be accepted.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping

from chaos.checkers.history import Ending, FinalState, Violation
from chaos.workloads.caller import Caller
from chaos.workloads.context import WorkloadContext
from chaos.workloads.queue import LEASE_S, ZOMBIE_WORK_TYPE, claim

SLEEP_LEASES = (1.05, 1.6)
"""The range of a stall's duration, as a multiple of the lease duration."""
RENEW_AT = 0.7
ZOMBIE_ITEMS = 3
"""The number of items. It is below the number of zombies, so an idle zombie claims each expired item."""
COVERAGE_COUNTERS = ("late result taken", "late result refused", "late renewal taken")
ATTEMPTS = 100
"""Enough attempts that expired leases do not fail an item."""


class Zombie(Caller):
    """Claims an item, stalls beyond its lease, and completes it."""

    async def add_item(self) -> None:
        """Add one item for the zombies."""
        await self.call("add", {"work_type": ZOMBIE_WORK_TYPE, "max_attempts": ATTEMPTS}, is_keyed=True)

    async def run(self, *, reclaims: bool) -> None:
        """Run until submission stops."""
        while self.context.is_submitting:
            answer = await self.call("claim", claim(self.name, 1, (ZOMBIE_WORK_TYPE,)), is_keyed=True)
            held = [(item["work_id"], item["lease"]["token"]) for item in (answer or {"items": []})["items"]]
            if held and self.rng.random() < 0.7:
                await self.call("start", {"work_id": held[0][0], "token": held[0][1]})
            if held and self.rng.random() < 0.5:
                await self._renew_late(*held[0])
            if held:
                await self.context.sleep(LEASE_S * self.rng.uniform(*SLEEP_LEASES))
            if held and reclaims and self.rng.random() < 0.3:
                await self._reclaim(*held[0])
            for work_id, token in held:
                await self._submit_late(work_id, token)

    async def _renew_late(self, work_id: str, token: int) -> None:
        """Renew shortly before the expiry. Waiting workers must not get the item until the renewed lease ends."""
        await self.context.sleep(LEASE_S * RENEW_AT)
        op = await self.once("renew", {"node_id": self.name, "leases": [{"work_id": work_id, "token": token}]})
        if op.is_done and op.answer is not None and op.answer["leases"][0]["ok"]:
            self.context.count("late renewal taken")

    async def _reclaim(self, work_id: str, token: int) -> None:
        """Ask for a new lease after the stall, and use most of it if it is granted."""
        op = await self.once("reclaim", {"work_id": work_id, "token": token})
        if op.is_done:
            await self.context.sleep(LEASE_S * RENEW_AT)

    async def _submit_late(self, work_id: str, token: int) -> None:
        body = {"work_id": work_id, "token": token, "result": {"by": f"{self.name} late"}}
        if not self.context.is_submitting:
            await self.call("complete", body)
            return
        op = await self.once("complete", body)
        self.context.count("late result taken" if op.is_done else "late result refused")
        if op.ending in (Ending.UNKNOWN, Ending.NOT_APPLIED):
            await self.call("complete", body)
        if op.code is None:
            await self.add_item()


class Zombies:
    """A group of zombies that runs beside the queue workload."""

    def __init__(self, count: int = 8, *, reclaims: bool) -> None:
        """``reclaims`` needs voters that have the route. The 404 of an older one would read as a lost item."""
        self._reclaims = reclaims
        self._count = count

    async def run(self, context: WorkloadContext) -> None:
        """Run until submission stops."""
        zombies = [Zombie(context, f"z{number}") for number in range(self._count)]
        for zombie in zombies[:ZOMBIE_ITEMS]:
            await zombie.add_item()
        async with asyncio.TaskGroup() as group:
            for zombie in zombies:
                group.create_task(zombie.run(reclaims=self._reclaims))

    def owns(self, work_id: str) -> bool:
        return False

    def check(self, context: WorkloadContext, finals: list[FinalState]) -> list[Violation]:
        return []

    def coverage(self, context: WorkloadContext) -> Mapping[str, int]:
        return {name: context.counters.get(name, 0) for name in COVERAGE_COUNTERS}
