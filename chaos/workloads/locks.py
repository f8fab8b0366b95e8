"""The named-lock workload: several clients compete for a few locks, and renew them, release them or let them expire."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Mapping

from chaos.checkers import locks
from chaos.checkers.history import LOCK_VERBS, FinalState, History, Violation
from chaos.workloads.caller import Caller
from chaos.workloads.context import WorkloadContext

NAMES = ("ladder", "merge", "upload")
TTL_S = 5
"""The shortest time to live that the API accepts for a lock."""
PAUSE_S_MAX = 0.4


class Holder(Caller):
    """Acquires a lock, holds it for a while, and releases it or lets it expire."""

    async def run(self) -> None:
        """Run until submission stops."""
        while self.context.is_submitting:
            name = self.rng.choice(NAMES)
            answer = await self.call("lock", {"name": name, "holder": self.name, "ttl_s": TTL_S})
            if answer is not None and answer.get("granted"):
                await self._hold(name, answer["token"])
            await asyncio.sleep(self.rng.uniform(0, PAUSE_S_MAX))

    async def _hold(self, name: str, token: int) -> None:
        held = {"name": name, "holder": self.name, "token": token}
        for _ in range(self.rng.randint(0, 3)):
            # Some renewals come after the lock has expired, and must be rejected.
            await asyncio.sleep(TTL_S * self.rng.choice((0.1, 0.3, 0.5, 1.2)))
            await self.call("lock_renew", {**held, "ttl_s": TTL_S})
        if self.rng.random() < 0.7:
            await self.call("unlock", held)


class Locks:
    """A workload of several lock holders and one client that reads the status of the locks."""

    def __init__(self, holders: int = 3, *, rate_max: float = 1.0) -> None:
        self._holders = holders
        self._rate_max = rate_max

    async def run(self, context: WorkloadContext) -> None:
        """Run until submission stops."""
        async with asyncio.TaskGroup() as group:
            for number in range(self._holders):
                group.create_task(Holder(context, f"h{number}").run())
            group.create_task(self._read(context))

    async def _read(self, context: WorkloadContext) -> None:
        reader = Caller(context, "lock-looker")
        while context.is_submitting:
            await reader.call("lock_status", {"name": context.rng.choice(NAMES)})
            await asyncio.sleep(context.rng.uniform(0, 2 * PAUSE_S_MAX))

    def owns(self, work_id: str) -> bool:
        return False

    def check(self, context: WorkloadContext, finals: list[FinalState]) -> list[Violation]:
        return locks.check(History(context.record.ops).only(LOCK_VERBS), self._rate_max)

    def coverage(self, context: WorkloadContext) -> Mapping[str, int]:
        done = Counter(op.verb for op in context.record.ops if op.is_done)
        refused = Counter(op.verb for op in context.record.ops if op.is_refused)
        return {"lock answered": done["lock"], "lock refused": refused["lock"]}
