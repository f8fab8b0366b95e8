"""The zombie workload: workers that stall beyond their lease and still submit a result.

The zombies have their own work type and outnumber its items, so another zombie has usually claimed the item by the time
of the late result. Only the result with the newest fencing token may be accepted.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping

from chaos.checkers.history import Ending, FinalState, Violation
from chaos.workloads.caller import Caller
from chaos.workloads.queue import GRAVE_TYPE, LEASE_S, claim
from chaos.workloads.scene import Scene

SLEEP_LEASES = (1.05, 1.6)
"""The range of a stall's duration, as a multiple of the lease duration."""
RENEW_AT = 0.7
GRAVES = 3
"""The number of items. It is below the number of zombies, so an idle zombie claims each expired item."""
SEEN = ("late result taken", "late result refused", "late renewal taken")
ATTEMPTS = 100
"""Enough attempts that expired leases do not fail an item."""


class Zombie(Caller):
    """Claims an item, stalls beyond its lease, and completes it."""

    async def dig(self) -> None:
        """Add one item for the zombies."""
        await self.call("add", {"work_type": GRAVE_TYPE, "max_attempts": ATTEMPTS}, is_keyed=True)

    async def run(self) -> None:
        """Run until submission stops."""
        while self.scene.is_submitting:
            answer = await self.call("claim", claim(self.name, 1, (GRAVE_TYPE,)), is_keyed=True)
            held = [(item["work_id"], item["lease"]["token"]) for item in (answer or {"items": []})["items"]]
            if held and self.rng.random() < 0.7:
                await self.call("start", {"work_id": held[0][0], "token": held[0][1]})
            if held and self.rng.random() < 0.5:
                await self._renew_late(*held[0])
            if held:
                await self.scene.sleep(LEASE_S * self.rng.uniform(*SLEEP_LEASES))
            for work_id, token in held:
                await self._hand_in(work_id, token)

    async def _renew_late(self, work_id: str, token: int) -> None:
        """Renew shortly before the expiry. Waiting workers must not get the item until the renewed lease ends."""
        await self.scene.sleep(LEASE_S * RENEW_AT)
        op = await self.once("renew", {"node_id": self.name, "leases": [{"work_id": work_id, "token": token}]})
        if op.is_done and op.answer is not None and op.answer["leases"][0]["ok"]:
            self.scene.count("late renewal taken")

    async def _hand_in(self, work_id: str, token: int) -> None:
        body = {"work_id": work_id, "token": token, "result": {"by": f"{self.name} late"}}
        if not self.scene.is_submitting:
            await self.call("complete", body)
            return
        op = await self.once("complete", body)
        self.scene.count("late result taken" if op.is_done else "late result refused")
        if op.ending in (Ending.UNKNOWN, Ending.NOT_APPLIED):
            await self.call("complete", body)
        if op.code is None:
            await self.dig()


class Zombies:
    """A group of zombies that runs beside the queue workload."""

    def __init__(self, count: int = 8) -> None:
        self._count = count

    async def run(self, scene: Scene) -> None:
        """Run until submission stops."""
        zombies = [Zombie(scene, f"z{number}") for number in range(self._count)]
        for zombie in zombies[:GRAVES]:
            await zombie.dig()
        async with asyncio.TaskGroup() as group:
            for zombie in zombies:
                group.create_task(zombie.run())

    def owns(self, work_id: str) -> bool:
        return False

    def judge(self, scene: Scene, finals: list[FinalState]) -> list[Violation]:
        return []

    def seen(self, scene: Scene) -> Mapping[str, int]:
        return {name: scene.notes.get(name, 0) for name in SEEN}
