"""Lists, searches and counts the items in a dataset's volumes. Most counts need only the volumes' records."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Sequence
from typing import Final

from aiohttp import web

from ringraft.api.server.leader import commit
from ringraft.api.server.route import Call
from ringraft.auth.problems import Problem
from ringraft.base.timeslice import yield_to_others
from ringraft.data.volumes import VolumeFault, VolumeFiles
from ringraft.state.model import Command
from ringraft.state.records import DatasetRecord, GamesPageRecord, Selection, VolumeRecord
from ringraft.state.training import volumes
from ringraft.state.training.exclusions import Filter
from ringraft.state.training.totals import Totals

log = logging.getLogger(__name__)

SLICE_S: Final = 0.002
TIME_SHARE: Final = 0.3
"""The part of a request's remaining time that one search or count may spend on reading volumes."""
SHOW_S: Final = 1.0
"""The same for showing a dataset, which workers do too."""
COUNTS_KEPT: Final = 4096

Counts = dict[tuple[bytes, tuple[Selection, ...]], "asyncio.Task[Totals | None]"]
COUNTS: Final[web.AppKey[Counts]] = web.AppKey("volume_counts")
"""The ``Counts`` that needed a volume's file. One goes on when its request has ended, and serves the next."""


def _files(call: Call) -> VolumeFiles:
    return VolumeFiles(call.node.transfers, call.node.objects)


async def pages_from(
    call: Call, dataset: DatasetRecord, first: int, rules: Filter | None = None
) -> list[GamesPageRecord]:
    """The pages of the volume that has position ``first``, or else of the next; none after the last. Raises Problem.

    A volume that ``rules`` exclude as a whole is passed over.
    """
    later = (one for one in volumes.volumes_of(call.node.replica.machine.tables, dataset) if one.after.items > first)
    found = (one for one in later if not (rules and volumes.is_all_excluded(one, rules)))
    try:
        return [] if (volume := next(found, None)) is None else await _files(call).read(volume)
    except VolumeFault as fault:
        raise Problem("store_unavailable", f"{fault}; begin at a later position, or see ringraft data check") from None


async def open_volumes(call: Call, dataset: DatasetRecord, first: int, end: int) -> None:
    """Open the newest volumes with the positions from ``first`` up to ``end``. Raises Problem."""
    known = volumes.volumes_of(call.node.replica.machine.tables, dataset)
    wanted = [one for one in known if first < one.after.items and one.before.items < end and not one.is_expired]
    for volume in reversed(wanted[-volumes.OPENED_MAX // 2 :]):
        # A request that is repeated after a time-out goes on where the last one stopped.
        ages_ms = (call.node.clock.wall_ms() - one[3] for one in dataset.opened if one[0] == volume.number)
        if next(ages_ms, volumes.OPEN_MS_MIN) >= volumes.OPEN_MS_MIN / 2:
            try:
                await commit(call, Command(await _files(call).opening(volume)))
            except VolumeFault as fault:
                raise Problem("store_unavailable", f"{fault}; see ringraft data check") from None


async def first_match(call: Call, dataset: DatasetRecord, selection: Selection) -> int | None:
    """The position of a selected item, from the newest volume that has one. Raises Problem."""
    until_s = time.monotonic() + TIME_SHARE * call.left_s()
    for volume in reversed(list(volumes.volumes_of(call.node.replica.machine.tables, dataset))):
        await asyncio.sleep(0)
        if not volumes.concerning(volume, [selection]):
            continue
        if time.monotonic() > until_s:
            fix = "add the worker or the generation that played it, to search fewer"
            raise Problem("not_found", f"no item of {dataset.key} from position {volume.after.items} on matches: {fix}")
        rules = Filter([selection])
        for page in await pages_from(call, dataset, volume.before.items):
            if (number := rules.of_page(page, None).numbers.find(1)) >= 0:
                return page.before.items + number
            await asyncio.sleep(0)
    return None


async def count(
    call: Call, dataset: DatasetRecord, *sets: Sequence[Selection], wait_s: float | None = None
) -> tuple[list[Totals], Totals]:
    """For each set, the sums over the items that it selects; and those over the volumes that were not read in time.

    A file or an item is looked for only in the volume where its selection begins.
    """
    totals, uncounted = [Totals()] * len(sets), Totals()
    until_s = time.monotonic() + (TIME_SHARE * call.left_s() if wait_s is None else wait_s)
    turn_s = time.perf_counter() + SLICE_S
    for volume in volumes.volumes_of(call.node.replica.machine.tables, dataset) if any(sets) else ():
        own = [await _count_in(call, volume, selections, until_s) for selections in sets]
        if len(known := [one for one in own if one is not None]) == len(sets):
            totals = [before.joined(more) for before, more in zip(totals, known, strict=True)]
        else:
            uncounted = uncounted.joined(volumes.totals_of(volume))
        if time.perf_counter() >= turn_s:
            await yield_to_others()
            turn_s = time.perf_counter() + SLICE_S
    return totals, uncounted


async def _count_in(call: Call, volume: VolumeRecord, selections: Sequence[Selection], until_s: float) -> Totals | None:
    near = (one for one in selections if not (one.file or one.item) or one.first >= volume.before.items)
    if (found := volumes.selected_in(volume, some := volumes.concerning(volume, near))) is not None:
        return found
    counts, name, left_s = call.request.app[COUNTS], (volume.sha256, tuple(some)), until_s - time.monotonic()
    if name not in counts and left_s > 0:
        if len(counts) >= COUNTS_KEPT:
            del counts[next(iter(counts))]
        counts[name] = asyncio.create_task(_read_and_count(_files(call), volume, some))
    if (task := counts.get(name)) is not None and not task.done() and left_s > 0:
        await asyncio.wait([task], timeout=left_s)
    if task is None or not task.done():
        return None
    if task.result() is None:
        counts.pop(name, None)
    return task.result()


async def _read_and_count(files: VolumeFiles, volume: VolumeRecord, selections: Sequence[Selection]) -> Totals | None:
    totals, rules = Totals(), Filter(selections)
    try:
        for page in await files.read(volume):
            totals = totals.joined(rules.of_page(page, None).totals)
            await asyncio.sleep(0)
    except VolumeFault as fault:
        log.warning("%s action=volume_unread", fault)
        return None
    return totals
