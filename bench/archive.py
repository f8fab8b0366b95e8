"""The archive of an endless loop: its size, its queries and its backups.

    python -m bench.archive                 30,000 and 300,000 items; about a minute of CPU time
    python -m bench.archive --items 30000

The items finish at the pace of 400 slots with items of a minute. Nine in ten play games, and the others matches. One in
a thousand fails, and each generation has a training and a gate. The state has a dataset with a file for each item.
Queries are timed before anything is folded, which is their worst case. All times are CPU time.
"""

from __future__ import annotations

import argparse
import asyncio
import hashlib
import tempfile
import time
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final

import msgpack

from bench.datasets import Dataset
from chaos.machine import machine_line
from ringraft.api.work.compare import LOOP_ROWS_MAX
from ringraft.archive import folding, retired
from ringraft.archive.row import ArchiveRow, item_of, render_body, to_row
from ringraft.archive.search import Query, Search
from ringraft.archive.store import Archive
from ringraft.data.comparison.rows import add_items
from ringraft.data.comparison.table import Builder
from ringraft.node import archive_tables
from ringraft.rescue.live import Backups
from ringraft.state.model import COMMAND_VERSION, HistoryEntry, NewItem, WorkState
from ringraft.state.queue.storage.item_codec import join_one, pack_item, pack_spec
from ringraft.state.records import End, Grant, Item, ItemSpec

LOOP: Final = "loop-0a89c1d10bed"
VARIANT: Final = "hex8_2p"
START_MS: Final = 1_800_000_000_000
EVERY_MS: Final = 150
GENERATION_ITEMS: Final = 5700
HOUR_ITEMS: Final = 24_000
CHANGED_ITEMS: Final = 3000
"""So many items finish, and so many are folded, between the two backups."""
GAMES: Final = 20
BATCH_ITEMS: Final = 500


def _hash(*parts: object) -> str:
    return hashlib.sha256(repr(parts).encode()).hexdigest()


def finished_ms(number: int) -> int:
    return START_MS + EVERY_MS * number


def loop_item(number: int) -> Item:
    """The loop's item that finishes as this number, with the fields that a registered game's item has."""
    generation, place = divmod(number, GENERATION_ITEMS)
    model, seed, prefix = _hash("model", generation), int(_hash(number)[:13], 16), f"{LOOP}.g{generation + 1}"
    config: dict[str, Any] = {"board_type": "hex8", "num_games": GAMES, "num_players": 2, "seed": seed}
    result: dict[str, Any] = {"board_type": "hex8", "games": GAMES, "num_players": 2, "seed": seed >> 20}
    artifacts = [{"bytes": 3_000_000 + seed % 99_999, "name": "games.npz", "sha256": _hash("file", number)}]
    work_type, work_id, group = "selfplay", f"{prefix}.play.{number}", LOOP
    if place == 1:
        work_type, work_id = "training", f"{prefix}.train.{generation}"
        result |= {"model": model, "policy_loss": 2 - generation / 3000}
    elif place == 2:
        work_type, work_id, group, artifacts = "plan", f"{prefix}.gate", f"{prefix}.train.{generation}", []
    elif place % 10 == 3:
        work_type, work_id, group, artifacts = "evaluation", f"{prefix}.gate.o0.{place}", f"{prefix}.gate", []
        players = {"candidate": model, "opponent": _hash("model", generation - 1)}
        config |= players
        result |= players | {"distinct": GAMES, "draws": 0, "errors": 0, "wins": seed % 21, "losses": GAMES - seed % 21}
    else:
        config["model"] = model
        result |= {"model": model, "rows": 1000 + seed % 999}
    at_ms, log_ms, node, token = finished_ms(number), EVERY_MS * number + 60_000, f"w{seed % 50}", 4096 * (number + 1)
    game = ("hex8", 1, bytes.fromhex(_hash("code")))
    new = NewItem(work_type, msgpack.packb(config), None, 60, group=group, class_key=VARIANT, game=game)
    parent, minted = (None, (f"{LOOP}.play", 1, GAMES)) if group == LOOP else (group, None)
    spec = ItemSpec(work_id, token << 8, new, parent, at_ms - 60_000 - seed % 999, minted)
    grant = Grant(node, token, 30_000, log_ms + 29_000, at_ms + 29_000, log_ms - 59_000, at_ms - 59_000, "completed")
    end = End(at_ms, log_ms + 3_600_000, "complete", token, msgpack.packb(result), msgpack.packb(artifacts))
    history = (HistoryEntry(1, node, token, "completed", None, at_ms),)
    item = Item(spec, WorkState.COMPLETED, grant=grant, history=history, end=end)
    return item._replace(state=WorkState.FAILED, error="exit code 1") if number % 1000 == 7 else item


def row_of(item: Item, version: int = COMMAND_VERSION) -> ArchiveRow:
    return to_row(item, join_one(version, pack_spec(item.spec), pack_item(item)))


async def store(archive: Archive, numbers: range) -> None:
    for first in range(0, len(numbers), BATCH_ITEMS):
        rows = [row_of(loop_item(number)) for number in numbers[first : first + BATCH_ITEMS]]
        await archive.store(rows, [], archive.archived_index + 1)


async def fold(archive: Archive, items: int) -> None:
    """Fold the first items of the loop."""
    next_step = partial(folding.next_step, sweep=folding.Sweep.FOLD, before_ms=finished_ms(items))
    while (step := await archive.read(next_step)) is not None:
        await archive.write(partial(folding.take_step, step=step, in_state=()))


async def sizes(archive: Archive) -> tuple[int, int]:
    """The bytes in use, and those of the file without its write-ahead log."""
    has_more = True
    while has_more:
        has_more = await archive.tidy()
    sql = "SELECT page_count * page_size FROM pragma_page_count, pragma_page_size"
    return archive.used_bytes, await archive.read(lambda connection: connection.execute(sql).fetchone()[0])


async def compare(archive: Archive, work_type: str | None) -> None:
    keys = await archive.read(partial(retired.newest_keys, group=LOOP, work_type=work_type, limit=LOOP_ROWS_MAX))
    packed, _ = await archive.read(partial(retired.bodies, keys=list(keys), bytes_max=1 << 30, only_retryable=False))
    builder = Builder(len(keys), "")
    for _step in (*add_items(builder, [item_of(body) for body in packed], {}, {}), *builder.finish()):
        pass


def queries(archive: Archive, items: int) -> dict[str, Callable[[], Awaitable[object]]]:
    recent = frozenset(loop_item(number).spec.id for number in range(max(0, items - HOUR_ITEMS), items))

    def search(**filters: Any) -> Callable[[], Awaitable[object]]:
        return lambda: archive.read(lambda connection: Search(Query(**filters)).page(connection, 0, 50))

    return {
        "the Work page": search(folds_groups=True),
        "a loop's items": search(group=LOOP),
        "those that failed": search(group=LOOP, state="FAILED"),
        "those with a text": search(group=LOOP, text="train"),
        "all items with a text": search(text="train", folds_groups=True),
        "/work/groups": lambda: archive.read(partial(retired.retired_group, group=LOOP, recent=recent)),
        "/work/compare of its trainings": partial(compare, archive, "training"),
        "/work/compare of all its items": partial(compare, archive, None),
        "history by state": partial(archive.history, state="CANCELLED"),
        "history by type": partial(archive.history, work_type="training"),
        "history by a node without items": partial(archive.history, node_id="gone"),
    }


async def cpu_ms(work: Awaitable[object]) -> float:
    began_s = time.process_time()
    await work
    return 1000 * (time.process_time() - began_s)


async def back_up(backups: Backups, stored: set[bytes]) -> dict[str, float]:
    """The parts that a store with ``stored`` lacks."""
    began_s, size, count = time.process_time(), 0, 0
    async for part in backups.parts(stored):
        if part.sha256 not in stored and part.content is not None:
            size, count = size + len(part.content), count + 1
            stored.add(part.sha256)
    return {"kB": size / 1000, "parts": count, "ms": 1000 * (time.process_time() - began_s)}


async def measure(items: int, directory: Path) -> dict[str, float]:
    archive, dataset = (
        Archive(directory / "state.db", render_body=render_body, derived=archive_tables.TABLES),
        Dataset(),
    )
    await archive.open()
    empty_bytes, _ = await sizes(archive)
    await store(archive, range(items))
    dataset.fill(items)
    found = {"bytes an item, before folding": ((await sizes(archive))[0] - empty_bytes) / items}
    for name, query in queries(archive, items).items():
        found[f"{name}, ms"] = await cpu_ms(query())
    backups, stored = Backups(lambda: dataset.machine, archive, "c", "n1"), set[bytes]()
    found |= {f"first backup, {unit}": value for unit, value in (await back_up(backups, stored)).items()}
    await store(archive, range(items, total := items + CHANGED_ITEMS))
    dataset.fill(total)
    await fold(archive, CHANGED_ITEMS)
    found |= {f"next backup, {unit}": value for unit, value in (await back_up(backups, stored)).items()}
    found["folding, µs an item"] = 1000 * await cpu_ms(fold(archive, total)) / items
    used_bytes, file_bytes = await sizes(archive)
    found["bytes an item, after folding"] = (used_bytes - empty_bytes) / total
    found["free pages left in the file, kB"] = (file_bytes - used_bytes) / 1000
    found["whole backup after folding, kB"] = (await back_up(backups, set()))["kB"]
    await archive.close()
    return found


def main(argv: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--items", type=int, nargs="+", default=[30_000, 300_000])
    counts = parser.parse_args(argv).items
    if min(counts) < CHANGED_ITEMS:
        parser.error(f"--items is {min(counts)}; it must be at least {CHANGED_ITEMS}")
    print(machine_line())
    columns = []
    for items in counts:
        with tempfile.TemporaryDirectory() as directory:
            columns.append(asyncio.run(measure(items, Path(directory))))
    print(f"{'items':<40}" + "".join(f"{items:>12,}" for items in counts))
    for name in columns[0]:
        print(f"{name:<40}" + "".join(f"{column[name]:>12,.0f}" for column in columns))


if __name__ == "__main__":
    main()
