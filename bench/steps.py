"""Measures the leader's time for each step of an item's lifecycle, without sockets, disks or other processes.

    python -m bench.steps                     items in batches of 100
    python -m bench.steps --items 1 --repeat 200

One process decodes requests as ``/work/stream`` does, builds log entries, applies them and encodes the responses. A
step's figure is the best of ``--repeat`` runs, so machine load has little effect. Use it to compare the cost before and
after an optimization.
"""

from __future__ import annotations

import argparse
import gc
import time
from collections import defaultdict
from collections.abc import Callable
from typing import Any, TypeVar

import msgpack

from bench.lifecycle import CONFIG
from chaos.machine import machine_line
from ringraft.api.server import strictjson
from ringraft.api.server.verbs import Submission
from ringraft.archive.row import to_row
from ringraft.auth.principals import Principal, Role
from ringraft.state.encoding.codec import decode_entry, encode_entry
from ringraft.state.machine import StateMachine
from ringraft.state.model import Command, Done, Entry, Epoch, Limits

T = TypeVar("T")

LIFECYCLES = 500
"""The lifecycles per run. They are enough to make one-time costs, such as indexing the first item, negligible."""
DEPTH_MAX = 32
PRINCIPAL = Principal("bench", Role.ADMIN, None)
FOLLOWER_ONLY = ("decode (follower)",)


class Run:
    """A fresh state machine and the seconds that each step has taken on it."""

    def __init__(self, submission: Submission) -> None:
        self.seconds: defaultdict[str, float] = defaultdict(float)
        self._submission = submission
        self._machine = StateMachine()

    def timed(self, step: str, work: Callable[[], T]) -> T:
        began = time.perf_counter()
        result = work()
        self.seconds[step] += time.perf_counter() - began
        return result

    def call(self, name: str, sent: dict[str, Any]) -> Any:
        """Process one request from its frame to the response's frame, and time each step."""
        timed, machine = self.timed, self._machine
        frame = msgpack.packb([[1, name, sent]])
        calls, is_strict = timed("unpack", lambda: strictjson.unpack_frame(frame, depth_max=DEPTH_MAX))
        assert is_strict
        body = calls[0][2]
        key = body.pop("idempotency_key", None)
        verb = self._submission.verbs[name]
        timed("validate", lambda: verb.check(body))
        op = timed("build", lambda: verb.build(body, PRINCIPAL))
        command = Command(op, timed("idempotency key", lambda: verb.key(PRINCIPAL, key, body)))
        index = machine.index + 1
        entry = Entry(index, index, Epoch(0, 1), (command,))
        encoded = timed("encode", lambda: encode_entry(entry))
        timed("decode (follower)", lambda: decode_entry(encoded))
        [outcome] = timed(f"apply {name}", lambda: machine.apply(index, entry)).outcomes
        assert isinstance(outcome, Done), outcome
        answer = timed("build response", lambda: verb.answer(outcome.value, machine, body))
        timed("pack", lambda: strictjson.pack([(1, 200, answer)]))
        return answer

    def lifecycles(self, items: int) -> None:
        """Add, claim and complete ``items`` at once."""
        index = self._machine.index
        new = {"work_type": "bench", "config": CONFIG}
        self.call("add_batch", {"items": [new] * items, "idempotency_key": f"add-{index}"})
        wanted = {"node_id": "bench", "max_items": items, "wait_s": 5, "idempotency_key": f"claim-{index}"}
        held = self.call("claim", wanted)["items"]
        done = [{"work_id": i["work_id"], "token": i["lease"]["token"], "result": {"ok": 1}} for i in held]
        self.call("complete_batch", {"items": done})
        final = [self._machine.tables.items[one["work_id"]] for one in done]
        self.timed("build archive rows", lambda: [to_row(item, self._machine.pack(item)) for item in final])

    def update_digest(self) -> None:
        self.timed("digest", self._machine.digest)


def best_us(items: int, repeat: int) -> dict[str, float]:
    """Return each step's best time, in microseconds per lifecycle."""
    submission = Submission(Limits())
    # Garbage collection would add noise. ``bench.million`` measures its cost.
    gc.disable()
    best: dict[str, float] = {}
    for _ in range(repeat):
        run = Run(submission)
        rounds = max(1, LIFECYCLES // items)
        for _ in range(rounds):
            run.lifecycles(items)
        run.update_digest()
        gc.collect()
        for step, seconds in run.seconds.items():
            best[step] = min(best.get(step, float("inf")), seconds / rounds / items * 1e6)
    return best


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--items", type=int, default=100, help="items per call (100)")
    parser.add_argument("--repeat", type=int, default=40, help="number of runs; the fastest counts (40)")
    options = parser.parse_args()
    best = best_us(options.items, options.repeat)
    print(machine_line())
    print("| step | µs per lifecycle |\n|---|---|")
    for step, us in sorted(best.items(), key=lambda row: -row[1]):
        print(f"| {step} | {us:.2f} |")
    print(f"| total on the leader | {sum(us for step, us in best.items() if step not in FOLLOWER_ONLY):.2f} |")


if __name__ == "__main__":
    main()
