"""The queue workload: adds, claims, renewals, completions, failures, releases, cancels and reads on any node.

Submitters lose responses and retry with the same key. Workers sometimes outlive their leases or abandon items.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any

from chaos.checkers.history import FinalState, Violation
from chaos.workloads.caller import REPEAT_SHARE, TIMEOUTS_S, Caller
from chaos.workloads.context import WorkloadContext

WORK_TYPES = ("chaos-game", "chaos-match")
"""Dedicated work types, so that real workers do not claim the recorded items."""
ZOMBIE_WORK_TYPE = "chaos-grave"
"""The work type of the zombie workload. Normal workers claim it only during the drain."""
LEASE_S = 5
"""The shortest lease that the API accepts, so that leases expire within a run."""
CLAIM_WAIT_S = 1.0
LATE_RESULT_SHARE = 0.5
READ_EVERY_S, OPEN_READS_MAX = 0.2, 25
READ_INTERVAL_MIN_S, OPEN_READS_SLOW = 0.03, 5
"""The minimum interval between reads of one node, and the number of outstanding reads above which the reader slows
down.
"""
READ_BACK_SHARE = 0.3
"""The share of writes that are read back at once, usually from another node, to expose stale reads."""


def claim(name: str, max_items: int, work_types: Sequence[str] = WORK_TYPES) -> dict[str, Any]:
    """Return the body of a worker's claim."""
    return {
        "node_id": name,
        "work_types": list(work_types),
        "max_items": max_items,
        "lease_s": LEASE_S,
        "wait_s": CLAIM_WAIT_S,
    }


class Reader(Caller):
    """A client that reads back its own writes."""

    async def read_back(self, work_id: str) -> None:
        """Sometimes read the item from a random node, linearizably."""
        if self.rng.random() < READ_BACK_SHARE:
            await self.once("get", {"work_id": work_id, "consistency": "linearizable"})


class Submitter(Reader):
    """Adds, reads and cancels items."""

    async def run(self) -> None:
        """Run until submission stops."""
        acts, weights = (self._add, self._add_batch, self._read, self._cancel), (10, 2, 8, 1)
        while self.context.is_submitting:
            await self.rng.choices(acts, weights)[0]()
            await asyncio.sleep(self.rng.uniform(0, 0.1))

    def _item(self) -> dict[str, Any]:
        known = self.context.known
        item: dict[str, Any] = {"work_type": self.rng.choice(WORK_TYPES), "max_attempts": 5}
        if self.rng.random() < 0.3:
            item["config"] = {"x": "x" * self.rng.choice((10, 3000))}
        if known and self.rng.random() < 0.1:
            item["depends_on"] = [self.rng.choice(known)]
            item["on_dependency_failure"] = self.rng.choice(("cancel", "run"))
        return item

    async def _add(self) -> None:
        answer = await self.call("add", self._item(), is_keyed=True)
        if answer is not None:
            self.context.add_known(answer["work_id"])
            await self.read_back(answer["work_id"])

    async def _add_batch(self) -> None:
        items = [self._item() for _ in range(self.rng.choice((2, 5, 20)))]
        answer = await self.call("add_batch", {"items": items}, is_keyed=True)
        for item in answer["items"] if answer is not None else ():
            self.context.add_known(item["work_id"])

    async def _read(self) -> None:
        if self.context.known:
            consistency = self.rng.choice(("linearizable", "linearizable", "stale"))
            await self.call("get", {"work_id": self.rng.choice(self.context.known), "consistency": consistency})

    async def _cancel(self) -> None:
        if self.context.known:
            await self.call("cancel", {"work_id": self.rng.choice(self.context.known)}, is_keyed=True)


class Worker(Reader):
    """Claims, renews and finishes items. Sometimes abandons an item or reports too late."""

    async def run(self) -> None:
        """Run until the end of the run."""
        while not self.context.is_over:
            work_types = WORK_TYPES if self.context.is_submitting else (*WORK_TYPES, ZOMBIE_WORK_TYPE)
            asked = claim(self.name, self.rng.choice((1, 1, 3, 10)), work_types)
            answer = await self.call("claim", asked, is_keyed=True)
            items = answer["items"] if answer is not None else []
            await asyncio.gather(*(self._process(item) for item in items))
            await asyncio.sleep(self.rng.uniform(0, 0.1))

    async def _process(self, item: dict[str, Any]) -> None:
        """Process the item with a new client, because a client runs one operation at a time."""
        self._keys += 1
        worker = Worker(self.context, f"{self.name}-h{self._keys}")
        await worker.work(self.name, item["work_id"], item["lease"]["token"])

    async def work(self, node_id: str, work_id: str, token: int) -> None:
        """Process one claimed item."""
        rng, lease = self.rng, {"work_id": work_id, "token": token}
        is_draining = not self.context.is_submitting
        if rng.random() < 0.05 and not is_draining:
            return
        if rng.random() < 0.6:
            await self.call("start", lease)
        if rng.random() < 0.3:
            await asyncio.sleep(rng.uniform(0, 0.5))
            await self.call("renew", {"node_id": node_id, "leases": [lease]})
        if rng.random() < 0.03 and not is_draining:
            await self.context.sleep(LEASE_S * rng.uniform(1.0, 1.5))
        roll = 1.0 if is_draining else rng.random()
        if roll < 0.06:
            await self.call("fail", {**lease, "error": "it broke"})
            await self._maybe_complete_anyway(lease)
        elif roll < 0.1:
            await self.call("release", lease)
            await self._maybe_complete_anyway(lease)
        else:
            await self.call("complete", {**lease, "result": {"by": self.name}})
            await self.read_back(work_id)
            if rng.random() < REPEAT_SHARE:
                await self.call("complete", {**lease, "result": {"by": f"{self.name} again"}})

    async def _maybe_complete_anyway(self, lease: dict[str, Any]) -> None:
        """Sometimes submit a result for a lease that this worker has given up."""
        if self.rng.random() < LATE_RESULT_SHARE:
            op = await self.once("complete", {**lease, "result": {"by": f"{self.name}, who gave it up"}})
            self.context.count("result after giving up " + ("taken" if op.is_done else "refused"))


class NewestReader(Caller):
    """Reads the newest acknowledged item from one node, without waiting for earlier reads.

    A deposed leader that was paused or partitioned finds these reads pending when it resumes, and must not answer them
    from stale state.
    """

    def __init__(self, context: WorkloadContext, node: str) -> None:
        super().__init__(context, f"g-{node}")
        self._node = node

    async def run(self) -> None:
        """Run until submission stops."""
        asked: set[asyncio.Task[None]] = set()
        try:
            while self.context.is_submitting:
                item_added = self.context.item_added
                if self.context.known and len(asked) < OPEN_READS_MAX:
                    read = asyncio.create_task(self._read_item(self.context.known[-1]))
                    asked.add(read)
                    read.add_done_callback(asked.discard)
                if len(asked) > OPEN_READS_SLOW:
                    await asyncio.sleep(READ_EVERY_S)
                    continue
                await asyncio.sleep(READ_INTERVAL_MIN_S)
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(READ_EVERY_S):
                        await item_added.wait()
            await asyncio.gather(*asked)
        finally:
            for read in asked:
                read.cancel()

    async def _read_item(self, work_id: str) -> None:
        self._keys += 1
        one = Caller(self.context, f"{self.name}-{self._keys}")
        body = {"work_id": work_id, "consistency": "linearizable"}
        await one.once("get", body, node=self._node, timeout_s=TIMEOUTS_S[-1])


class Queue:
    """A workload of submitters, workers and one reader per node."""

    def __init__(self, submitters: int = 3, workers: int = 4) -> None:
        self._submitters = submitters
        self._workers = workers

    async def run(self, context: WorkloadContext) -> None:
        """Run until the end of the run."""
        callers: list[Submitter | Worker] = [Submitter(context, f"s{number}") for number in range(self._submitters)]
        # Avoid names like w1: a real worker of that name frees the leases held under it when it starts.
        callers += [Worker(context, f"q{number}") for number in range(self._workers)]
        async with asyncio.TaskGroup() as group:
            for caller in callers:
                group.create_task(caller.run())
            for node in sorted(context.urls):
                group.create_task(NewestReader(context, node).run())

    def owns(self, work_id: str) -> bool:
        return False

    def check(self, context: WorkloadContext, finals: list[FinalState]) -> list[Violation]:
        return []

    def coverage(self, context: WorkloadContext) -> Mapping[str, int]:
        done = Counter(op.verb for op in context.record.ops if op.is_done)
        return {f"{verb} answered": done[verb] for verb in ("add", "claim", "complete", "get")}
