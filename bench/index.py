"""The leader's cost of millions of files: its index of the bucket, and the retention of older games.

    python -m bench.index                   170,000 and 1,700,000 files; about a minute
    python -m bench.index 17000000          a month; about ten minutes, and 1 GB of disk

Each size runs in a new process, as after a failover. The bucket's listing is simulated, and so are the volumes' files.
Every file is a game, of which a seventeenth is listed in the state, and a hundredth is beyond ``data.games_bytes_max``.
A step is the CPU time of the event loop's thread in one turn of the loop. Memory is the growth of the resident set,
and its peak is the kernel's high-water mark. The second round is a collection after a new listing and a new volume.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import multiprocessing
import random
import tempfile
import time
from collections.abc import AsyncIterator, Coroutine, Iterator
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from typing import Any, Final, TypeVar

import msgpack

from chaos.machine import machine_line
from ringraft.data import volumes as volume_files
from ringraft.data.objects.bucket import PAGE_KEYS, Bucket, Object
from ringraft.data.objects.index import SHARDS, Index
from ringraft.duties.game_ages import GameAges, digest_of, write_digest
from ringraft.duties.retention import Retention
from ringraft.state.records import GamesPageRecord, VolumeRecord
from ringraft.state.training import pages
from ringraft.state.training.totals import Totals
from ringraft.state.training.volumes import VOLUME_PAGES_MAX, SummaryBuilder

T = TypeVar("T")
FILE_BYTES: Final = 90_000
PAGE_FILES: Final = 100
DAY_S: Final = 86_400.0
NOW_S: Final = 1_800_000_000
WORKERS: Final = 50
ODD: Final = random.Random(1).getrandbits(248) | 1


def name_of(number: int) -> bytes:
    return bytes([number % SHARDS]) + (number * ODD % (1 << 248)).to_bytes(31)


class Simulated(Bucket):
    """Lists made-up files without a server."""

    def __init__(self, count: int) -> None:
        self._count = count

    async def folders(self, folder: str | None = None) -> list[str]:
        return [f"{number:02x}" for number in range(SHARDS)]

    async def pages(self, folder: str) -> AsyncIterator[list[Object]]:
        numbers = range(int(folder[-2:], 16), self._count, SHARDS)
        for first in range(0, len(numbers), PAGE_KEYS):
            names = map(name_of, numbers[first : first + PAGE_KEYS])
            yield [Object(f"{folder}/{name.hex()}", FILE_BYTES, NOW_S - DAY_S, "") for name in names]
            await asyncio.sleep(0)


def pages_of(first: int, end: int) -> Iterator[GamesPageRecord]:
    """Pages without origins, which retention does not read. File N was played at N milliseconds."""
    for start in range(first, end, PAGE_FILES):
        rows = (
            (number, 1, 1, ((name_of(number), FILE_BYTES),)) for number in range(start, min(end, start + PAGE_FILES))
        )
        yield GamesPageRecord("g", start // PAGE_FILES, Totals(*[start] * 5), b"".join(map(msgpack.packb, rows)))


def volume_bytes() -> tuple[int, float, float]:
    """The files in a full volume with origins, and for each the bytes of the volume and of its record's summary."""
    chance, made, summing = random.Random(1), [GamesPageRecord("g", 0, Totals(), b"")], SummaryBuilder()
    for number in range(1 << 20):
        model = name_of(number // 6000)
        origin = pages.Origin(f"loop-1f3a9c2e-play-{9_000_000 + number}", f"cheap-{number % WORKERS:06x}", model, 1, 1)
        files = ((chance.randbytes(32), chance.randrange(2 * FILE_BYTES)),)
        one = pages.Played(
            NOW_S * 1000 + number * 150 + chance.randrange(150), 10, chance.randrange(999), files, origin
        )
        if not pages.takes(made[-1], one):
            if len(made) == VOLUME_PAGES_MAX:
                break
            made.append(GamesPageRecord("g", len(made), Totals(*[number] * 5), b""))
        made[-1] = pages.with_item(made[-1], one)
        summing.add([one])
    return number, len(volume_files.packed(made)) / number, len(summing.packed()) / number


def _status_bytes(name: str) -> int:
    return 1024 * int(Path("/proc/self/status").read_text().partition(f"{name}:")[2].split()[0])


class Meter:
    """Measures each phase, and the growth of the memory."""

    def __init__(self) -> None:
        self.rows: dict[str, str] = {}
        self._before = _status_bytes("VmRSS")

    def note_memory(self, label: str) -> None:
        now, peak = ((_status_bytes(name) - self._before) / 1e6 for name in ("VmRSS", "VmHWM"))
        self.rows[f"{label}: now, peak"] = f"{now:.1f}, {peak:.1f} MB"

    async def phase(self, label: str, work: Coroutine[Any, Any, T]) -> T:
        task, step_s, begun_s = asyncio.create_task(work), 0.0, time.process_time()
        turn_s, loop = time.thread_time(), asyncio.get_running_loop()
        select = loop._selector.select  # type: ignore[attr-defined]

        def between_turns(timeout: float | None) -> Any:
            nonlocal step_s, turn_s
            step_s = max(step_s, time.thread_time() - turn_s)
            try:
                return select(timeout)
            finally:
                turn_s = time.thread_time()

        loop._selector.select = between_turns  # type: ignore[attr-defined]
        try:
            found = await task
        finally:
            loop._selector.select = select  # type: ignore[attr-defined]
        self.rows[f"{label}: CPU, longest step"] = f"{time.process_time() - begun_s:.1f} s, {step_s * 1000:.0f} ms"
        return found


async def digests(ages: GameAges, directory: Path, end: int) -> list[VolumeRecord]:
    found, size = list[VolumeRecord](), VOLUME_PAGES_MAX * PAGE_FILES
    for first in range(0, end, size):
        last, path = min(end, first + size), directory / str(first)
        await asyncio.to_thread(write_digest, path, await digest_of(pages_of(first, last)))
        found.append(
            VolumeRecord("g", len(found), name_of(first), Totals(*[first] * 5), Totals(*[last] * 5), first, last, b"")
        )
        ages.digests[name_of(first)] = path
    return found


async def search(index: Index, retention: Retention) -> int:
    count = 0
    for number in range(SHARDS):
        async for some in index.search(number, NOW_S, retention.of_all):
            count += sum(NOW_S - entry.used_wall_s > retention.of(sha256) for sha256, entry in some)
    return count


async def measure(count: int, directory: Path) -> dict[str, str]:
    import numpy  # noqa: F401 - its own memory is not counted

    sealed, expired = count - count // 17, count // 100
    listed = list(pages_of(sealed, count))
    gc.freeze()
    meter, index, ages = Meter(), Index("f", directory / "index/f"), GameAges()
    await meter.phase("Listing the bucket", index.list(Simulated(count)))
    meter.note_memory("Memory of the index")
    volumes = await meter.phase("Reading the volumes", digests(ages, directory / "digests", sealed))
    games = await meter.phase("Sorting the games", ages.games(listed, volumes, (count - expired) * FILE_BYTES, ()))
    found = await meter.phase("Searching", search(index, Retention(30 * DAY_S, {}, frozenset(), 30 * DAY_S, games)))
    assert (len(index), found) == (count, expired), (len(index), found)
    meter.note_memory("Memory with the games")
    del games
    index.outdate()
    await index.list(Simulated(count))
    ages.clear()
    games = await ages.games(listed, volumes, (count - expired) * FILE_BYTES, ())
    await search(index, Retention(30 * DAY_S, {}, frozenset(), 30 * DAY_S, games))
    meter.note_memory("After a second round")
    on_disk = await asyncio.to_thread(lambda: sum(one.stat().st_size for one in directory.rglob("*") if one.is_file()))
    return meter.rows | {"The leader's disk": f"{on_disk / 1e6:.1f} MB"}


def in_process(count: int) -> dict[str, str]:
    with tempfile.TemporaryDirectory(prefix="ringraft-bench-") as directory:
        return asyncio.run(measure(count, Path(directory)))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("files", type=int, nargs="*", default=[170_000, 1_700_000])
    sizes = parser.parse_args().files
    print(machine_line())
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn"), max_tasks_per_child=1) as pool:
        columns = list(pool.map(in_process, sizes))
    print(f"{'Files':42}" + "".join(f"{size:>18,}" for size in sizes))
    for label in columns[0]:
        print(f"{label:42}" + "".join(f"{column[label]:>18}" for column in columns))
    print("A volume has {:,} files, and takes {:.0f} bytes for each; its summary {:.2f}.".format(*volume_bytes()))


if __name__ == "__main__":
    main()
