"""Measures the state machine's CPU time per claim in a deep queue: 12 configs, 8 GPU requirements, 8 GPU models.

    python -m bench.claims                      100,000 pending items against 1,000; about half a minute
    python -m bench.claims --pending 1000000

Two queues in one process serve the same claims alternately, so changes in machine load affect both. Their ratio is the
reliable figure. Each claimed item is completed and added again, which keeps the queue's depth constant.
"""

from __future__ import annotations

import argparse
import gc
import json
import random
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, Final

import msgpack

from chaos.machine import machine_line
from ringraft.state import commands as ops
from ringraft.state.machine import StateMachine
from ringraft.state.model import COMMAND_VERSION, Command, Done, Entry, Epoch, NewItem

CONFIGS: Final = tuple(f"{board}_{n}p" for board in ("hex8", "square8", "square19", "hexagonal") for n in (2, 3, 4))
NEEDS_GB: Final = (8, 16, 24, 32, 48, 80, 96, 141)
GPUS: Final = {
    "RTX 3080": 10, "RTX 4080": 16, "RTX 4090": 24, "RTX 5090": 32, "L40S": 48, "H100": 80, "GH200": 96, "H200": 141,
}  # fmt: skip
"""GPU memory in GiB, by model. The smallest GPU can run an eighth of the items, and the largest can run all."""
NODES: Final = 50
FEW: Final = 1_000
BATCH_ITEMS: Final = 1_000
WARM_UP: Final = 100
LEASE_MS: Final = 600_000


@dataclass(slots=True)
class FilledQueue:
    """A state machine with ``count`` pending items, and the CPU time of each claim by GPU model."""

    count: int
    machine: StateMachine = field(default_factory=lambda: StateMachine(version=COMMAND_VERSION))
    times_s: dict[str, list[float]] = field(default_factory=lambda: {model: [] for model in GPUS})

    def fill(self, rng: random.Random) -> None:
        """Register the nodes and add the items."""
        self.do(ops.Begin("n1"))
        for number in range(NODES):
            model = list(GPUS)[number % len(GPUS)]
            offered = msgpack.packb({"gpus": [{"name": model, "vram_gb": GPUS[model]}]})
            self.do(ops.RegisterNode(f"w{number}", 1, ("worker",), None, offered, (), "1"))
        for at in range(0, self.count, BATCH_ITEMS):
            size = min(BATCH_ITEMS, self.count - at)
            self.do(ops.AddBatch(tuple(item(rng) for _ in range(size))))

    def do(self, op: Any) -> dict[str, Any]:
        """Apply one command in its own log entry, and return its result."""
        index = self.machine.index + 1
        [outcome] = self.machine.apply(index, Entry(index, index, Epoch(0, 1), (Command(op),))).outcomes
        assert isinstance(outcome, Done), outcome
        return outcome.value

    def claim(self, number: int) -> None:
        """Time one claim by node ``number``, then complete the claimed item and add it again."""
        model = list(GPUS)[number % len(GPUS)]
        op = ops.Claim(f"w{number}", None, 1, LEASE_MS, None)
        began_s = time.thread_time()
        answer = self.do(op)
        self.times_s[model].append(time.thread_time() - began_s)
        [work_id], [token] = answer["claimed"], answer["tokens"]
        spec = self.machine.tables.items[work_id].spec
        self.do(ops.Complete(work_id, token))
        self.do(ops.AddBatch((spec.new,)))

    def figures(self) -> dict[str, float]:
        """Return the CPU time per claim in microseconds: overall p50 and p99, and the median for each GPU model."""
        ordered = sorted(taken_s for times_s in self.times_s.values() for taken_s in times_s)
        return {
            "p50": _us(ordered, 0.5),
            "p99": _us(ordered, 0.99),
            **{model: _us(sorted(times_s), 0.5) for model, times_s in self.times_s.items()},
        }


def item(rng: random.Random) -> NewItem:
    """Return an item with one of the 96 combinations of config and GPU requirement."""
    needs = msgpack.packb({"gpu": {"min_vram_gb": rng.choice(NEEDS_GB)}})
    priority = rng.choice((50, 75, 100))
    return NewItem("selfplay", b"\x80", class_key=rng.choice(CONFIGS), requirements=needs, priority=priority)


def _us(ordered: Sequence[float], share: float) -> float:
    return round(ordered[int((len(ordered) - 1) * share)] * 1e6, 1)


def measure(pending: int, claims: int, seed: int = 1) -> dict[str, dict[str, float]]:
    """Return the claim times of the shallow queue (``few``) and the deep queue (``many``), and their ``ratio``."""
    few, many = FilledQueue(min(FEW, pending)), FilledQueue(pending)
    for queue in (few, many):
        queue.fill(random.Random(seed))
    rng = random.Random(seed)
    gc.collect()
    # Garbage collection would add noise. ``bench.million`` measures its cost.
    gc.disable()
    for number in range(WARM_UP + claims):
        if number == WARM_UP:
            for queue in (few, many):
                queue.times_s = {model: [] for model in GPUS}
        node = rng.randrange(NODES)
        # Alternate the order, because it affects the CPU caches.
        for queue in (few, many) if number % 2 else (many, few):
            queue.claim(node)
    gc.enable()
    found = {"few": few.figures(), "many": many.figures()}
    ratio = {name: round(found["many"][name] / found["few"][name], 2) for name in found["few"]}
    return {**found, "ratio": ratio}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--pending", type=int, default=100_000, help="pending items in the deep queue (100,000)")
    parser.add_argument("--claims", type=int, default=10_000, help="claims to time on each queue (10,000)")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    found = measure(options.pending, options.claims)
    if options.json:
        print(json.dumps({"machine": machine_line(), "pending": options.pending, **found}, indent=2))
        return 0
    print(machine_line())
    print(f"| µs per claim | {min(FEW, options.pending):,} pending | {options.pending:,} pending | ratio |")
    print("|---|---|---|---|")
    for name, ratio in found["ratio"].items():
        label = name if name in ("p50", "p99") else f"p50 on {name}"
        print(f"| {label} | {found['few'][name]} | {found['many'][name]} | {ratio} |")
    return 0


if __name__ == "__main__":
    sys.exit(main())
