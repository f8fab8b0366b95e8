"""Notes the signs of a training that goes wrong although its items run: unread inputs, divergence, wasted games.

They are kept with the dataset, so they outlive the items and the leader. ``problems.training`` judges them.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from ringraft.state.legacy import errors
from ringraft.state.model import FailureCause
from ringraft.state.payloads import sha256_of, unpacked, unpacked_map
from ringraft.state.queue.decision import EntryContext, RecordId
from ringraft.state.queue.records import End, Item
from ringraft.state.training.datasets import COUNT_MAX, TOTAL_MAX, excluded_games, fixed_window, key_of, rules_for
from ringraft.state.training.decide.file import TRAINING
from ringraft.state.training.decide.promotion import GAMES
from ringraft.state.training.health import HEALTH_SINCE, NEW_GAMES_SINCE, GamesUse, health_of
from ringraft.state.training.league import LEAGUE_OPPONENT, LEAGUES_SINCE
from ringraft.state.training.records import DatasetRecord, Finding, Health, Suspect, TrainingTables
from ringraft.state.training.results import data_files, wants_more_games

RECENT_TRAININGS = 5
RECENT_ITEMS = 24
PAGES_COMPARED = 2
"""A self-play item's files are looked for in this many of the newest pages: among at least 100 files."""
FILES_COMPARED = 16
"""Of an item with more files, only these are looked for."""
PASSES_MAX = 1000
ERROR_CHARS_MAX = 400
SUSPECTS_MAX = 8

Records = Mapping[RecordId, Any]


def after_completion(tables: TrainingTables, records: Records, item: Item, end: End) -> dict[RecordId, DatasetRecord]:
    """``records`` are the completion's other changes, which may include its dataset."""
    new = item.spec.new
    before = tables.datasets.get(key_of(new))
    dataset: DatasetRecord | None = records.get(("dataset", key_of(new)), before)
    if dataset is None or tables.version < HEALTH_SINCE:
        return {}
    result = unpacked_map(end.result)
    game = None if new.game is None else tables.games.get(new.game[0])
    current = _version(item) if game is None else game.version
    health = _with_inputs(tables, health_of(dataset), item, current, result.get("unread_inputs"), end.wall_ms)
    if new.work_type == GAMES and dataset is not before:
        before = before or DatasetRecord(dataset.key, dataset.born)
        games = dataset.totals.games - before.totals.games
        health = _with_played(health, _version(item), current, games, _is_repeated(tables, before, result, end))
    elif new.work_type == TRAINING:
        health = _with_trained(tables, health, dataset, item, result)
    return _stored(dataset, health)


def after_failure(
    tables: TrainingTables, item: Item, error: str, cause: FailureCause | None, at: EntryContext
) -> dict[RecordId, DatasetRecord]:
    new = item.spec.new
    dataset = tables.datasets.get(key_of(new)) if new.work_type == TRAINING else None
    if dataset is None or tables.version < HEALTH_SINCE:
        return {}
    health = health_of(dataset)
    cause = cause or errors.cause_in(error)
    if cause.diverged is not None:
        health = replace(health, diverged=_found(health.diverged, cause.diverged[:ERROR_CHARS_MAX], item, at.wall_ms))
    elif cause.file is not None:
        name, sha256 = cause.file
        since_ms = min((one.since_wall_ms for one in health.suspects if one.sha256 == sha256), default=at.wall_ms)
        others = (one for one in health.suspects if one.sha256 != sha256)
        suspects = (*others, Suspect(name, sha256, item.spec.work_id, since_ms))
        health = replace(health, suspects=suspects[-SUSPECTS_MAX:])
    return _stored(dataset, health)


def _stored(dataset: DatasetRecord, health: Health) -> dict[RecordId, DatasetRecord]:
    if health == health_of(dataset):
        return {}
    return {("dataset", dataset.key): replace(dataset, health=health)}


def _version(item: Item) -> int:
    return item.spec.new.game[1] if item.spec.new.game else 0


def _found(known: Finding | None, subject: str, item: Item, wall_ms: int) -> Finding:
    since_ms, count = (wall_ms, 1) if known is None else (known.since_wall_ms, min(COUNT_MAX, known.count + 1))
    return Finding(subject, item.spec.work_id, since_ms, count, _version(item))


def _with_inputs(tables: TrainingTables, health: Health, item: Item, current: int, unread: Any, wall_ms: int) -> Health:
    """Note which inputs an item's program opened, if its worker checked. Items of a replaced version may end late."""
    if not isinstance(unread, list) or item.spec.new.game is None:
        return health
    found, version = {one.subject: one for one in health.unread}, _version(item)
    inputs = _inputs(item, has_leagues=tables.version >= LEAGUES_SINCE)
    for name, is_proof in inputs.items():
        known = found.get(name)
        if known is not None and known.game_version == current != version:
            continue
        if name in unread:
            found[name] = _found(known if known and known.game_version == version else None, name, item, wall_ms)
        elif is_proof:
            found.pop(name, None)
    return replace(health, unread=tuple(found[name] for name in sorted(found)))


def _inputs(item: Item, *, has_leagues: bool) -> dict[str, bool]:
    """The inputs that an item can have. Each is True if the item has it, as a file that is no other input too."""
    new = item.spec.new
    if new.work_type == TRAINING:
        return {"games": True}
    config = unpacked_map(new.config)
    names = {"model": "model"} if new.work_type == GAMES else {"candidate": "candidate", "opponent": "opponent"}
    if new.work_type == GAMES and has_leagues and config.get("opponent") not in (None, config.get("model")):
        names[LEAGUE_OPPONENT] = "opponent"
    models = [sha256_of(str(config.get(field)).partition("@")[0]) for field in names.values()]
    return {name: model is not None and models.count(model) == 1 for name, model in zip(names, models, strict=True)}


def _is_repeated(tables: TrainingTables, dataset: DatasetRecord, result: dict[str, Any], end: End) -> bool:
    """Whether the dataset already has an item's files. One such file alone may be a config that every item writes."""
    numbers = range(max(dataset.first_page, dataset.end_page - PAGES_COMPARED), dataset.end_page)
    listed = b"".join(tables.game_pages[dataset.key, number].items for number in numbers)
    return all(sha256 in listed for sha256, _ in data_files(result, unpacked(end.artifacts))[-FILES_COMPARED:])


def _with_played(health: Health, version: int, current: int, games: int, is_repeated: bool) -> Health:
    """Each version of a game is judged by its own items."""
    if version == current != health.repeats_version:
        health = replace(health, repeats=b"", repeats_version=version)
    repeats = (health.repeats + bytes([is_repeated] * (version == health.repeats_version)))[-RECENT_ITEMS:]
    return replace(health, repeats=repeats, repeated_games=min(TOTAL_MAX, health.repeated_games + games * is_repeated))


def _with_trained(
    tables: TrainingTables, health: Health, dataset: DatasetRecord, item: Item, result: dict[str, Any]
) -> Health:
    """Count a training's window. One that gave no model has trained on nothing, while older games still leave."""
    has_trained, window = not wants_more_games(result), fixed_window(item.spec.new)
    health = replace(health, diverged=None, suspects=()) if has_trained else health
    # Another's games are not played for this trainer, so it wastes none.
    if window is None or window.span.born != dataset.born or dataset.games_from:
        return health
    first, end = window.span.start.games, window.span.end.games
    games, share = max(0, window.totals.games), result.get("window_share")
    if tables.version >= NEW_GAMES_SINCE and isinstance(share, float) and 0 <= share < 1:
        # The files that have expired, or that a command line cannot hold, are the oldest.
        first, games = first + games - round(games * share), round(games * share)
    # The games before the first window of a fork or of an export were played for another run.
    decided = first if health.decided is None else health.decided
    passes = result.get("passes")
    passes = passes if isinstance(passes, int | float) and 0 <= passes <= PASSES_MAX else 1
    use = GamesUse(max(0, first - decided))
    if has_trained:
        used = max(0, end - max(first, decided))
        if used and window.left_out is not None:
            rules = rules_for(tables, item.spec.new)
            used = max(0, used - excluded_games(tables, dataset, max(first, decided), window.span.end.items, rules))
        use = GamesUse(use.unused, used, min(TOTAL_MAX, round(games * passes)))
    return replace(
        health,
        decided=max(decided, end if has_trained else first),
        total_use=GamesUse.of((health.total_use, use))[:],
        recent_use=(*health.recent_use, use[:])[-RECENT_TRAININGS:] if any(use) else health.recent_use,
    )
