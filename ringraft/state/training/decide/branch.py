"""Starts one training from another: a fork of a generation, or a trainer on the other's games.

A fork copies the parent's newest pages, which name the files, so nothing that happens to the parent later changes it.
A fork to another variant of a game with boards gets only the model and the trainer's state.
A training with ``games_from`` has no pages. It reads the other's until it takes over, and then copies them likewise.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import reduce
from itertools import islice
from typing import Any

from ringraft.bounds import WINDOW_FILES_MAX
from ringraft.run_key import RunKey
from ringraft.state.model import Done, Rejected
from ringraft.state.queue.decision import Decision, EntryContext, RecordId, decides
from ringraft.state.training import commands as ops
from ringraft.state.training import datasets, generations
from ringraft.state.training.boards import share_boards
from ringraft.state.training.datasets import games_of, key_of, span_of, trainers_on
from ringraft.state.training.decide.dataset import DATASETS_MAX, with_state
from ringraft.state.training.decide.exclusion import with_rules
from ringraft.state.training.decide.file import with_models
from ringraft.state.training.decide.generation import Ledger
from ringraft.state.training.decide.promotion import promote_in
from ringraft.state.training.decide.rollback import rules_for_copy
from ringraft.state.training.deletions import OWN_FILES_SINCE
from ringraft.state.training.exclusions import up_to
from ringraft.state.training.health import NEW_GAMES_SINCE
from ringraft.state.training.pages import items_of, with_item
from ringraft.state.training.records import DatasetRecord, Exclusion, GamesPageRecord, GenerationRecord, TrainingTables
from ringraft.state.training.totals import Totals

Records = dict[RecordId, Any]
FULL = Rejected("queue_full", f"there are {DATASETS_MAX} datasets, which is the limit: delete one first")


@decides(ops.Fork)
def fork(tables: TrainingTables, op: ops.Fork, at: EntryContext) -> Decision | Rejected:
    if _is_repeat(tables, op):
        return Decision(Done({"status": "exists"}))
    origin = generations.to_go_on_from(tables, op.parent, op.generation)
    if isinstance(origin, Rejected):
        return origin
    if fault := _fork_fault(tables, op) or (op.games_from and _source_fault(tables, op.key, op.games_from)):
        return fault
    ledger = Ledger.of(tables, op.key)
    records = _linked(tables, op.key, op.games_from, at) if op.games_from else _games_until(tables, op.key, origin, at)
    if ledger is None or isinstance(records, Rejected):
        return records if isinstance(records, Rejected) else FULL
    promotion = promote_in(tables, op.key, origin.model, "", at)
    if isinstance(promotion, Rejected):
        return promotion
    dataset: DatasetRecord = records["dataset", op.key]
    if origin.state:
        records["dataset", op.key] = with_state(dataset, origin.state, origin.state_bytes, origin.work_id, at)
    span = span_of(origin)
    has_window = span is not None and dataset.totals == span.end
    ledger.add(
        replace(
            origin,
            key=op.key,
            wall_ms=at.wall_ms,
            parent=origin.number,
            parent_key=op.parent,
            parent_model=origin.model,
            span=span._replace(born=dataset.born) if span and has_window else None,
            left_out=origin.left_out if has_window else None,
            position=dataset.totals.items,
        )
    )
    ledger.ancestry = replace(ledger.ancestry, forked_from=(op.parent, op.generation))
    records |= {**with_models(tables, op.key, (origin.model,), (), at), **promotion.records, **ledger.records()}
    event = ("MODEL_FORKED", {"config": op.key, "parent": op.parent, "generation": op.generation})
    return Decision(Done({"status": "forked"}), events=(event,), records=records)


def _is_repeat(tables: TrainingTables, op: ops.Fork) -> bool:
    """Whether this fork was made, and its loop never started."""
    ancestry = generations.ancestry_of(tables, op.key)
    is_same = ancestry.forked_from == (op.parent, op.generation) and ancestry.newest == op.generation
    is_same = is_same and op.key in tables.datasets and tables.datasets[op.key].games_from == op.games_from
    return is_same and not any(one.key == op.key for one in tables.loops.values())


def _fork_fault(tables: TrainingTables, op: ops.Fork) -> Rejected | None:
    key, best, dataset = op.key, tables.configs.get(op.key), tables.datasets.get(op.key)
    fix = "give the fork a new name, as GAME:NAME"
    if key == op.parent:
        return Rejected("conflict", f"{key} cannot fork from itself: {fix}, or go back with 'ringraft model rollback'")
    if not _is_same_variant(key, op.parent) and not share_boards(tables, key, op.parent):
        return Rejected("conflict", f"{op.parent} is of another game or variant than {key}: start one of its own")
    if key in tables.lineages or key in tables.ancestries or (best is not None and best.promotions):
        return Rejected("conflict", f"{key} already has models: {fix}, or leave out from= to continue it")
    if dataset is not None and (dataset.totals.items or dataset.state or trainers_on(tables, key)):
        return Rejected("conflict", f"{key} already has games or a trainer's state: {fix}")
    if user := _user_of(tables, key, ""):
        return Rejected("conflict", f"{user} already trains {key}: {fix}")
    return None


def _is_same_variant(key: str, other: str) -> bool:
    return RunKey.of(key).variant == RunKey.of(other).variant


def _user_of(tables: TrainingTables, key: str, loop_id: str) -> str | None:
    """An unfinished loop or campaign of this key, other than the given loop."""
    loops = (name for name, one in tables.loops.items() if one.key == key and not one.has_ended and name != loop_id)
    campaigns = (one for one in tables.campaigns.values() if not (one.has_ended or one.order.loop))
    return min((*loops, *(one.campaign_id for one in campaigns if key_of(one.order) == key)), default=None)


def _games_until(tables: TrainingTables, key: str, origin: GenerationRecord, at: EntryContext) -> Records | Rejected:
    """A new dataset with the games up to the end of a generation's window.

    It lists none if they are gone, or were played in another variant.
    """
    if key not in tables.datasets and len(tables.datasets) >= DATASETS_MAX:
        return FULL
    source, own = games_of(tables, origin.key), DatasetRecord(key, at.index)
    size = (tables.datasets.get(origin.key) or source).window
    is_other_variant = not _is_same_variant(key, origin.key)
    if is_other_variant and not origin.state:
        return {("dataset", key): own}
    last = next(datasets.pages_of(tables, source, origin.position - 1, origin.position), None)
    is_listed = last is not None and origin.position <= source.totals.items and not is_other_variant
    span = span_of(origin)
    if not is_listed or (span is not None and span.born != source.born):
        if span is None or not origin.position:
            return {("dataset", key): own}
        # Trainers pace themselves by the totals, so those go on.
        page = GamesPageRecord(key, 0, span.end, b"")
        if tables.version >= NEW_GAMES_SINCE:
            own = replace(own, window=size)  # Without one, those games would count as new to this run.
        return {("dataset", key): replace(own, totals=page.before, end_page=1), ("games_page", (key, 0)): page}
    inherited = min(origin.position, source.inherited) if source.key == origin.key else origin.position
    rules = rules_for_copy(tables, source.key, origin.number if source.key == origin.key else None)
    return _copied(tables, source, replace(own, window=size, inherited=inherited), origin.position, rules)


def _copied(
    tables: TrainingTables, source: DatasetRecord, own: DatasetRecord, end: int, rules: Sequence[Exclusion]
) -> Records | Rejected:
    """Give ``own`` the items of ``source`` before position ``end``, with their exclusions.

    It gets the newest ``WINDOW_FILES_MAX`` files, and its window if that reaches further back.
    """
    last = next(datasets.pages_of(tables, source, end - 1, end + 1), None)
    if last is None:
        return {("dataset", own.key): own}
    newest = list(islice(items_of(last), end - last.before.items))
    totals = reduce(Totals.plus, newest, last.before)
    first = datasets.window_of(tables, source, own.window or datasets.default_size(tables), totals).span.start.items
    pages = [reduce(with_item, newest, GamesPageRecord(own.key, last.number, last.before, b""))]
    while pages[-1].before.items > first or totals.files - pages[-1].before.files < WINDOW_FILES_MAX:
        if (page := tables.game_pages.get((source.key, pages[-1].number - 1))) is None:
            break
        pages.append(replace(page, key=own.key))
    exclusions = with_rules(tables, own.key, up_to(rules, end))
    if isinstance(exclusions, Rejected):
        return exclusions
    next_wall_ms = newest[-1].wall_ms + len(newest[-1].files) if newest else 0
    own = replace(own, totals=totals, first_page=pages[-1].number, end_page=last.number + 1)
    if tables.version >= OWN_FILES_SINCE:
        own = replace(own, imported_end=min(end, datasets.played_from(source)))
    records: Records = {("games_page", (own.key, page.number)): page for page in reversed(pages)}
    return records | exclusions | {("dataset", own.key): replace(own, next_wall_ms=next_wall_ms)}


@decides(ops.SetGamesFrom)
def set_games_from(tables: TrainingTables, op: ops.SetGamesFrom, at: EntryContext) -> Decision | Rejected:
    own = tables.datasets.get(op.key) or DatasetRecord(op.key, at.index)
    if own.games_from == op.source:
        return Decision(Done({"status": "exists"}))
    if user := _user_of(tables, op.key, op.loop_id):
        games = f"the games of {own.games_from}" if own.games_from else "its own games"
        return Rejected("conflict", f"{user} trains {op.key} on {games}: cancel it first, or choose another name")
    if op.source:
        records = _source_fault(tables, op.key, op.source) or _linked(tables, op.key, op.source, at)
    else:
        source = games_of(tables, op.key)
        own = replace(own, games_from="", inherited=source.totals.items)
        records = _copied(tables, source, own, source.totals.items, rules_for_copy(tables, source.key))
    if isinstance(records, Rejected):
        return records
    event = ("GAMES_FROM_CHANGED", {"config": op.key, "games_from": op.source or None})
    return Decision(Done({"status": "set"}), events=(event,), records=records)


def _source_fault(tables: TrainingTables, key: str, source: str) -> Rejected | None:
    own, other = tables.datasets.get(key), tables.datasets.get(source)
    if key == source or not _is_same_variant(key, source):
        return Rejected("conflict", f"{key} cannot take its games from {source}: name another training of its variant")
    if other is None and not _user_of(tables, source, ""):
        return Rejected("not_found", f"{source} has no games, and no loop or campaign plays any: start one first")
    if other is not None and other.games_from:
        return Rejected("conflict", f"{source} plays no games: take them from {other.games_from}, as it does")
    if (own is not None and (own.totals.items or own.games_from not in ("", source))) or trainers_on(tables, key):
        fix = "start a new GAME:NAME, with from= to go on from one of its generations"
        return Rejected("conflict", f"{key} already has other games than those of {source}: {fix}")
    return None


def _linked(tables: TrainingTables, key: str, source: str, at: EntryContext) -> Records | Rejected:
    """Both get the same ``born``, so a window that was made before a takeover is still valid after it."""
    if len(tables.datasets.keys() | {key, source}) > DATASETS_MAX:
        return FULL
    other = tables.datasets.get(source) or DatasetRecord(source, at.index)
    own = replace(tables.datasets.get(key) or DatasetRecord(key, 0), born=other.born, games_from=source)
    return {("dataset", key): own} | ({} if source in tables.datasets else {("dataset", source): other})
