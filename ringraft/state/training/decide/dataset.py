"""Changes datasets: adds the games of completed self-play items and of imports, and deletes a dataset.

The entry that completes an item also lists its games, so no crash can lose them or count them twice. Likewise
the entry that completes a training replaces the trainer's state. ``held_games.py`` has the one case that lists later.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from itertools import accumulate, pairwise
from typing import Any

from ringraft.bounds import (
    COUNT_MAX,
    IMPORT_FILES_MAX,
    IMPORT_GENERATION_MAX,
    OPPONENT_CHARS_MAX,
    ORIGIN_CHARS_MAX,
    STATE_FILES_MAX,
)
from ringraft.payloads.games import ModelConfig, SelfplayResult
from ringraft.run_key import RunKey
from ringraft.state.model import TOKENS_PER_ENTRY, Done, NewItem, Rejected
from ringraft.state.payloads import SHA256_BYTES, sha256_of, unpacked, unpacked_map
from ringraft.state.queue.commands import Complete
from ringraft.state.queue.decision import Change, Decision, EntryContext, PendingEvent, RecordId, decides
from ringraft.state.queue.records import End, Item
from ringraft.state.training import commands as ops
from ringraft.state.training import continuous
from ringraft.state.training.datasets import Played, key_of, source_of, trainers_on
from ringraft.state.training.decide import play
from ringraft.state.training.decide.choice import promoted_by_user
from ringraft.state.training.decide.file import with_models
from ringraft.state.training.decide.generation import Ledger, without_states
from ringraft.state.training.decide.promotion import GAMES, awaiting_recall
from ringraft.state.training.decide.volume import with_closed
from ringraft.state.training.deletions import DELETIONS_SINCE, OWN_FILES_SINCE
from ringraft.state.training.exclusions import ORIGINS_SINCE
from ringraft.state.training.generations import number_of
from ringraft.state.training.health import NEW_GAMES_SINCE, health_of, is_untrained
from ringraft.state.training.lag import LAG_SINCE
from ringraft.state.training.league import LEAGUES_SINCE
from ringraft.state.training.loops import loop_id_of
from ringraft.state.training.pages import UNKNOWN, Origin, takes, with_item
from ringraft.state.training.records import DatasetRecord, GamesPageRecord, TallyRecord, TrainingTables
from ringraft.state.training.results import data_files, games_played
from ringraft.state.training.volumes import UNSEALED_FILES_MAX, VOLUMES_SINCE

DATASETS_MAX = 4096
LISTED_FILES_MAX = 1_000_000
"""Until version 8, a dataset lists this many files. Beyond it, the oldest page is dropped; the totals stay."""
IMPORTS_REMEMBERED = 64
DELETED_PAGES_MAX = 128
"""The most pages that one command removes. Hashing them takes a few milliseconds."""

Records = dict[RecordId, Any]


def with_played(tables: TrainingTables, item: Item, end: End, at: EntryContext) -> Records:
    """List the games of a completed self-play item. An item without files adds nothing."""
    new = item.spec.new
    if new.work_type != GAMES or not new.class_key:
        return {}
    result = unpacked(end.result)
    files = data_files(result, unpacked(end.artifacts))
    dataset = _opened(tables, key_of(new), at) if files else None
    if dataset is None or dataset.games_from:
        return {}
    origin = _origin(tables, item) if tables.version >= ORIGINS_SINCE else UNKNOWN
    sources = [(origin, result, files)]
    if continuous.is_continuous(tables, item) and (parts := continuous.parts_of(result, unpacked(end.artifacts))):
        # An engine changes its model between items, and only its worker knows which one played a file.
        sources = [
            (origin._replace(model=model, generation=_generation(tables, new, model)), own, data_files(None, artifacts))
            for model, own, artifacts in parts
        ]
    listed = [(_played(new, *source, at), source[1]) for source in sources if source[2]]
    records = _appended(tables, dataset, [one for one, _ in listed])
    for number, (one, own) in enumerate(listed):
        records |= play.with_selfplay(tables, dataset, one, item, end, own, number, {sha256 for sha256, _ in files})
    return records


def _played(new: NewItem, origin: Origin, result: Any, files: Sequence[tuple[bytes, int]], at: EntryContext) -> Played:
    rows = SelfplayResult.of(result).rows
    return Played(
        at.wall_ms,
        min(COUNT_MAX, games_played(result, unpacked(new.config))),
        rows if type(rows) is int and 0 <= rows <= COUNT_MAX else 0,
        tuple((sha256, min(size, COUNT_MAX)) for sha256, size in files),
        origin,
    )


def _generation(tables: TrainingTables, new: NewItem, model: bytes) -> int | None:
    return (number_of(tables, key_of(new), model) or None) if model else 0


def _origin(tables: TrainingTables, item: Item) -> Origin:
    """What a self-play item was given, and who held its lease. Nothing of it comes from the worker's report."""
    new, grant = item.spec.new, item.grant
    assert grant is not None
    config, best = unpacked_map(new.config), tables.configs.get(key_of(new))
    given = ModelConfig.of(config)
    model = sha256_of(str(given.model).partition("@")[0]) or b""
    is_made_at_claim = tables.version >= LAG_SINCE and item.spec.campaign is not None and not item.history
    if "model" not in config and new.game is not None and best is not None and not is_made_at_claim:
        # The worker of a registered game reads the best model when it gets the item, unless that was just created.
        granted_ms = grant.started_wall_ms or grant.expires_wall_ms - grant.lease_ms
        # Of the promotions before version 8, only the last one's time is known.
        replaced = best.replaced or ((best.promoted_wall_ms or 0, best.former[-1] if best.former else b""),)
        model = next((one for until_ms, one in replaced if until_ms > granted_ms), best.model)
    generation = _generation(tables, new, model)
    version = None if new.game is None else new.game[1]
    return Origin(item.spec.work_id, grant.node_id, model, generation, version, _opponent(tables, item, given.opponent))


def _opponent(tables: TrainingTables, item: Item, opponent: object) -> str:
    """Outside a league, a declared executor may give the field any meaning."""
    if tables.version < LEAGUES_SINCE or not isinstance(opponent, str):
        return ""
    is_known = item.spec.new.game is not None or loop_id_of(tables, item) in tables.leagues
    return opponent[:OPPONENT_CHARS_MAX] if is_known else ""


def with_trainer_state(tables: TrainingTables, item: Item, op: Complete, at: EntryContext) -> Records | Rejected:
    """Replace the trainer's state by the one that a completed training leaves.

    The training read the state after its grant. Its result counts only if that is still the state, and if no other
    training has started from it. So the states form one line, even when an expired lease completes late.
    """
    new, name = item.spec.new, item.spec.work_id
    if not new.has_state:
        message = f"{name} has no trainer's state; leave trainer_state out"
        return {} if op.trainer_state is None else Rejected("invalid_field", message, (("/trainer_state", message),))
    dataset = _opened(tables, key_of(new), at)
    if dataset is None:
        return Rejected("queue_full", f"there are {DATASETS_MAX} datasets, which is the limit: delete one first")
    if has_lost_state(tables, item):
        message = f"the trainer's state of {dataset.key} was replaced or taken meanwhile: the next attempt continues it"
        return Rejected("conflict", message)
    if op.trainer_state is None:
        return {}
    files, size_bytes = op.trainer_state
    if not 0 < len(files) <= STATE_FILES_MAX or any(len(sha256) != SHA256_BYTES for sha256 in files):
        message = f"trainer_state must have 1 to {STATE_FILES_MAX} files, each a SHA-256"
        return Rejected("invalid_field", message, (("/trainer_state", message),))
    return {("dataset", dataset.key): with_state(dataset, files, size_bytes, name, at)}


def has_lost_state(tables: TrainingTables, item: Item) -> bool:
    """Whether the trainer's state was replaced or given to another training since the item's newest grant."""
    new = item.spec.new
    if not new.has_state or item.grant is None:
        return False
    dataset = tables.datasets.get(key_of(new))
    if dataset is not None and item.grant.token < dataset.state_token:
        return True
    return tables.indexes.state_holders.get((new.class_key, new.experiment)) not in (None, item.spec.id)


def with_state(
    dataset: DatasetRecord, files: tuple[bytes, ...], size_bytes: int, by: str, at: EntryContext
) -> DatasetRecord:
    token = at.index * TOKENS_PER_ENTRY + at.grants
    return replace(
        dataset, state=files, state_bytes=size_bytes, state_by=by, state_wall_ms=at.wall_ms, state_token=token
    )


def _opened(tables: TrainingTables, key: str, at: EntryContext) -> DatasetRecord | None:
    """The dataset, or a new one. None if there are too many."""
    return tables.datasets.get(key) or (DatasetRecord(key, at.index) if len(tables.datasets) < DATASETS_MAX else None)


def _appended(tables: TrainingTables, dataset: DatasetRecord, items: Iterable[Played]) -> Records:
    key, totals, next_ms = dataset.key, dataset.totals, dataset.next_wall_ms
    first_page, end_page = dataset.first_page, dataset.end_page
    page, records = tables.game_pages.get((key, end_page - 1)), {}
    for played in items:
        if page is None or not takes(page, played):
            page, end_page = GamesPageRecord(key, end_page, totals, b""), end_page + 1
        wall_ms = max(played.wall_ms, next_ms)
        page = with_item(page, played._replace(wall_ms=wall_ms))
        records["games_page", (key, page.number)] = page
        totals, next_ms = totals.plus(played), wall_ms + len(played.files)
    changed: Records = dict(records)
    files_max = tables.limits.listed_files_max + UNSEALED_FILES_MAX
    while (second := tables.game_pages.get((key, first_page + 1))) is not None:
        if totals.files - second.before.files < (files_max if tables.version >= VOLUMES_SINCE else LISTED_FILES_MAX):
            break
        changed["games_page", (key, first_page)] = None
        first_page += 1
    changed["dataset", key] = replace(
        dataset, totals=totals, next_wall_ms=next_ms, first_page=first_page, end_page=end_page
    )
    return changed


def new_trainings(tables: TrainingTables, changes: list[Change], _: Sequence[PendingEvent]) -> list[NewItem]:
    return [new.spec.new for old, new in changes if old is None and new.spec.new.span is not None and new.end is None]


def follow_training(tables: TrainingTables, new: NewItem, at: EntryContext) -> Decision | None:
    """Note the window size of a new training. Garbage collection keeps such a window for the next training."""
    dataset = tables.datasets.get(key_of(new))
    if dataset is None or dataset.window == new.window:
        return None
    if tables.version >= NEW_GAMES_SINCE and is_untrained(dataset):
        dataset = replace(dataset, health=replace(health_of(dataset), decided=0))
    return Decision(Done({}), records={("dataset", dataset.key): replace(dataset, window=new.window)})


def carry_over(tables: TrainingTables, at: EntryContext) -> Decision:
    """Start the datasets with the files that earlier versions listed per variant, campaign and newest training.

    Their games, rows and sizes were not recorded, and count as 0.
    """
    records: Records = {("config", key): awaiting_recall(one) for key, one in tables.configs.items()}
    for key in sorted(tables.configs.keys() | tables.indexes.rules.keys()):
        config, lineage = tables.configs.get(key), tables.lineages.get(key)
        tallies = {name: tables.tallies[name] for name in sorted(tables.indexes.rules.get(key, ()))}
        by_item = [group for tally in tallies.values() for group in _by_item(tally)]
        item_of = {sha256: group for group in by_item for sha256 in group}
        # Each list but the training's ends with the newest file, so the longest one has the others' files.
        lists = sorted((*(one.files for one in tallies.values()), config.files if config else ()), key=len)
        newest = dict.fromkeys(sha256 for files in reversed(lists) for sha256 in files)
        older = [sha256 for sha256 in (lineage.files if lineage else ()) if sha256 not in newest]
        groups = dict.fromkeys(item_of.get(sha256, (sha256,)) for sha256 in (*older, *newest))
        if not groups:
            continue
        items = (Played(at.wall_ms, 0, 0, tuple((sha256, 0) for sha256 in group)) for group in groups)
        records |= _appended(tables, DatasetRecord(key, at.index), items)
        records |= {("tally", name): replace(one, files=(), file_counts=()) for name, one in tallies.items()}
        if config is not None:
            records["config", key] = replace(records["config", key], files=())
    return Decision(Done({}), records=records)


def _by_item(tally: TallyRecord) -> list[tuple[bytes, ...]]:
    """A campaign's files, grouped by self-play item. Empty if each item has one file."""
    bounds = [max(0, len(tally.files) - count) for count in accumulate(reversed(tally.file_counts), initial=0)]
    return [tally.files[first:end] for end, first in pairwise(bounds)]


@decides(ops.ImportGames)
def import_games(tables: TrainingTables, op: ops.ImportGames, at: EntryContext) -> Decision | Rejected:
    key, fault = RunKey.join(op.class_key, op.experiment), _import_fault(op)
    if fault is not None:
        return Rejected("invalid_field", f"{fault[0][1:]} {fault[1]}", (fault,))
    dataset = _opened(tables, key, at)
    if dataset is None:
        return Rejected("queue_full", f"there are {DATASETS_MAX} datasets, which is the limit: delete one first")
    if dataset.games_from and op.items:
        return Rejected("conflict", f"{key} takes its games from {dataset.games_from}: import them there")
    imports = dict(dataset.imports)
    done = imports.pop(op.source, 0)
    if op.offset > done:
        message = f"{done} items of this import are in {key}, so it cannot go on at {op.offset}: start it again"
        return Rejected("conflict", message)
    answer = {"status": "imported", "dataset": key, "added": 0, "offset": done}
    if not (op.items or op.window or op.models or op.best or op.state):
        return Decision(Done(answer))
    given = list(zip(op.items, _origins_in(op), strict=True))[done - op.offset :]
    items = [Played(min(at.wall_ms, one[0]), *one[1:], origin) for one, origin in given]
    imports[op.source] = done + len(items)
    dataset = replace(dataset, imports=tuple(imports.items())[-IMPORTS_REMEMBERED:], window=op.window or dataset.window)
    if items and tables.version >= OWN_FILES_SINCE:
        dataset = replace(dataset, imported_end=dataset.totals.items + len(items))
    if op.state:
        dataset = with_state(dataset, op.state, op.state_bytes, "", at)
    records = _appended(tables, dataset, items)
    games = sum(one.games for one in items)
    for name in tables.indexes.rules.get(op.class_key, ()):
        if source_of(tables, key_of(tables.campaigns[name].order)) == key:
            tally = tables.tallies[name]
            records["tally", name] = replace(tally, fresh=min(tally.fresh + games, COUNT_MAX))
    answer |= {"added": len(items), "offset": imports[op.source]}
    if op.models:
        records |= with_models(tables, key, op.models, (), at)
    if (ledger := Ledger.of(tables, key)) is not None:
        # The state is the newest training's, and the best model may be an older one.
        models = op.models if op.best in (b"", *op.models) else (op.best, *op.models)
        ledger.add_foreign(models, at, records["dataset", key] if op.state else None, op.numbers)
        records |= ledger.records()
    if not op.best:
        return Decision(Done(answer), records=records)
    promotion = promoted_by_user(tables, key, op.best, ledger, at)
    if isinstance(promotion, Rejected):
        return promotion
    return Decision(Done(answer), promotion.items, promotion.events, records=records | dict(promotion.records))


def _origins_in(op: ops.ImportGames) -> list[Origin]:
    origins = [Origin(*origin) for origin in op.origins] or [UNKNOWN] * len(op.items)
    opponents = op.opponents or [""] * len(op.items)
    return [origin._replace(opponent=opponent) for origin, opponent in zip(origins, opponents, strict=True)]


def _import_fault(op: ops.ImportGames) -> tuple[str, str] | None:
    files = [file for one in op.items for file in one[3]]
    if not op.class_key:
        return "/board_type", "names no game"
    if max(len(files), len(op.items), len(op.models)) > IMPORT_FILES_MAX:
        return "/items", f"has too many files; send at most {IMPORT_FILES_MAX} at once"
    if len(op.state) > STATE_FILES_MAX:
        return "/state", f"has {len(op.state)} files; at most {STATE_FILES_MAX}"
    hashes = (op.source, *(sha256 for sha256, _ in files), *op.models, *op.state, op.best or op.source)
    if any(len(sha256) != SHA256_BYTES for sha256 in hashes):
        return "/items", f"has a SHA-256 that is not of {SHA256_BYTES} bytes"
    if op.origins and len(op.origins) != len(op.items):
        return "/items", f"has {len(op.items)} items, but {len(op.origins)} origins"
    if op.opponents and (len(op.opponents) != len(op.items) or max(map(len, op.opponents)) > OPPONENT_CHARS_MAX):
        return "/items", f"must have one opponent for each item, of at most {OPPONENT_CHARS_MAX} characters"
    for work_id, node, model, _, _ in op.origins:
        if max(len(work_id), len(node)) > ORIGIN_CHARS_MAX or len(model) not in (0, SHA256_BYTES):
            return "/items", f"has an origin with an id of over {ORIGIN_CHARS_MAX} characters, or an invalid model"
    if len(op.numbers) > IMPORT_FILES_MAX or not all(0 < number <= IMPORT_GENERATION_MAX for _, number in op.numbers):
        return "/generations", f"must have at most {IMPORT_FILES_MAX} numbers, each from 1 to {IMPORT_GENERATION_MAX}"
    counts = (op.offset, *(op.window or ()), *(size for _, size in files), *(n for one in op.items for n in one[1:3]))
    if not all(0 <= count <= COUNT_MAX for count in counts):
        return "/items", f"has a count that is not from 0 to {COUNT_MAX}"
    return None


@decides(ops.DeleteDataset)
def delete(tables: TrainingTables, op: ops.DeleteDataset, at: EntryContext) -> Decision | Rejected:
    dataset = tables.datasets.get(op.key)
    if dataset is None:
        return Rejected("not_found", f"there is no dataset {op.key}")
    users = sorted(name for name, one in tables.campaigns.items() if not one.has_ended and key_of(one.order) == op.key)
    if users:
        return Rejected("conflict", f"the campaigns {', '.join(users[:5])} use {op.key}: cancel them first")
    if trainers := trainers_on(tables, op.key):
        fix = "delete their datasets first, or start their loops without games_from"
        return Rejected("conflict", f"{', '.join(trainers[:5])} take their games from {op.key}: {fix}")
    variant, experiment = RunKey.split(op.key)
    if (holder := tables.indexes.state_holders.get((variant, experiment))) is not None:
        return Rejected("conflict", f"the training {holder} has the state of {op.key}: cancel it first")
    if dataset.opened:
        records = with_closed(dataset, dataset.opened[0][0])
        return Decision(Done({"status": "deleting", "dataset": op.key}), records=records)
    of_play = play.without_oldest(tables, op.key, DELETED_PAGES_MAX)
    if len(of_play) >= DELETED_PAGES_MAX:
        return Decision(Done({"status": "deleting", "dataset": op.key}), records=of_play)
    first_page = min(dataset.end_page, dataset.first_page + DELETED_PAGES_MAX)
    records = {("games_page", (op.key, number)): None for number in range(dataset.first_page, first_page)}
    first_volume = min(dataset.end_volume, dataset.first_volume + DELETED_PAGES_MAX)
    records |= {("volume", (op.key, number)): None for number in range(dataset.first_volume, first_volume)}
    records |= of_play
    if first_page < dataset.end_page or first_volume < dataset.end_volume:
        records["dataset", op.key] = replace(dataset, first_page=first_page, first_volume=first_volume)
        return Decision(Done({"status": "deleting", "dataset": op.key}), records=records)
    records |= without_states(tables, op.key)
    records["dataset", op.key] = None
    if tables.version >= DELETIONS_SINCE and op.key in tables.lineages:
        records["lineage", op.key] = replace(tables.lineages[op.key], files=())  # They are of its last window.
    if op.key in tables.exclusions:
        records["exclusions", op.key] = None
    return Decision(Done({"status": "deleted", "dataset": op.key}), records=records)
