"""Finds the files that the state refers to.

Garbage collection keeps these files, backups copy them, and the check for missing files looks for them.

A reference is *required* if the state says that the hash is a stored file that is still needed. If no node has that
file, it is reported as missing. An *optional* reference has the kind ``OTHER``. It keeps a file from being collected,
but the file's absence is no fault. The scan is conservative: any string of 64 hexadecimal digits in a config or a
result counts as an optional reference.

A *window* is the range of a dataset's self-play items that a training reads. A *position* is an index into those items.
"""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from itertools import islice
from typing import Any, Final, NamedTuple, cast

from ringraft.archive.outputs import JobOutput, split_hashes
from ringraft.data.file_set import FileSet
from ringraft.payloads.job import JobConfig
from ringraft.responses.files import MissingReference, ReferenceKind
from ringraft.run_key import RunKey
from ringraft.state.model import COMPLETED, RUN_TYPE, WindowSize
from ringraft.state.payloads import sha256_of, unpacked, unpacked_map
from ringraft.state.records import CANCELLED, DONE, DatasetRecord, Item, needs_code
from ringraft.state.tables import Tables
from ringraft.state.training import datasets, deletions, generations, protection
from ringraft.state.training.exclusions import filter_of
from ringraft.state.training.loops import loop_of, origin_of
from ringraft.state.training.pages import items_of
from ringraft.state.training.volumes import volumes_of
from ringraft.training.controller.kept_states import with_kept_window
from ringraft.training.history.loops import settings_of

HASH_CHARS: Final = 64
HEX_STRINGS: Final = re.compile(rb"[0-9a-f]{64,}")
SLICE_S: Final = 0.002
"""Time spent on scanning before yielding to the event loop."""
PAGE_ITEMS: Final = 32
"""Items that the scan for references reads from the state at once."""
ITEMS_AT_ONCE: Final = 1000
"""Items that ``needed_positions`` reads at once. It looks only at trainings, so it can take more."""
FILES_AT_ONCE: Final = 1000
OWN_GAMES_GENERATIONS: Final = 3
"""In a run without a gate, all games that a model played have reached the dataset this many generations later."""
STAGE_TYPES: Final = frozenset({"selfplay", "training", "evaluation", "plan"})
STAGE_INPUTS: Final = ("model", "candidate", "opponent", "files")
"""The fields that name input files in the config of an item of those types."""

CHECKPOINT, STATE, BUNDLE, BEST, INPUT, PIN, MODEL, GAMES, ARTIFACT, OTHER = KINDS = (
    "checkpoint", "state", "bundle", "best_model", "input", "pin", "model", "games", "artifact", "other",
)  # fmt: skip
"""The kinds of reference, in the order in which a backup copies them. Checkpoints and states are replaced soonest."""
UPLOAD: Final = "an upload"


class Reference(NamedTuple):
    """The hashes of some files, and what refers to them."""

    kind: str
    by: str
    """A description for users, such as ``the best model of hex8_2p``."""
    files: Sequence[str]

    def as_missing(self, files_max: int | None = None) -> MissingReference:
        """Describe a required reference whose files are missing. List the first ``files_max`` of them."""
        kind = cast(ReferenceKind, self.kind)
        return {"kind": kind, "by": self.by, "count": len(self.files), "files": list(self.files[:files_max])}

    @property
    def is_required(self) -> bool:
        return self.kind != OTHER


class _Window(NamedTuple):
    """A dataset's items from position ``first`` up to ``end``. Their ``Reference`` gets ``kind`` and ``by``."""

    first: int
    end: int
    kind: str
    by: str


EMPTY_REFERENCE: Final = Reference(OTHER, "", ())
"""Lets ``references`` yield to the event loop during a stretch of the scan that finds no files."""


async def referenced(tables: Tables, after_seq: int = -1, *, is_disk_short: bool = False) -> FileSet:
    """Return the files of all ``references`` as one set."""
    files = FileSet()
    async for reference in references(tables, after_seq, is_disk_short=is_disk_short):
        for first in range(0, len(reference.files), FILES_AT_ONCE):
            if first:
                await asyncio.sleep(0)
            files.update(reference.files[first : first + FILES_AT_ONCE])
    return files


def referenced_by_finished(tables: Tables, work_ids: Iterable[str]) -> Iterator[str]:
    """Yield the files that these items refer to. Skip items that are unfinished, or whose files were deleted."""
    for item in filter(None, map(tables.item, work_ids)):
        if item.end is not None and not _has_deleted_files(tables, item):
            for reference in _item_references(item):
                yield from reference.files


async def merge_into(target: FileSet, source: FileSet) -> FileSet:
    """Add ``source`` to ``target`` in time slices, and return ``target``."""
    remaining = iter(source)
    while batch := list(islice(remaining, FILES_AT_ONCE)):
        target.update(batch)
        await asyncio.sleep(0)
    return target


async def references(tables: Tables, after_seq: int = -1, *, is_disk_short: bool = False) -> AsyncIterator[Reference]:
    """Yield every reference, some more than once.

    The scan is time-sliced, and includes items that are added while it runs. It skips items up to ``after_seq``.

    With ``is_disk_short`` it also skips the completed items of loops and campaigns. While these stay in the queue,
    they would keep old games from being evicted.
    """
    slice_end_s = time.perf_counter() + SLICE_S
    for reference in _scan(tables, after_seq, is_disk_short):
        if reference.files:
            yield reference
        if time.perf_counter() >= slice_end_s:
            await asyncio.sleep(0)
            slice_end_s = time.perf_counter() + SLICE_S


async def missing_references(tables: Tables, is_missing: Callable[[str], bool]) -> list[Reference]:
    """Return the required references that have a missing file, in the order of ``KINDS``. Each lists only those."""
    missing_by_referrer: dict[tuple[str, str], dict[str, None]] = {}
    async for reference in references(tables):
        if reference.is_required and (files := dict.fromkeys(filter(is_missing, reference.files))):
            missing_by_referrer.setdefault((reference.kind, reference.by), {}).update(files)
    merged = [Reference(kind, by, tuple(files)) for (kind, by), files in missing_by_referrer.items()]
    return sorted(merged, key=lambda reference: KINDS.index(reference.kind))


def owned_files(tables: Tables, outputs: Iterable[JobOutput]) -> Iterator[tuple[Reference, int]]:
    """Yield the uploads and the files of these archived jobs, each with the wall time of the upload or the job's end.

    ``references`` leaves them out, because they expire if the user has set a retention period.
    """
    for upload in list(tables.uploads.values()):
        yield Reference(INPUT, UPLOAD, _hex((upload.sha256,))), upload.wall_ms
    for output in outputs:
        artifacts, checkpoint = _hex(split_hashes(output.artifacts)), _hex(split_hashes(output.checkpoint))
        if artifacts:
            yield Reference(ARTIFACT, f"an artifact of item {output.key}", artifacts), output.finished_wall_ms
        if checkpoint:
            yield Reference(CHECKPOINT, f"the checkpoint of item {output.key}", checkpoint), output.finished_wall_ms


def _scan(tables: Tables, after_seq: int, is_disk_short: bool) -> Iterator[Reference]:
    """Yield the references of the records, the items and the datasets' windows, including empty ones.

    Log entries may be applied between two yields, and move a reference from an item to a record or the other way. So
    the records are read both before and after the items.
    """
    yield from _record_references(tables)
    windows_by_dataset: dict[str, list[_Window]] = {}
    while page := list(islice(tables.items.after(after_seq), PAGE_ITEMS)):
        for item in page:
            if _has_deleted_files(tables, item) or (is_disk_short and _is_evictable(tables, item)):
                continue
            yield from _item_references(item)
            if (window := _training_window(tables, item)) is not None:
                dataset_key = datasets.source_of(tables, datasets.key_of(item.spec.new))
                windows_by_dataset.setdefault(dataset_key, []).append(window)
        after_seq = page[-1].spec.seq
        yield EMPTY_REFERENCE
    for key in list(tables.datasets):
        yield from _window_references(tables, key, [*windows_by_dataset.get(key, ()), *_rollback_windows(tables, key)])
    # The sampled game records are only for viewing. No run needs them, so they are optional.
    for sample in list(tables.samples.values()):
        yield _optional(_hex(file.sha256 for item in sample.items for file in item.files))
    yield from _record_references(tables)


def _is_evictable(tables: Tables, item: Item) -> bool:
    """Return whether the item's own references may be ignored when disk space is short.

    Those of a loop's ``held_items`` may not. Their games are in no dataset yet, so only the items refer to them.
    """
    if not _is_intermediate(item):
        return False
    loop = loop_of(tables, item)
    return loop is None or item.spec.id not in loop.held_items


def _is_intermediate(item: Item) -> bool:
    """Return whether the item is completed, and a run's loop or campaign created it.

    The run's records refer to those of its outputs that are still needed.
    """
    if item.state is not COMPLETED or not deletions.run_of(item):
        return False
    origin = origin_of(item.spec)
    return item.spec.campaign is not None or (origin is not None and bool(origin.loop))


def _has_deleted_files(tables: Tables, item: Item) -> bool:
    """Return whether a user has deleted the files of this finished item: with its run, with its group, or alone."""
    if item.end is None or not (tables.deleted_outputs or tables.deleted_runs):
        return False
    if run := deletions.run_of(item):
        return deletions.was_in_deleted_run(tables, run, item.spec.seq)
    return deletions.has_deleted_outputs(tables, item)


def _training_window(tables: Tables, item: Item) -> _Window | None:
    """Return the window of a training item, or None if the item has none. It is optional once the item has finished."""
    if (span := datasets.span_of(item.spec.new)) is None:
        return None
    # Each new attempt recomputes the window. If games were excluded meanwhile, it may start at older games.
    next_attempt = item if item.state is COMPLETED else datasets.with_current_window(tables, item)
    next_span = datasets.span_of(next_attempt.spec.new) or span
    first = min(span.start.items, next_span.start.items)
    by = f"older games in the window of item {item.spec.work_id}"
    return _Window(first, span.end.items, OTHER if item.end else GAMES, by)


def _rollback_windows(tables: Tables, key: str) -> Iterator[_Window]:
    """Yield the games of a dataset that a run would train on after a rollback to a generation in ``with_kept_window``.

    These are the window that trained the generation, and the games that its model then played.
    """
    dataset = tables.datasets.get(key)
    if dataset is None:
        return
    for run in (key, *datasets.trainers_on(tables, key)):
        for number in with_kept_window(tables, run):
            generation = tables.generations.get((run, number))
            span = None if generation is None else datasets.span_of(generation)
            if span is None or span.born != dataset.born:
                continue  # It was not trained on this dataset, but perhaps on a deleted one with the same key.
            later = tables.generations.get((run, number + OWN_GAMES_GENERATIONS))
            first, end = span.start.items, span.end.items
            own_games_end = dataset.totals.items if later is None else later.position
            # Self-play may go on without any training, so the model's own games are limited to one window's length.
            yield _Window(first, min(own_games_end, end + (end - first)), OTHER, f"generation {number} of {run}")


class WindowPositions(NamedTuple):
    """The positions in a dataset that some window still covers."""

    first: int
    """The windows of the next trainings start here or later."""
    queued: dict[str, range]
    """The window of each training that has not completed, by its id, and each rollback window, by its description."""

    def trainings_in(self, first: int, end: int) -> list[str]:
        """Return the keys of ``queued`` whose windows overlap the positions from ``first`` up to ``end``."""
        return [name for name, window in self.queued.items() if window.start < end and first < window.stop]


async def needed_positions(tables: Tables, key: str) -> WindowPositions:
    """Return the positions in a dataset that its next trainings, its queued trainings and rollbacks need."""
    queued: dict[str, range] = {}
    after_seq = -1
    while page := list(islice(tables.items.after(after_seq), ITEMS_AT_ONCE)):
        for item in page:
            if item.spec.new.span is None or item.state is COMPLETED:
                continue
            dataset_key = datasets.source_of(tables, datasets.key_of(item.spec.new))
            if dataset_key == key and (window := _training_window(tables, item)) is not None:
                queued[item.spec.work_id] = range(window.first, window.end)
        after_seq = page[-1].spec.seq
        await asyncio.sleep(0)
    queued |= {window.by: range(window.first, window.end) for window in _rollback_windows(tables, key)}
    if (dataset := tables.datasets.get(key)) is None:
        return WindowPositions(0, queued)
    first = min(datasets.window_start(tables, dataset, size).items for size in next_window_sizes(tables, dataset))
    return WindowPositions(first, queued)


def next_window_sizes(tables: Tables, dataset: DatasetRecord) -> list[WindowSize]:
    """Return the window sizes that a dataset's next trainings may have: those in use, and the default."""
    return sorted(_window_sizes_in_use(tables, dataset) | {datasets.default_size(tables)})


def _window_references(tables: Tables, key: str, other_windows: Sequence[_Window]) -> Iterator[Reference]:
    """Yield the files in the windows of a dataset's next trainings, and any older files in ``other_windows``."""
    dataset = tables.datasets.get(key)
    if dataset is None:
        return
    default_size, end = datasets.default_size(tables), dataset.totals.items
    sizes = _window_sizes_in_use(tables, dataset) or {default_size}
    first = min(datasets.window_start(tables, dataset, size).items for size in sizes)
    oldest = min(first, datasets.window_start(tables, dataset, default_size).items)
    windows = [
        _Window(first, end, GAMES, f"the window of {key}"),
        _Window(oldest, first, GAMES, f"older games in the default window of {key}"),
    ]
    # Clip the other windows, so that they overlap neither those two nor another one of their kind.
    for kind in (GAMES, OTHER):
        covered_end = 0
        for other in sorted(window for window in other_windows if window.kind == kind):
            windows.append(other._replace(first=max(other.first, covered_end), end=min(other.end, oldest)))
            covered_end = max(covered_end, other.end)
    for window in windows:
        if window.first < window.end:
            yield from _files_in_window(tables, dataset, window)


def _files_in_window(tables: Tables, dataset: DatasetRecord, window: _Window) -> Iterator[Reference]:
    """Yield a window's files, page by page. Excluded games are optional: they stay so that a user can include them."""
    for page in datasets.pages_of(tables, dataset, window.first, window.end):
        exclusions = filter_of(tables, dataset)
        is_excluded = exclusions.of_page(page, datasets.totals_after(tables, page)).numbers if exclusions else b""
        included: list[str] = []
        excluded: list[str] = []
        for index, selfplay_item in enumerate(items_of(page)):
            if window.first <= page.before.items + index < window.end:
                files = excluded if is_excluded and is_excluded[index] else included
                files.extend(sha256.hex() for sha256, _ in selfplay_item.files)
        yield Reference(window.kind, window.by, included)
        yield _optional(excluded)


def _window_sizes_in_use(tables: Tables, dataset: DatasetRecord) -> set[WindowSize]:
    """Return the window sizes of the training campaigns and the newest training of each run that reads the dataset."""
    campaign_names = tables.indexes.rules.get(RunKey.of(dataset.key).variant, ())
    orders = (tables.campaigns[name].order for name in campaign_names)
    runs = {dataset.key, *datasets.trainers_on(tables, dataset.key)}
    sizes = {datasets.size_of(order) for order in orders if datasets.key_of(order) in runs}
    return sizes | {size for run in runs if run in tables.datasets and (size := tables.datasets[run].window)}


def _record_references(tables: Tables) -> Iterator[Reference]:
    """Yield the references of the state's records, apart from the games in datasets and samples."""
    yield Reference(PIN, "a pin", _hex(tables.pins))
    for key, config in list(tables.configs.items()):
        yield Reference(BEST, f"the best model of {key}", _hex((config.model,)))
        yield Reference(MODEL, f"a former best model of {key}", _hex(config.former))
        yield _optional(_hex((*config.recalled, *config.files, *(model for _, model in config.earlier))))
    for key, lineage in list(tables.lineages.items()):
        yield Reference(MODEL, f"a recent model of {key}", _hex(lineage.models))
        yield _optional(_hex(lineage.files))
    for key in list(tables.strengths):
        if first := protection.opponents_from(tables, key):
            numbers = range(first, generations.newest(tables, key) + 1)
            opponents = filter(None, (generations.generation(tables, key, number) for number in numbers))
            yield _optional(_hex([opponent.model for opponent in opponents]))
    for key, dataset in list(tables.datasets.items()):
        yield Reference(STATE, f"the trainer's state of {key}", _hex(dataset.state))
        for volume in volumes_of(tables, dataset):
            kind = OTHER if volume.is_expired else GAMES
            yield Reference(kind, f"the list of older games of {key}", (volume.sha256.hex(),))
    for key, ancestry in list(tables.ancestries.items()):
        for _, number in ancestry.kept:
            if (generation := tables.generations.get((key, number))) is not None:
                yield Reference(STATE, f"the trainer's state of generation {number} of {key}", _hex(generation.state))
                yield _optional(_hex((generation.model,)))
        # The model that the last rollback abandoned stays, so that the rollback can be undone.
        abandoned = (tables.generations.get((key, rollback.left)) for rollback in ancestry.rollbacks[-1:])
        yield _optional(_hex(record.model for record in abandoned if record is not None))
    for name, game in list(tables.games.items()):
        yield Reference(BUNDLE, f"the code of the game {name}", _hex((game.bundle,)))
    for name, history in list(tables.game_histories.items()):
        bundles = _hex(version.bundle for version in history.kept)
        yield Reference(BUNDLE, f"an earlier version of the game {name}", bundles)
    for tally in list(tables.tallies.values()):
        yield _optional(_hex(tally.files))
    for campaign in list(tables.campaigns.values()):
        yield _optional(named_in(campaign.order.config))
    for loop in list(tables.loops.values()):
        if loop.state not in (DONE, CANCELLED):
            yield _optional(named_in(loop.order.opening if loop.order is not None else loop.step_config))
            league_record = tables.leagues.get(loop.loop_id)
            agents = (member.agent for member in league_record.league.members) if league_record is not None else ()
            yield Reference(MODEL, f"an opponent in the league of {loop.key}", _valid_hashes(agents))
            # While a loop is paused, its league's record lacks the members that a user has added to its settings.
            yield _optional(_valid_hashes(settings_of(loop).league or ()))
    for models in deletions.models_of_deleted_ancestors(tables):
        yield _optional(_hex(models))
    for deletion in list(tables.deletions.values()):
        yield _optional(_hex(deletion.lists))
    for schedule in list(tables.schedules.values()):
        yield _optional(named_in(schedule.order.item.config))


def _item_references(item: Item) -> Iterator[Reference]:
    """Yield an item's references, apart from its window. Its inputs and checkpoint are optional once it has ended."""
    new, end, work_id = item.spec.new, item.end, item.spec.work_id
    game_bundle = () if new.game is None else (new.game[2].hex(),)
    hashes = (*game_bundle, *named_in(new.config))
    if hashes and end is None:
        yield Reference(INPUT, f"an input of item {work_id}", (*game_bundle, *_input_files(item)))
    if item.checkpoint is not None:
        files = _hex(item.checkpoint.kept_files)
        yield _optional(files) if end else Reference(CHECKPOINT, f"the checkpoint of item {work_id}", files)
    if item.partial_artifacts:
        hashes += named_in(item.partial_artifacts)
    if item.progress:
        hashes += named_in(item.progress)
    if end is not None:
        if (artifacts := named_in(end.artifacts)) and not _is_intermediate(item):
            yield Reference(ARTIFACT, f"an artifact of item {work_id}", stored_files(unpacked(end.artifacts)))
        hashes += (*artifacts, *named_in(end.result))
    if hashes:
        yield _optional(hashes)


def _input_files(item: Item) -> list[str]:
    """Return the input files of a job or of a game's stage. Only a worker knows those of its own executors."""
    new = item.spec.new
    config = unpacked_map(new.config)
    values: list[Any] = []
    if new.work_type == RUN_TYPE and needs_code(new.requirements):
        job = JobConfig.of(config)
        values += [job.bundle, *(job.inputs.values() if isinstance(job.inputs, dict) else ())]
    elif new.class_key and new.work_type in STAGE_TYPES:
        for value in map(config.get, STAGE_INPUTS):
            values += value if isinstance(value, list) else [value]
    return _valid_hashes(values)


def stored_files(artifacts: Any) -> list[str]:
    """Return the hashes of the artifacts that a worker put into the file store."""
    entries = artifacts if isinstance(artifacts, list) else []
    return _valid_hashes(entry.get("sha256") for entry in entries if _is_stored_artifact(entry))


def _is_stored_artifact(entry: Any) -> bool:
    """An entry with a URL, or without a name and a size, may describe a file outside the cluster."""
    if not isinstance(entry, dict) or not {"name", "bytes"} <= entry.keys():
        return False
    return not any("://" in str(value) for value in entry.values())


def _valid_hashes(values: Iterable[Any]) -> list[str]:
    """Return the values that are SHA-256 hashes in lower-case hex."""
    return [value for value in values if sha256_of(value) and value == value.lower()]


def _optional(files: Sequence[str]) -> Reference:
    return Reference(OTHER, "", files)


def _hex(files: Iterable[bytes]) -> list[str]:
    return [sha256.hex() for sha256 in files if sha256]


def named_in(packed: bytes | None) -> tuple[str, ...]:
    """Return all that looks like a SHA-256 in hex in msgpack data. Strings are verbatim there, so none is decoded."""
    if not packed or not (matches := HEX_STRINGS.findall(packed)):
        return ()
    # The length byte before a string can look like one more hex digit, so each match is cut from both of its ends.
    return tuple(
        digits[start : start + HASH_CHARS].decode()
        for digits in matches
        for offset in {0, len(digits) % HASH_CHARS}
        for start in range(offset, len(digits) - HASH_CHARS + 1, HASH_CHARS)
    )
