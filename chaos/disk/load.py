"""The client load of the disk tests: adds and completions, each retried until it gets a response.

``Ledger`` records the requested and acknowledged operations and compares them with a node's items. Adds specify no
work_id, so a retry that creates a second item shows up as a duplicate number.
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from ringraft.client import ApiError, Client, ClientError

CALL_S = 6.0
PAUSE_S_MAX = 0.02
CLAIM_ITEMS_MAX = 5
EXPECTED_REJECTIONS = ("stale_token", "already_final", "wrong_state")
"""Expected rejections of a completion, after which another worker's result counts."""


@dataclass(slots=True)
class Ledger:
    """The operations that clients sent. A number identifies each add independently of its work_id."""

    added: dict[int, str] = field(default_factory=dict)
    """The work_id of each acknowledged add, by its number."""
    submitted: int = 0
    """Adds with numbers below this were sent."""
    completed: dict[str, str] = field(default_factory=dict)
    """The result of each acknowledged completion, by work_id."""
    results: dict[str, set[str]] = field(default_factory=dict)
    """Every result that was submitted, by work_id."""
    rejections: list[str] = field(default_factory=list)
    """Unexpected rejections, such as ``not_found``."""

    @property
    def acknowledged(self) -> int:
        return len(self.added) + len(self.completed)

    def violations(self, stored: Iterable[Mapping[str, Any]]) -> list[str]:
        """Return the violations in the complete list of a node's items."""
        items = {item["work_id"]: item for item in stored}
        problems = list(self.rejections)
        problems += [f"acknowledged add {work_id} ({number}) is lost" for number, work_id in self.added.items()
                 if work_id not in items]  # fmt: skip
        numbers = Counter(item["config"]["number"] for item in items.values())
        problems += [f"add {number} created {count} items" for number, count in numbers.items() if count > 1]
        problems += [
            f"item {number} exists but was never submitted" for number in numbers if not 0 <= number < self.submitted
        ]
        problems += [f"add {number} got {work_id}, which is another add" for number, work_id in self.added.items()
                  if work_id in items and items[work_id]["config"]["number"] != number]  # fmt: skip
        for work_id, item in items.items():
            problems += self._completion_violations(work_id, item)
        return problems

    def _completion_violations(self, work_id: str, item: Mapping[str, Any]) -> list[str]:
        result = (item["result"] or {}).get("by")
        if item["state"] != "COMPLETED":
            return [f"acknowledged completion of {work_id} is lost"] if work_id in self.completed else []
        completions = sum(grant["outcome"] == "completed" for grant in item["history"])
        problems = [f"{work_id} was completed {completions} times"] if completions != 1 else []
        if result not in self.results.get(work_id, ()):
            problems.append(f"{work_id} has result {result}, which no worker submitted")
        if self.completed.get(work_id, result) != result:
            problems.append(f"{work_id} has result {result}, but {self.completed[work_id]} was acknowledged")
        return problems


class Load:
    """Submitters and workers that can be paused."""

    def __init__(
        self, client: Client, ledger: Ledger, rng: random.Random, *, adders: int = 3, workers: int = 2
    ) -> None:
        self._client = client
        self._ledger = ledger
        self._rng = rng
        self._may_begin = asyncio.Event()
        self._in_flight = 0
        self._call_ended = asyncio.Event()
        self._tasks = [
            *(asyncio.create_task(self._add_forever()) for _ in range(adders)),
            *(asyncio.create_task(self._work_forever(f"w{number}")) for number in range(workers)),
        ]

    def go(self) -> None:
        """Start or resume the calls."""
        self._may_begin.set()

    async def hold(self, within_s: float) -> None:
        """Pause new calls and wait for those in flight. Raises TimeoutError."""
        self._may_begin.clear()
        async with asyncio.timeout(within_s):
            while self._in_flight:
                self._call_ended.clear()
                await self._call_ended.wait()
        for task in self._tasks:
            if task.done():
                task.result()

    async def stop(self) -> None:
        """End all clients."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _call(self, path: str, body: Mapping[str, Any], key: str | None = None) -> Any:
        """Retry the call until it gets a response. Returns None for a non-retryable error."""
        await self._may_begin.wait()
        self._in_flight += 1
        try:
            while True:
                try:
                    return await self._client.post(path, body, key=key, deadline_s=CALL_S)
                except ApiError as error:
                    if not error.retryable:
                        if error.code not in EXPECTED_REJECTIONS:
                            self._ledger.rejections.append(f"{path} {body} was refused: {error}")
                        return None
                except ClientError:
                    pass
                await asyncio.sleep(self._rng.uniform(0, PAUSE_S_MAX))
        finally:
            self._in_flight -= 1
            self._call_ended.set()

    async def _add_forever(self) -> None:
        ledger = self._ledger
        while True:
            number = ledger.submitted
            ledger.submitted += 1
            padding = "x" * self._rng.choice((0, 10, 1000))
            body = {"work_type": "disk", "max_attempts": 1000, "config": {"number": number, "padding": padding}}
            answer = await self._call("/work/add", body, self._client.new_key())
            if answer is not None:
                ledger.added[number] = answer["work_id"]
            await asyncio.sleep(self._rng.uniform(0, PAUSE_S_MAX))

    async def _work_forever(self, name: str) -> None:
        while True:
            claim = {"node_id": name, "max_items": self._rng.randint(1, CLAIM_ITEMS_MAX), "lease_s": 5}
            answer = await self._call("/work/claim", claim, self._client.new_key())
            for item in answer["items"] if answer is not None else ():
                await self._complete(item["work_id"], item["lease"]["token"])
            await asyncio.sleep(self._rng.uniform(0, PAUSE_S_MAX))

    async def _complete(self, work_id: str, token: int) -> None:
        result = f"{token}"
        self._ledger.results.setdefault(work_id, set()).add(result)
        body = {"work_id": work_id, "token": token, "result": {"by": result}}
        if await self._call("/work/complete", body) is not None:
            self._ledger.completed[work_id] = result
