"""Extracts games and models from the results of self-play and training items.

Results and artifacts come from users' programs, so values of an unexpected form are ignored.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, TypeVar

from ringraft.payloads.games import GameConfig, SelfplayResult, TrainingResult
from ringraft.payloads.plans import PlanConfig
from ringraft.state.payloads import sha256_of

PLAN_PRIORITY = 90
"""A plan step is short and other items wait for it, so it has a high priority."""
PLAN_ATTEMPTS = 10
RATING_GAMES_SINCE = 7
"""The version that introduced rating games against earlier best models."""
RATING_PART = "rating"
"""The part of an id that marks such games, as in ``loop-3f9c.g4.rating.2.0``."""
MATCH_PREFIX = "match-"
"""The start of the id of a match between two experiments, and so of the ids of its items."""
DIVERGED = "the training diverged: "
"""The start of the error of a training attempt that ended with a loss that is not finite."""
SUSPECT = "it may have failed on {name}, the file {sha256} of its window"
"""A worker adds this to the error of a training that named one of its files of games, or whose file is damaged."""
VIEWER_FILE = "games.viewer.jsonl"
"""The artifact with games for the dashboard's viewer. It is never training data."""

PLAYED_BY = "played_by"
"""In the result of continuous self-play, the games of each model. An artifact names its entry there, by default 0."""
UNPLAYED_GAMES = "unplayed_games"
"""In the result of self-play that was stopped early, the games that it lacks. Only a worker sets it."""

Model = TypeVar("Model", bound=str | bytes)


def stored_artifacts(artifacts: Any) -> list[tuple[Mapping[str, Any], bytes]]:
    listed = [each for each in artifacts if isinstance(each, Mapping)] if isinstance(artifacts, list) else []
    return [(each, digest) for each in listed if (digest := sha256_of(each.get("sha256"))) is not None]


def is_viewer_file(name: str) -> bool:
    return name.rpartition("/")[2] == VIEWER_FILE


def game_files(result: Any, artifacts: Any) -> list[bytes]:
    """The game files of a self-play item: the result's ``sha256``, or else all of its artifacts."""
    named = sha256_of(result.get("sha256")) if isinstance(result, Mapping) else None
    return [named] if named is not None else list(dict.fromkeys(digest for _, digest in stored_artifacts(artifacts)))


def data_files(result: Any, artifacts: Any) -> list[tuple[bytes, int]]:
    """(SHA-256, bytes) of the files that a self-play item adds to its dataset.

    They are its ``game_files``, without artifacts that are marked ``"data": false``. An unknown size is 0.
    """
    data = [each for each, _ in stored_artifacts(artifacts) if each.get("data") is not False]
    sizes = {
        digest: size for each, digest in stored_artifacts(data) if type(size := each.get("bytes")) is int and size > 0
    }
    return [(digest, sizes.get(digest, 0)) for digest in game_files(result, data)]


def games_played(result: Any, config: Any) -> int:
    """The number of games in a self-play item: the result's ``games``, or else the config's ``num_games``."""
    games = played if type(played := SelfplayResult.of(result).games) is int else GameConfig.of(config).num_games
    return max(0, games) if type(games) is int else 0


def wants_more_games(result: Any) -> bool:
    """Whether a training answered ``{"model": null}``: it had too little new data, which is no failure."""
    return isinstance(result, Mapping) and result.get("model", "") is None


def is_directory_model(result: Any) -> bool:
    """Whether the model of a training's result is a packed directory."""
    return type(TrainingResult.of(result).model_files) is int


def trained_model(result: Any, artifacts: Any) -> bytes | None:
    """The model of a training: the result's ``model``, by hash or by name, or else its only artifact."""
    given, stored = TrainingResult.of(result).model, stored_artifacts(artifacts)
    if given is None:
        return stored[0][1] if len(stored) == 1 else None
    by_name = (digest for each, digest in stored if given in (each.get("name"), each.get("path")))
    return sha256_of(given) or next(by_name, None)


def evaluation_config(config: Any, model: bytes, *, is_of_campaign: bool) -> dict[str, Any] | None:
    """The config of the item that evaluates and promotes a trained model; None if the training requests none.

    A campaign's trainings are evaluated unless their ``judge`` is null. Other trainings need an explicit ``judge``.
    """
    judge = config.get("judge", {} if is_of_campaign else None) if isinstance(config, Mapping) else None
    if not isinstance(judge, Mapping) or not all(isinstance(name, str) for name in judge):
        return None
    game = {name: config[name] for name in ("board_type", "num_players", "params") if name in config}
    return {**game, **judge, **PlanConfig.fields(planner="gauntlet", candidate=model.hex(), opponents=[], promote=True)}


def with_replaced(earlier: Sequence[tuple[int, Model]], replaced: Model) -> tuple[tuple[int, Model], ...]:
    """Add a replaced best model to the numbered list of earlier ones, and thin the list out.

    A model stays for twice as many promotions as the largest power of two that divides its number, and the first stays
    for ever. That leaves models about 1, 2, 4, 8 … promotions back: at most 11 after 1,000 promotions.
    """
    number = earlier[-1][0] + 1 if earlier else 0
    kept = [(each, model) for each, model in earlier if each == 0 or number - each < 2 * (each & -each)]
    return (*kept, (number, replaced))
