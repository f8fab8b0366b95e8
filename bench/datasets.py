"""The cost of a month's dataset: per completion, per training, in a snapshot and in garbage collection.

python -m bench.datasets
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import hashlib
import json
import time
from collections.abc import Callable, Iterable
from typing import Any

import msgpack
from rich.console import Console
from rich.progress import track

from ringraft.bounds import WINDOW_FILES_MAX
from ringraft.duties.file_references import referenced
from ringraft.state import commands as ops
from ringraft.state.encoding.codec import encode_command
from ringraft.state.machine import StateMachine
from ringraft.state.model import COMMAND_VERSION, Command, Done, Entry, Epoch, Limits, NewItem
from ringraft.state.records import Selection

VARIANT = "hex8_2p"
GAMES = 20
SAMPLES = 1000


class Dataset:
    """A state machine whose self-play items have one file each."""

    def __init__(self) -> None:
        self.machine, self.files = StateMachine(strict=True, version=COMMAND_VERSION), 0
        self.apply(ops.Configure(Limits(retention_ms=1)))

    def apply(self, op: Any) -> dict[str, Any]:
        index = self.machine.index + 1
        entry = Entry(index, 1_800_000_000_000 + index, Epoch(0, 0), (Command(op),))
        [outcome] = self.machine.apply(index, entry).outcomes
        assert isinstance(outcome, Done), outcome
        return outcome.value

    def new_file(self) -> bytes:
        self.files += 1
        return hashlib.sha256(self.files.to_bytes(8)).digest()

    def fill(self, files: int) -> None:
        for _ in track(range(self.files, files, 1000), "files", console=Console(stderr=True), transient=True):
            items = tuple((0, GAMES, 4000, ((self.new_file(), 3 << 20),)) for _ in range(1000))
            model = hashlib.sha256(str(generation := self.files // 5000).encode()).digest()
            numbers = range(self.files - 1000, self.files)
            origins = tuple(
                (f"loop-3f9c1a2b.g{generation}.play.{n}", f"cheap-{n % 50}", model, generation, 1) for n in numbers
            )
            self.apply(ops.ImportGames(VARIANT, "", self.files.to_bytes(32), 0, items, origins=origins))

    def completion_us(self) -> float:
        """The CPU time of a completion, with the hashing of its changes."""
        took_s = 0.0
        for _ in range(SAMPLES):
            work_id = self.apply(ops.Add(NewItem("selfplay", b"\x80", class_key=VARIANT)))["work_id"]
            [token] = self.apply(ops.Claim("w", ("selfplay",), 1, None, None))["tokens"]
            artifacts = msgpack.packb([{"name": "games.npz", "sha256": self.new_file().hex(), "bytes": 3 << 20}])
            complete = ops.Complete(work_id, token, msgpack.packb({"games": GAMES, "rows": 4000}), artifacts)
            took_s += cpu_s(lambda op=complete: (self.apply(op), self.machine.digest()))  # type: ignore[misc]
        return took_s / SAMPLES * 1e6

    def excluding_ms(self, selection: Selection, training: ops.Add) -> tuple[float, float]:
        """The CPU time of an exclusion with the next training, and of the training after that."""
        first_s = cpu_s(lambda: (self.apply(ops.ExcludeGames(VARIANT, selection)), self.apply(training)))
        second_s = cpu_s(lambda: self.apply(training))
        self.apply(ops.IncludeGames(VARIANT, selection))
        return first_s * 1000, second_s * 1000


def cpu_s(function: Callable[[], object]) -> float:
    begun_s = time.thread_time()
    function()
    return time.thread_time() - begun_s


def longest_step_ms(steps: Iterable[object]) -> float:
    longest_s, last_s = 0.0, time.thread_time()
    for _ in steps:
        longest_s, last_s = max(longest_s, time.thread_time() - last_s), time.thread_time()
    return longest_s * 1000


async def collection_step_ms(machine: StateMachine) -> float:
    scan, longest_s = asyncio.create_task(referenced(machine.tables)), 0.0
    while not scan.done():
        begun_s = time.thread_time()
        await asyncio.sleep(0)
        longest_s = max(longest_s, time.thread_time() - begun_s)
    return longest_s * 1000


def measure(dataset: Dataset, files: int) -> dict[str, float]:
    dataset.fill(files - SAMPLES)
    completion_us, machine = dataset.completion_us(), dataset.machine
    training = ops.Add(NewItem("training", b"\x80", class_key=VARIANT, window=(GAMES * WINDOW_FILES_MAX, 0, 0)))
    training_ms = cpu_s(lambda: dataset.apply(training)) * 1000
    collection_ms = asyncio.run(collection_step_ms(machine))
    selections = {"node": Selection("cheap-7"), "file": Selection(file=bytes(32)), "all": Selection(version=1)}
    excluding = {name: dataset.excluding_ms(one, training) for name, one in selections.items()}
    chunks, restoring = list(machine.snapshot()), machine.restoring()
    return {
        "files": dataset.files,
        "completion_us": completion_us,
        "training_ms": training_ms,
        "training_log_bytes": len(encode_command(Command(training))),
        **{f"exclude_{name}_ms": first for name, (first, _) in excluding.items()},
        **{f"after_{name}_ms": second for name, (_, second) in excluding.items()},
        "snapshot_mb": sum(map(len, chunks)) / 1e6,
        "snapshot_step_ms": longest_step_ms(machine.snapshot()),
        "restore_step_ms": longest_step_ms(step for chunk in chunks for step in restoring.take(chunk)),
        "collection_step_ms": collection_ms,
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--files", type=int, nargs="+", default=[5000, 500_000], help="sizes of the dataset")
    parser.add_argument("--json", action="store_true")
    options, dataset = parser.parse_args(), Dataset()
    gc.disable()  # A node makes no full collection either (``ringraft.node.gc``).
    rows = [measure(dataset, files) for files in sorted(options.files)]
    if options.json:
        print(json.dumps(rows))
        return
    for name in rows[0]:
        print(f"{name:20}" + "".join(f"{row[name]:12,.1f}" for row in rows))


if __name__ == "__main__":
    main()
