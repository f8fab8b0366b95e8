"""How old a training's games are, and what a loop with ``max_lag`` does to keep them fresh.

A game's *lag* counts the trainings that lead from the model that played it to the model that a training updates. It
follows that model's ancestors (``generations.line_of``), so rejected and abandoned models in between do not count. A
game of any other model has no lag, and is never within a bound.

The window enforces the bound: it leaves out the games that are too old (``datasets.window_for``), and the
``Cycle`` counts only the others (``usable_games``). The rest avoids playing such games: ``choose_player`` picks a model
whose games will last, and the ``Cycle`` holds a training back until the games that would not outlast it have ended.

An endless loop asks this module at each claim (``campaigns.py``, ``campaign_items.py``). For a loop with an end,
``controller/inputs.py`` asks, and ``planners/rounds/`` acts on the answers. ``decide/generation.py`` records each
training's lag, ``history/generations.py`` shows it, and ``history/stalls.py`` finds a loop whose games are all too old.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from itertools import islice
from typing import Any, TypeVar

from ringraft.payloads.games import ModelConfig
from ringraft.state.model import WindowSize
from ringraft.state.payloads import sha256_of, unpacked_map
from ringraft.state.queue.records import Item
from ringraft.state.training import generations, loops
from ringraft.state.training.boards import game_of_variant
from ringraft.state.training.continuous import is_report
from ringraft.state.training.datasets import (
    USABLE_SINCE,
    Window,
    count_usable,
    fixed_window,
    fresh_part,
    fresh_window,
    games_of,
    key_of,
    newest_players,
    rules_for,
    window_of,
)
from ringraft.state.training.exclusions import Filter, FreshFilter, filter_of
from ringraft.state.training.records import Lag, LoopRecord, TrainingTables
from ringraft.state.training.totals import TOTAL_MAX

LAG_SINCE = 10

Model = TypeVar("Model", str, bytes)


def measure(tables: TrainingTables, training: Item, model: bytes) -> Lag | None:
    """Return the lag of a training that was given ``model``, before its completion is recorded. None without games."""
    new = training.spec.new
    key, window = key_of(new), fixed_window(new)
    dataset = games_of(tables, key)
    if tables.version < LAG_SINCE or window is None or window.span.born != dataset.born or window.totals.games <= 0:
        return None
    # Games that were excluded while it ran were trained on all the same.
    rules = Filter(()) if window.left_out is None else rules_for(tables, new)
    games_by_model: Counter[bytes | None] = Counter()
    for player, games in newest_players(tables, dataset, rules, window.span.start.items, window.span.end.items):
        games_by_model[player] += games
    games_by_model.pop(None, None)
    games_by_lag: dict[int, int] = {}
    for lag, ancestor in enumerate(generations.line_of(tables, key, model, has_state=new.has_state)):
        if games := games_by_model.pop(ancestor, 0):
            games_by_lag[lag] = games
        if not games_by_model:
            break
    dated = min(window.totals.games, sum(games_by_lag.values()))
    return Lag(
        games=dated,
        total=min(TOTAL_MAX, sum(lag * games for lag, games in games_by_lag.items())),
        most=max(games_by_lag, default=0),
        fresh_games=min(dated, games_by_lag.get(0, 0)),
        unknown_games=window.totals.games - dated,
    )


def usable_games(
    tables: TrainingTables, key: str, model: bytes, max_lag: int | None, *, after_games: int, wanted: int
) -> int:
    """Count the games after a run's first ``after_games`` that a training from ``model`` can get, up to ``wanted``.

    Both kinds of loop, and training campaigns, ask this whether enough games are there.
    """
    if max_lag is not None and tables.version < USABLE_SINCE:
        return _games_since_old_one(tables, key, _fresh_models(tables, key, model, max_lag), wanted)
    return count_usable(tables, games_of(tables, key), _rules(tables, key, model, max_lag), after_games, wanted)


def _rules(tables: TrainingTables, key: str, model: bytes, max_lag: int | None) -> Filter:
    exclusions = filter_of(tables, games_of(tables, key))
    if max_lag is None:
        return exclusions
    return FreshFilter(exclusions, _fresh_models(tables, key, model, max_lag))


def _games_since_old_one(tables: TrainingTables, key: str, models: set[bytes], wanted: int) -> int:
    """In version 10, a window begins after the newest game that none of these models played."""
    dataset = games_of(tables, key)
    count = 0
    for player, games in newest_players(tables, dataset, filter_of(tables, dataset), 0, dataset.totals.items):
        if count >= wanted or player not in models:
            break
        count += games
    return min(count, wanted)


def window_within(tables: TrainingTables, key: str, size: WindowSize, max_lag: int) -> Window:
    """Return the window that a loop's training from the run's best model would get now."""
    dataset = games_of(tables, key)
    best = tables.best_model(key)
    if tables.version < USABLE_SINCE:
        return fresh_part(tables, dataset, window_of(tables, dataset, size), _fresh_models(tables, key, best, max_lag))
    return fresh_window(tables, dataset, _rules(tables, key, best, max_lag), size)


def is_fresh(tables: TrainingTables, key: str, player: bytes, max_lag: int) -> bool:
    """Return whether a training from the run's best model would get the games of this player."""
    return player in _fresh_models(tables, key, tables.best_model(key), max_lag)


def _fresh_models(tables: TrainingTables, key: str, model: bytes, max_lag: int) -> set[bytes]:
    return generations.fresh_models(tables, key, model, max_lag, has_state=_has_state(tables, key))


def _has_state(tables: TrainingTables, key: str) -> bool:
    game = game_of_variant(tables, key)
    return game is not None and game.has_state


def trainer_line(tables: TrainingTables, key: str, max_lag: int) -> list[bytes]:
    """Return the model of the trainer's state, and its newest ancestors. Empty if trainings go on from the best."""
    if not _has_state(tables, key) or generations.of_state(tables, key) is None:
        return []
    return list(islice(generations.line_of(tables, key, b"", has_state=True), max_lag + 1))


def choose_player(best: Model, line: Sequence[Model], max_lag: int, gates: int = 0) -> Model:
    """Return the model that plays: the best one, unless its games would be too old after one more training.

    That happens when a trainer goes on from its state while the gate rejects its models. Then the newest model of
    ``line``, the ``trainer_line``, plays that is not among the ``gates`` newest, which are being judged.
    """
    if not line or best in line[:max_lag]:
        return best
    return line[min(gates, len(line) - 1)]


def with_player(tables: TrainingTables, loop: LoopRecord, config: dict[str, Any]) -> dict[str, Any]:
    """Return the config of an endless loop's self-play item, with the model that ``choose_player`` picks."""
    if loop.order is None or loop.order.max_lag is None:
        return config
    max_lag, best = loop.order.max_lag, sha256_of(ModelConfig.of(config).model) or b""
    player = choose_player(best, trainer_line(tables, loop.key, max_lag), max_lag, loop.gates)
    return config | ModelConfig.fields(model=player.hex() or None)


def model_to_train(tables: TrainingTables, loop: LoopRecord) -> bytes:
    """Return the ``model`` of an endless loop's next training; empty for none."""
    assert loop.order is not None
    opening = unpacked_map(loop.order.opening).get("training", {}) if loop.has_opening else {}
    if "model" in opening:
        return sha256_of(opening["model"]) or b""
    return tables.best_model(loop.key)


def is_aging(tables: TrainingTables, loop: LoopRecord, selfplay: Item) -> bool:
    """Return whether an endless loop's next training is the last that may get this item's games."""
    if loop.order is None or loop.order.max_lag is None:
        return False
    player = sha256_of(ModelConfig.of(unpacked_map(selfplay.spec.new.config)).model) or b""
    return player not in _fresh_models(tables, loop.key, model_to_train(tables, loop), loop.order.max_lag - 1)


def has_aging_games(tables: TrainingTables, loop: LoopRecord) -> bool:
    """Return whether an endless loop has unfinished self-play that ``is_aging``. Its oldest item tells."""
    assert loop.order is not None
    work_ids = tables.indexes.campaign_items.get(loops.campaign_id(loop.order.play), ())
    # The report of a machine that has vanished waits for a free slot, and would not have its own model's games.
    items = (item for work_id in work_ids if (item := tables.items[work_id]).is_leased or not is_report(tables, item))
    oldest = min(items, key=lambda item: item.spec.seq, default=None)
    return oldest is not None and is_aging(tables, loop, oldest)
