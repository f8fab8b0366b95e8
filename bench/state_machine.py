"""CPU time that one voter's state machine spends on a work item, and the memory that a pending item takes.

    python -m bench.state_machine
    python -m bench.state_machine --profile batch

One process, with no network and no disk. A lifecycle is add, claim, start and complete; adds and claims have
idempotency keys, and every item has a config of its own. The leader encodes each entry and renders the claimed items.
A follower decodes each entry. Both apply it, pack finished items for the archive and keep the digest current.
"""

from __future__ import annotations

import argparse
import cProfile
import gc
import json
import pstats
import sys
import time
from collections import Counter, deque
from collections.abc import Callable
from typing import Any, TypeVar

import msgpack
import psutil

from chaos.machine import machine_line
from ringraft.archive.row import to_row
from ringraft.node.gc import NEVER, YOUNG, YOUNG_COLLECTIONS
from ringraft.state import commands as ops
from ringraft.state.encoding.codec import decode_entry, encode_entry
from ringraft.state.machine import StateMachine
from ringraft.state.model import COMMAND_VERSION, Command, Done, Entry, Epoch, Event, Key, NewItem

T = TypeVar("T")

SCENARIOS = {"batch": 100, "single": 1}
"""Items per command."""
LEADER_ONLY, FOLLOWER_ONLY = ("encode", "render"), ("decode",)
RESULT = msgpack.packb({"ok": 1})
EVENTS_KEPT = 10_000


class Voter:
    """A state machine that is driven entry by entry, with the CPU time of each phase."""

    def __init__(self) -> None:
        self.machine = StateMachine(version=COMMAND_VERSION)
        self.cpu_s: dict[str, float] = Counter()  # type: ignore[assignment]
        self.events: deque[Event] = deque(maxlen=EVENTS_KEPT)
        self.added = 0
        self.run("setup", ops.Begin("n1"))
        self.run("setup", ops.RegisterNode("w1", 1, ("worker",), None, b"", (), "1"))

    def timed(self, phase: str, work: Callable[..., T], *args: Any) -> T:
        began_s = time.thread_time()
        result = work(*args)
        self.cpu_s[phase] += time.thread_time() - began_s
        return result

    def run(self, phase: str, *operations: Any, keyed: bool = False) -> dict[str, Any]:
        """Apply one entry and return the answer to its first command."""
        index = self.machine.index + 1
        key = Key("admin", f"{index:032x}", bytes(32)) if keyed else None
        entry = Entry(index, 1_800_000_000_000 + index, Epoch(1, 1), tuple(Command(op, key) for op in operations))
        decoded = self.timed("decode", decode_entry, self.timed("encode", encode_entry, entry))
        applied = self.timed(phase, self.machine.apply, index, decoded)
        self.events.extend(applied.events)
        assert all(isinstance(outcome, Done) for outcome in applied.outcomes), applied.outcomes
        assert isinstance(applied.outcomes[0], Done)
        return applied.outcomes[0].value

    def add(self, count: int) -> None:
        items = tuple(NewItem("bench", config(self.added + n), class_key="hex8_2p") for n in range(count))
        self.added += count
        self.run("add", ops.AddBatch(items) if count > 1 else ops.Add(items[0]), keyed=True)

    def lifecycles(self, count: int) -> None:
        self.add(count)
        claimed = self.run("claim", ops.Claim("w1", None, count, None, None), keyed=True)
        leases = list(zip(claimed["claimed"], claimed["tokens"], strict=True))
        assert len(leases) == count
        self.timed("render", lambda: [self.machine.item(work_id, token) for work_id, token in leases])
        self.run("start", *(ops.Start(work_id, token) for work_id, token in leases))
        done = tuple(ops.Complete(work_id, token, RESULT) for work_id, token in leases)
        self.run("complete", ops.CompleteBatch(done) if count > 1 else done[0])
        final = [self.machine.tables.items[work_id] for work_id, _ in leases]
        self.timed("archive", lambda: [to_row(item, self.machine.pack(item)) for item in final])


def config(number: int) -> bytes:
    """A config of about 200 bytes that no other item has."""
    packed: bytes = msgpack.packb({"board_type": "hex8", "num_players": 2, "payload": f"{number:0150d}"})
    return packed


def cpu_us(per_command: int, items: int, backlog: int = 0) -> dict[str, float]:
    """Microseconds per lifecycle, by phase. ``backlog`` items wait ahead of each new one."""
    voter = Voter()
    for _ in range(backlog // 1000):
        voter.add(1000)
    voter.cpu_s.clear()
    for _ in range(items // per_command):
        voter.lifecycles(per_command)
    voter.timed("archive", voter.machine.digest)
    phases = {phase: spent_s * 1e6 / items for phase, spent_s in voter.cpu_s.items()}
    leader = sum(spent for phase, spent in phases.items() if phase not in FOLLOWER_ONLY)
    follower = sum(spent for phase, spent in phases.items() if phase not in LEADER_ONLY)
    return {phase: round(spent, 1) for phase, spent in (phases | {"leader": leader, "follower": follower}).items()}


def bytes_per_pending_item(items: int) -> int:
    voter, process = Voter(), psutil.Process()
    for _ in range(EVENTS_KEPT // 1000):
        voter.add(1000)
    before = process.memory_info().rss
    for _ in range(items // 1000):
        voter.add(1000)
    return round((process.memory_info().rss - before) / items)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--items", type=int, default=10_000, help="lifecycles per run (10,000)")
    parser.add_argument("--repeat", type=int, default=3, help="runs per scenario; the fastest counts (3)")
    parser.add_argument("--pending", type=int, default=100_000, help="items for the memory figure; 0 skips it")
    parser.add_argument("--profile", choices=SCENARIOS, help="print the profile of one scenario instead")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    gc.set_threshold(YOUNG, YOUNG_COLLECTIONS, NEVER)
    if options.profile:
        with cProfile.Profile() as profile:
            cpu_us(SCENARIOS[options.profile], options.items)
        pstats.Stats(profile).strip_dirs().sort_stats("tottime").print_stats(50)
        return 0
    memory = bytes_per_pending_item(options.pending) if options.pending else None
    runs = {
        "batches of 100": (100, options.items),
        "batches of 100, deep queue": (100, options.items, options.items),
        "one at a time": (1, options.items // 5),
    }
    rows = {
        name: min((cpu_us(*run) for _ in range(options.repeat)), key=lambda row: row["follower"])
        for name, run in runs.items()
    }
    if options.json:
        print(json.dumps({"machine": machine_line(), "cpu_us": rows, "bytes_per_pending_item": memory}, indent=2))
        return 0
    phases = list(next(iter(rows.values())))
    print(machine_line())
    print(f"| µs of CPU per lifecycle | {' | '.join(phases)} |")
    print("|---" * (len(phases) + 1) + "|")
    for name, row in rows.items():
        print(f"| {name} | {' | '.join(str(row[phase]) for phase in phases)} |")
    if memory is not None:
        print(f"{memory:,} bytes per pending item")
    return 0


if __name__ == "__main__":
    sys.exit(main())
