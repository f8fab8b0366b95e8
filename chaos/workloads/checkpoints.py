"""The checkpoint workload: real workers run a program that has an input, checkpoints, output, metrics and an artifact.

Each acknowledged item must complete with the correct artifact. An attempt must never resume from a partial checkpoint,
or from a checkpoint older than one that the cluster had recorded. An item's output and metrics may be truncated, but
must not be wrong.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import sys
import tempfile
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from chaos.checkers.history import Ending, FinalState, Violation
from chaos.workloads import resumable
from chaos.workloads.caller import Caller
from chaos.workloads.context import WorkloadContext
from ringraft.client import Client, ClientError, Queue, TransferError

WORK_TYPE = "resumable"
ATTEMPTS = 50
"""Enough attempts that killed workers do not make an item fail."""
POLL_S = 0.3
EXECUTOR = {"command": [sys.executable, "-S", resumable.__file__], "inputs": ["data"], "collect": True}
WORKER_SETTINGS = {"worker.executors": json.dumps({WORK_TYPE: EXECUTOR}), "worker.checkpoint_s": "0.1"}


@dataclass(slots=True)
class Observed:
    """The workload's observations of one acknowledged item."""

    data: bytes
    saved_steps: dict[int, int] = field(default_factory=dict)
    """For each fencing token, the newest step for which the cluster had recorded a checkpoint."""
    artifact: bytes | None = None
    output: str | None = None
    """The output of the item's last attempt."""
    steps: list[int] = field(default_factory=list)
    """The step numbers in the item's metrics."""


class Checkpoints:
    """Runs one item at a time, so that the drain at the end of a run stays short."""

    PREFIX = "resume-"

    def __init__(self) -> None:
        self._items: dict[str, Observed] = {}

    async def run(self, context: WorkloadContext) -> None:
        token = context.session.headers.get("Authorization", "").removeprefix("Bearer ") or None
        voters = [url for name, url in context.urls.items() if not name.startswith("w")]
        with tempfile.TemporaryDirectory() as folder:
            async with Client(voters, token=token) as client:
                queue, adder = Queue(client), Caller(context, "trainer")
                while context.is_submitting:
                    with contextlib.suppress(ClientError, TransferError):
                        await self._run_one(context, queue, adder, Path(folder))
                    await asyncio.sleep(POLL_S)
                while not context.is_over:  # noqa: ASYNC110
                    await asyncio.sleep(POLL_S)
                for work_id, observed in self._items.items():
                    with contextlib.suppress(ClientError, TransferError):
                        observed.output = await queue.logs(work_id)
                        observed.steps = [point["step"] for point in await queue.metrics(work_id)]
                        for path in await queue.download(work_id, Path(folder, work_id)):
                            if path == Path(folder, work_id, "model"):
                                observed.artifact = path.read_bytes()

    async def _run_one(self, context: WorkloadContext, queue: Queue, adder: Caller, folder: Path) -> None:
        # A retry after a lost response sends the same id and body, so it cannot add a second item.
        number = len(self._items)
        work_id, data = f"{self.PREFIX}{number}", f"input {number}\n".encode() * 1000
        (folder / "data").write_bytes(data)
        config = {"data": await queue.put_file(folder / "data"), "fail_at": 0 if number % 2 else 1}
        item = {"work_id": work_id, "work_type": WORK_TYPE, "max_attempts": ATTEMPTS, "priority": 60, "config": config}
        if (await adder.once("add", item)).ending is not Ending.DONE:
            return
        observed = self._items[work_id] = Observed(data)
        while not context.is_over:
            with contextlib.suppress(ClientError):
                found = await queue.item(work_id)
                if found.is_final:
                    return
                if saved := found.raw.get("checkpoint"):
                    observed.saved_steps[saved["token"]] = saved["bytes"] // resumable.UNIT_BYTES
            await asyncio.sleep(POLL_S)

    def owns(self, work_id: str) -> bool:
        return work_id.startswith(self.PREFIX)

    def check(self, context: WorkloadContext, finals: list[FinalState]) -> list[Violation]:
        violations = [
            violation
            for state in finals
            for work_id, observed in self._items.items()
            for violation in check(f"{work_id} on {state.node}", state.items.get(work_id), observed)
        ]
        results = [(finals[0].items.get(work_id) or {}).get("result") or {} for work_id in self._items]
        context.counters["items resumed"] = sum(bool(result.get("resumed_at")) for result in results)
        return violations

    def coverage(self, context: WorkloadContext) -> Mapping[str, int]:
        return {"items resumed": context.counters.get("items resumed", 0)}


def check(name: str, item: Mapping[str, Any] | None, observed: Observed) -> list[Violation]:
    """Return the violations in the final state of one acknowledged item."""
    if item is None:
        return [Violation("lost_add", f"{name} was acknowledged but is missing at the end")]
    if item["state"] != "COMPLETED":
        return [Violation("unfinished", f"{name} is {item['state']} instead of COMPLETED: {item.get('error')}")]
    first, last_token = item["result"]["resumed_at"], item["history"][-1]["token"]
    saved = max((step for token, step in observed.saved_steps.items() if token < last_token), default=0)
    output = f"from {first}\n" + "".join(f"step {step}\n" for step in range(first + 1, resumable.STEPS + 1))
    lines = (observed.output or "").splitlines(keepends=True)
    printed = "".join(line for line in lines if line.startswith(("from ", "step ")))  # Skips the worker's own lines.
    rules = (
        ("torn_checkpoint", item["result"]["torn"], "resumed from a checkpoint with inconsistent files"),
        ("lost_checkpoint", first < saved, f"resumed at step {first}, although step {saved} was checkpointed"),
        (
            "lost_artifact",
            observed.artifact != resumable.weights(observed.data, resumable.STEPS),
            "has a missing or wrong artifact",
        ),
        (
            "wrong_output",
            observed.output is None or not output.startswith(printed),
            f"has missing or wrong output: {observed.output!r}",
        ),
        (
            "wrong_metrics",
            observed.steps != sorted(set(observed.steps)),
            f"has duplicate or unordered metric steps: {observed.steps}",
        ),
    )
    return [Violation(rule, f"{name} {detail}") for rule, is_broken, detail in rules if is_broken]
