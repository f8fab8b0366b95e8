"""The copies workload: fast and slow clients run a loop's items, so that the leader gives many of them to two.

Such items follow other rules than a user's, so they have a history of their own (``chaos.checkers.copies``).
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import aiohttp

from chaos.checkers import copies
from chaos.checkers.history import FinalState, History, Violation
from chaos.workloads.caller import NOT_APPLIED_STATUSES, PAUSE_S_MAX, TIMEOUTS_S, Caller
from chaos.workloads.context import HistoryRecorder, WorkloadContext
from chaos.workloads.queue import LEASE_S, claim

LABELS = {"labels": {"chaos": "copies"}}
"""Keeps real workers from the loop's items."""
LOOP = {"board_type": "hex5", "endless": True, "num_games": 3, "lead_games": 3, "games_per_item": 1}
RUNS_S = {"fast0": 0.0, "fast1": 0.0, "slow0": 1.0, "slow1": 1.0, "slow2": 1.0}
DELAYS_S = {0.0: 80, 1.2: 17, 1.1 * LEASE_S: 3}
"""The waits before a start, with their weights. In the second a slow client wins, and in the third a lease expires."""
RELEASE_SHARE = 0.1


class Player(Caller):
    """Runs the loop's self-play. It reports no data, so the loop never trains, and always waits for its games."""

    async def run(self) -> None:
        body = claim(self.name, 1, ("selfplay",)) | {"capabilities": LABELS}
        while self.context.is_submitting:
            answer = await self.call("claim", body, is_keyed=True)
            for item in answer["items"] if answer else ():
                await self._run_item(item)

    async def _run_item(self, item: Mapping[str, Any]) -> None:
        token = item["lease"]["token"]
        lease = {"work_id": item["work_id"], "token": token}
        [delay_s] = self.rng.choices(list(DELAYS_S), list(DELAYS_S.values()))
        await self.context.sleep(delay_s)
        await self.call("start", lease)
        await self.context.sleep(RUNS_S[self.name])
        if self.rng.random() < RELEASE_SHARE:
            await self.call("release", lease)
        else:
            await self.call("complete", lease | {"result": {"token": token}})


class Copies:
    """An endless loop and its clients."""

    def __init__(self, rate_max: float) -> None:
        self._rate_max = rate_max
        self._record = HistoryRecorder()
        self._loop_id = ""
        self._games = 0
        self._counts: Mapping[str, int] = {}

    async def run(self, context: WorkloadContext) -> None:
        """Run until submission stops, and then cancel the loop."""
        self._loop_id = (await _ask(context, "/loop/start", LOOP | {"requirements": LABELS}))["id"]
        own_context = replace(context, record=self._record)
        async with asyncio.TaskGroup() as group:
            for name in RUNS_S:
                group.create_task(Player(own_context, name).run())
        await _ask(context, "/loop/cancel", {"id": self._loop_id})
        self._games = (await _ask(context, f"/loop/status?id={self._loop_id}&consistency=linearizable"))["games"]

    def owns(self, work_id: str) -> bool:
        return work_id.startswith(f"{self._loop_id}.")

    def check(self, context: WorkloadContext, finals: list[FinalState]) -> list[Violation]:
        own = [
            replace(state, items={name: item for name, item in state.items.items() if self.owns(name)})
            for state in finals
        ]
        self._counts = copies.count_winners(own[0])
        return copies.check(History(self._record.ops), own, self._games, self._rate_max)

    def coverage(self, context: WorkloadContext) -> Mapping[str, int]:
        return self._counts


async def _ask(context: WorkloadContext, path: str, body: Mapping[str, Any] | None = None) -> Any:
    """Repeat a request on random nodes until it has a definite answer. The run's phases bound the time."""
    method = "GET" if body is None else "POST"
    headers = {} if body is None else {"Idempotency-Key": f"copies{path.replace('/', '-')}"}
    timeout = aiohttp.ClientTimeout(total=max(TIMEOUTS_S))
    while True:
        url = context.urls[context.rng.choice(sorted(context.urls))] + path
        with contextlib.suppress(aiohttp.ClientError, TimeoutError, OSError):
            async with context.session.request(method, url, json=body, headers=headers, timeout=timeout) as response:
                answer = await response.json()
            if response.status not in NOT_APPLIED_STATUSES and answer.get("outcome") != "unknown":
                return answer
        await asyncio.sleep(PAUSE_S_MAX)
