"""Notes the signs of a training that goes wrong although its items run. ``problems.training`` judges them.

A completed item can show an input that its program did not open, a file of games that the dataset already has, or
games that no training has used. A failed training can show a divergence or a bad file. All are kept in the dataset's
``Health``, so they outlive the items and the leader.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from ringraft.bounds import COUNT_MAX
from ringraft.payloads.games import MatchConfig, ModelConfig
from ringraft.state.legacy import errors
from ringraft.state.model import FailureCause
from ringraft.state.payloads import sha256_of, unpacked, unpacked_map
from ringraft.state.queue.decision import EntryContext, RecordId
from ringraft.state.queue.records import End, Item
from ringraft.state.training.datasets import TOTAL_MAX, excluded_games, fixed_window, key_of, rules_for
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
    health = _note_unread_inputs(tables, health_of(dataset), item, result.get("unread_inputs"), end.wall_ms)
    if new.work_type == GAMES and dataset is not before:
        before = before or DatasetRecord(dataset.key, dataset.born)
        is_repeat = _has_files_already(tables, before, result, end)
        health = _note_repeat(tables, health, item, is_repeat, dataset.totals.games - before.totals.games)
    elif new.work_type == TRAINING:
        if not wants_more_games(result):
            health = replace(health, diverged=None, suspects=())
        health = _note_use_of_games(tables, health, dataset, item, result)
    return _records_with(dataset, health)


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
        diverged = _seen_again(health.diverged, cause.diverged[:ERROR_CHARS_MAX], item, at.wall_ms)
        health = replace(health, diverged=diverged)
    elif cause.file is not None:
        name, sha256 = cause.file
        since_ms = min((one.since_wall_ms for one in health.suspects if one.sha256 == sha256), default=at.wall_ms)
        others = (one for one in health.suspects if one.sha256 != sha256)
        suspects = (*others, Suspect(name, sha256, item.spec.work_id, since_ms))
        health = replace(health, suspects=suspects[-SUSPECTS_MAX:])
    return _records_with(dataset, health)


def _records_with(dataset: DatasetRecord, health: Health) -> dict[RecordId, DatasetRecord]:
    if health == health_of(dataset):
        return {}
    return {("dataset", dataset.key): replace(dataset, health=health)}


def _version_of(item: Item) -> int:
    """The version of the game's code that an item ran. 0 for a built-in game."""
    return item.spec.new.game[1] if item.spec.new.game else 0


def _has_current_code(tables: TrainingTables, item: Item) -> bool:
    """An item of a replaced version may end after items of the new one."""
    game = item.spec.new.game and tables.games.get(item.spec.new.game[0])
    return not game or game.version == _version_of(item)


def _seen_again(known: Finding | None, subject: str, item: Item, wall_ms: int) -> Finding:
    """Count one more item with a fault. ``known`` is None for the first."""
    if known is None:
        return Finding(subject, item.spec.work_id, wall_ms, 1, _version_of(item))
    return Finding(subject, item.spec.work_id, known.since_wall_ms, min(COUNT_MAX, known.count + 1), _version_of(item))


def _note_unread_inputs(tables: TrainingTables, health: Health, item: Item, unread: Any, wall_ms: int) -> Health:
    """Add a finding for each input that the program did not open, and end the finding of each that it did.

    ``unread`` is the worker's list of their names, if it has checked.
    """
    if not isinstance(unread, list) or item.spec.new.game is None:
        return health
    game = tables.games.get(item.spec.new.game[0])
    findings = {finding.subject: finding for finding in health.unread}
    for name, has_own_file in _inputs(tables, item).items():
        before = findings.get(name)
        if before is not None and before.game_version != _version_of(item):
            if game is not None and before.game_version == game.version:
                continue  # Older code says nothing about the current code's fault.
            before = None
        if name in unread:
            findings[name] = _seen_again(before, name, item, wall_ms)
        elif has_own_file:
            findings.pop(name, None)
    return replace(health, unread=tuple(findings[name] for name in sorted(findings)))


def _inputs(tables: TrainingTables, item: Item) -> dict[str, bool]:
    """Return whether each input of an item has a file of its own. Only then does an opened file prove that it is read.

    A fixed agent has no file, and a model that plays itself is one file for two inputs.
    """
    new = item.spec.new
    if new.work_type == TRAINING:
        return {"games": True}
    config = unpacked_map(new.config)
    match, play = MatchConfig.of(config), ModelConfig.of(config)
    agents: dict[str, object] = {"candidate": match.candidate, "opponent": match.opponent}
    if new.work_type == GAMES:
        agents = {"model": play.model}
        if tables.version >= LEAGUES_SINCE and play.opponent not in (None, play.model):
            agents[LEAGUE_OPPONENT] = play.opponent
    files = {name: sha256_of(str(agent).partition("@")[0]) for name, agent in agents.items()}
    return {name: file is not None and list(files.values()).count(file) == 1 for name, file in files.items()}


def _has_files_already(tables: TrainingTables, dataset: DatasetRecord, result: dict[str, Any], end: End) -> bool:
    """Whether the dataset has all files of an item. One such file alone may be a config that every item writes."""
    numbers = range(max(dataset.first_page, dataset.end_page - PAGES_COMPARED), dataset.end_page)
    listed = b"".join(tables.game_pages[dataset.key, number].items for number in numbers)
    return all(sha256 in listed for sha256, _ in data_files(result, unpacked(end.artifacts))[-FILES_COMPARED:])


def _note_repeat(tables: TrainingTables, health: Health, item: Item, is_repeat: bool, games: int) -> Health:
    """Note whether a self-play item has repeated an earlier one. The list of recent items is of one version."""
    version = _version_of(item)
    if version != health.repeats_version and _has_current_code(tables, item):
        health = replace(health, repeats=b"", repeats_version=version)
    if version == health.repeats_version:
        health = replace(health, repeats=(health.repeats + bytes([is_repeat]))[-RECENT_ITEMS:])
    if is_repeat:
        health = replace(health, repeated_games=min(TOTAL_MAX, health.repeated_games + games))
    return health


def _note_use_of_games(
    tables: TrainingTables, health: Health, dataset: DatasetRecord, item: Item, result: dict[str, Any]
) -> Health:
    """Count the games that a training's window has skipped, and those that it is the first to have.

    A position is a number of games from the dataset's start. Earlier trainings have accounted for all before
    ``decided``. So the games from there to the window's start stay unused, and the window's games after it are new.
    """
    window = fixed_window(item.spec.new)
    # Another run's games are not played for this trainer, so it wastes none.
    if window is None or window.span.born != dataset.born or dataset.games_from:
        return health
    start, end, size = window.span.start.games, window.span.end.games, max(0, window.totals.games)
    share = result.get("window_share")
    if tables.version >= NEW_GAMES_SINCE and isinstance(share, float) and 0 <= share < 1:
        # The trainer got only the newest files: the others have expired, or did not fit on its command line.
        start += size - round(size * share)
        size = round(size * share)
    # The games before the first window of a fork or of an export were played for another run.
    decided = start if health.decided is None else health.decided
    unused, first_new = max(0, start - decided), max(start, decided)
    if wants_more_games(result):
        return _with_use(health, GamesUse(unused), decided=first_new)  # It has trained on nothing.
    used = max(0, end - first_new)
    if used and window.left_out is not None:
        rules = rules_for(tables, item.spec.new)
        used = max(0, used - excluded_games(tables, dataset, first_new, window.span.end.items, rules))
    passes = result.get("passes")
    passes = passes if isinstance(passes, int | float) and 0 <= passes <= PASSES_MAX else 1
    return _with_use(health, GamesUse(unused, used, min(TOTAL_MAX, round(size * passes))), decided=max(decided, end))


def _with_use(health: Health, use: GamesUse, *, decided: int) -> Health:
    """The state stores plain tuples."""
    recent = (*health.recent_use, use[:])[-RECENT_TRAININGS:] if any(use) else health.recent_use
    return replace(health, decided=decided, total_use=GamesUse.of((health.total_use, use))[:], recent_use=recent)
