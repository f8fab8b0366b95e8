"""Routes that show how a game's training is going: its models with lineage, ratings and losses, and its games."""

from __future__ import annotations

import asyncio
import contextlib
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from ringraft.api.server.context import ServedNode
from ringraft.api.server.responses import (
    AT,
    COUNT,
    COUNT_OR_NULL,
    FLAG,
    NUMBER,
    NUMBER_OR_NULL,
    TEXT,
    TEXT_OR_NULL,
    TIME,
    TIME_OR_NULL,
    WORK_ID,
    array,
    shape,
)
from ringraft.api.server.route import Answer, Call, Consistency, Reply, Route
from ringraft.api.training import variants
from ringraft.api.training.verdict import VERDICT, view
from ringraft.archive.progress import SPAN_MAX_S, games_by_minute, last_activity, models_of_experiments, trained_models
from ringraft.archive.results import WAITED_AGENTS_MAX
from ringraft.archive.store import ArchiveBusy
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem
from ringraft.base.schema import NAME, Field, Integer
from ringraft.state.datasets import SEPARATOR
from ringraft.state.records import ConfigRecord
from ringraft.state.view import rfc3339
from ringraft.training.ratings.elo import Rating, Ratings
from ringraft.training.ratings.results import model_of
from ringraft.training.ratings.verdict import verdict

MODELS_MAX = 1000
BASELINES_MAX = 16
SPAN_S = 86_400
BARS_MAX = 48
BAR_MINUTES = (1, 2, 5, 10, 15, 30, 60, 120, 240)
RATINGS_WAIT_S = 15.0
"""The time that a request waits for the ratings. Their computation continues after the request gives up."""
AGE_DOC = f"Above {WAITED_AGENTS_MAX:,} rated agents, the ratings may lack the results of the last `ratings_age_s`."
UNTRAINED: dict[str, Any] = {"work_id": None, "parent": None, "name": None, "bytes": None, "losses": {}}
"""The details of a model that was rated or promoted here, but trained elsewhere."""


async def configs(call: Call) -> Reply:
    await call.node.replica.wait_archived()
    try:
        times = await call.node.archive.read(last_activity)
    except ArchiveBusy as error:
        raise Problem("rate_limited", str(error)) from None
    trained = set(times)
    tables = call.node.replica.machine.tables
    for key, record in tables.configs.items():
        times[key] = max(times.get(key, 0), record.games_wall_ms or 0, record.promoted_wall_ms or 0)
    for key, dataset in tables.datasets.items():
        if SEPARATOR in key:
            times[key] = max(times.get(key, 0), dataset.next_wall_ms)
    # A variant whose games were all played by experiments has nothing of its own to show, so it comes last.
    hollow = {key.partition(SEPARATOR)[0] for key in times if SEPARATOR in key} - {*tables.datasets, *tables.lineages}
    names = sorted(
        (name for name in times if name), key=lambda name: (name in hollow, name not in trained, -times[name], name)
    )
    return Reply({"items": [{"config": name, "active_at": rfc3339(times[name] or None)} for name in names]})


@dataclass(frozen=True, slots=True)
class Line:
    """The models of a variant or an experiment."""

    generations: dict[str, int]
    """The number of each model, oldest first."""
    rows: list[dict[str, Any]]
    """The details of the newest models."""
    best: str | None
    ratings: Ratings
    """Those of the whole variant, so that its experiments are on one scale."""
    simulations: int | None
    rated: Mapping[str, Rating]
    ratings_age_s: int = 0


async def line_of(call: Call, key: str) -> Line:
    return (await lines_of(call.node, key.partition(SEPARATOR)[0], [key]))[0]


async def lines_of(node: ServedNode, variant: str, keys: Sequence[str]) -> list[Line]:
    """The lines of a variant or of its experiments, with the same ratings. Raises Problem."""
    assert node.results is not None, "only voters serve this route"
    await node.replica.wait_archived()
    try:
        trained = [await node.archive.read(partial(trained_models, config=key, limit=MODELS_MAX)) for key in keys]
        foreign = await node.archive.read(partial(models_of_experiments, variant=variant)) if variant in keys else set()
        async with asyncio.timeout(RATINGS_WAIT_S):
            ratings, age_s = await node.results.recent_ratings(variant)
    except ArchiveBusy as error:
        raise Problem("rate_limited", str(error)) from None
    except TimeoutError:
        raise Problem("rate_limited", "the ratings are still being computed; try again shortly") from None
    configs, now_ms = dict(node.replica.machine.tables.configs), node.clock.wall_ms()

    def build() -> list[Line]:
        named = (one for name, one in configs.items() if name.startswith(variant + SEPARATOR))
        others, rated = foreign.union(*map(_bests, named)), _by_simulations(ratings.rows)
        return [
            replace(_line(key, configs.get(key), models, others, ratings, rated, now_ms), ratings_age_s=round(age_s))
            for key, models in zip(keys, trained, strict=True)
        ]

    return await asyncio.to_thread(build)


def _line(
    key: str,
    record: ConfigRecord | None,
    models: tuple[list[dict[str, Any]], list[str]],
    foreign: set[str],
    ratings: Ratings,
    by_simulations: Mapping[int | None, dict[str, Rating]],
    now_ms: int,
) -> Line:
    """``foreign`` are the models of all experiments."""
    (trained, older), experiment = models, key.partition(SEPARATOR)[2]
    best = record.model.hex() if record and record.model else None
    simulations, rated = _comparable(by_simulations, best, {row["model"] for row in trained})
    # Models that were trained elsewhere count too: an experiment's if they were its best, the variant's if rated.
    own = _bests(record) if record else set()
    hashes = {one.model: model for model, one in rated.items() if model in own or not (experiment or model in foreign)}
    known = {hashes[agent]: at_ms for agent, at_ms in ratings.first_seen.items() if agent in hashes}
    if record is not None and best is not None:
        promoted_ms = record.promoted_wall_ms or now_ms
        known[best] = min(known.get(best, promoted_ms), promoted_ms) if experiment else known.get(best, promoted_ms)
    for model in older:
        known.pop(model, None)
    rows = _numbered(_oldest_first(trained, known), len(older), best)
    generations = {model: number for number, model in enumerate(older, 1)}
    generations |= {row["model"]: row["generation"] for row in rows}
    return Line(generations, rows[-MODELS_MAX:], best, ratings, simulations, rated)


def _bests(record: ConfigRecord) -> set[str]:
    return {model.hex() for model in (record.model, *(model for _, model in record.earlier)) if model}


def _numbered(rows: list[dict[str, Any]], before: int, best: str | None) -> list[dict[str, Any]]:
    """Give each model its generation: the one that its loop gave it, or else the next number.

    Once a loop has numbered a model, a guest that was only rated here is left out. It would shift the later numbers.
    """
    numbered, is_of_loop = [], False
    for row in rows:
        is_of_loop |= "generation" in row
        if row["work_id"] is not None or row["model"] == best or not is_of_loop:
            before = max(before + 1, row.get("generation", 0))
            numbered.append(row | {"generation": before})
    return numbered


async def newest_generation(call: Call, key: str) -> int:
    """The generation of the newest model of a variant or an experiment; 0 before the first. Raises Problem."""
    tables = call.node.replica.machine.tables
    if key not in tables.configs and key not in tables.lineages:
        return 0
    return max((await line_of(call, key)).generations.values(), default=0)


async def progress(call: Call) -> Reply:
    key, node = call.query["config"], call.node
    with contextlib.suppress(Problem):
        key = variants.model_key(node.replica.machine.tables, key)
    now_ms = node.clock.wall_ms()
    since_ms = now_ms - 1000 * call.query.get("span_s", SPAN_S)
    line = await line_of(call, key)
    try:
        played = await node.archive.read(lambda connection: games_by_minute(connection, key, since_ms))
    except ArchiveBusy as error:
        raise Problem("rate_limited", str(error)) from None
    record = node.replica.machine.tables.configs.get(key)
    baselines = [rating for rating in line.ratings.rows if model_of(rating.model)[0] is None][:BASELINES_MAX]
    return Reply(
        {
            "config": key,
            "best": line.best,
            "promoted_at": rfc3339(record.promoted_wall_ms if record and line.best else None),
            "simulations": line.simulations,
            "ratings_age_s": line.ratings_age_s,
            "verdict": await asyncio.to_thread(verdict_of, line),
            "models": [_model(row, line.rated.get(row["model"])) for row in line.rows],
            "baselines": [{"agent": rating.model, "elo": rating.elo, "error": rating.error} for rating in baselines],
            "games": _games(played, now_ms),
        }
    )


def _by_simulations(ratings: Sequence[Rating]) -> dict[int | None, dict[str, Rating]]:
    by_simulations: dict[int | None, dict[str, Rating]] = {}
    for rating in ratings:
        model, simulations = model_of(rating.model)
        if model is not None:
            by_simulations.setdefault(simulations, {})[model] = rating
    return by_simulations


def _comparable(
    by_simulations: Mapping[int | None, dict[str, Rating]], best: str | None, own: set[str]
) -> tuple[int | None, dict[str, Rating]]:
    """Choose one simulation count, and return it with each model's rating at that count.

    Ratings at different counts of search simulations are not comparable. The count at which ``best`` is rated is
    preferred, then the one with the most of the line's ``own`` models, then the one with the most models.
    """
    return max(
        by_simulations.items(),
        key=lambda pair: (best in pair[1], len(own & pair[1].keys()), len(pair[1])),
        default=(None, {}),
    )


def _oldest_first(trained: list[dict[str, Any]], known: Mapping[str, int]) -> list[dict[str, Any]]:
    """List the trained models and the other ``known`` ones, whose order decides between equal times."""
    by_model: dict[str, dict[str, Any]] = {
        model: {"model": model, "at_wall_ms": at_ms, **UNTRAINED} for model, at_ms in known.items()
    }
    by_model |= {row["model"]: row for row in trained}
    return sorted(by_model.values(), key=lambda row: row["at_wall_ms"])


def _model(row: Mapping[str, Any], rating: Rating | None) -> dict[str, Any]:
    return {
        **{name: value for name, value in row.items() if name != "at_wall_ms"},
        "created_at": rfc3339(row["at_wall_ms"]),
        "elo": rating and rating.elo,
        "error": rating and rating.error,
        "games": rating.games if rating else 0,
        "is_provisional": rating is not None and rating.is_provisional,
    }


def verdict_of(line: Line) -> dict[str, Any]:
    agents = {model: line.rated[model].model if model in line.rated else model for model in line.generations}
    generations = {agents[model]: generation for model, generation in line.generations.items()}
    best = agents.get(line.best or "")
    return view(verdict(line.ratings, list(generations), best), generations, best)


def _games(by_minute: Mapping[int, int], now_ms: int) -> dict[str, Any]:
    """Count the games in equal time intervals, from the first game until now."""
    now = max(now_ms // 60_000, *by_minute, 0)
    first = min(by_minute, default=now)
    step = next((minutes for minutes in BAR_MINUTES if now - first < BARS_MAX * minutes), BAR_MINUTES[-1])
    bars: Counter[int] = Counter()
    for minute, games in by_minute.items():
        bars[minute // step] += games
    shown = range(first // step, now // step + 1)[-BARS_MAX - 1 :] if by_minute else range(0)
    last_hour = sum(games for minute, games in by_minute.items() if minute > now - 60)
    return {
        "total": sum(by_minute.values()),
        "per_hour": round(last_hour * 60 / min(60, now - first + 1)),
        "every_s": 60 * step,
        "series": [{"at_s": 60 * step * bar, "games": bars[bar]} for bar in shown],
    }


MODEL = shape(
    {
        "generation": COUNT, "model": TEXT, "parent": TEXT_OR_NULL, "work_id": TEXT_OR_NULL, "created_at": TIME,
        "name": TEXT_OR_NULL, "bytes": COUNT_OR_NULL, "losses": {"type": "object", "additionalProperties": NUMBER},
        "elo": NUMBER_OR_NULL, "error": NUMBER_OR_NULL, "games": COUNT, "is_provisional": FLAG,
    }
)  # fmt: skip
GAMES = shape(
    {"total": COUNT, "per_hour": COUNT, "every_s": COUNT, "series": array(shape({"at_s": COUNT, "games": COUNT}))}
)
PROGRESS = shape(
    {
        "config": TEXT, "best": TEXT_OR_NULL, "promoted_at": TIME_OR_NULL, "simulations": COUNT_OR_NULL,
        "models": array(MODEL), "baselines": array(shape({"agent": TEXT, "elo": NUMBER, "error": NUMBER})),
        "games": GAMES, "verdict": VERDICT, "ratings_age_s": COUNT,
    }
)  # fmt: skip


def routes() -> list[Route]:
    model = {
        "generation": 1, "model": "0f" * 32, "parent": None, "work_id": WORK_ID, "created_at": AT, "name": "model.pt",
        "bytes": 181_000, "losses": {"policy_loss": 1.72}, "elo": 1204.5, "error": 61.2, "games": 80,
        "is_provisional": False,
    }  # fmt: skip
    example = {
        "config": "hex8_2p", "best": "0f" * 32, "promoted_at": AT, "simulations": 50, "models": [model],
        "baselines": [{"agent": "random", "elo": 400, "error": 0}],
        "games": {"total": 20, "per_hour": 1200, "every_s": 60, "series": [{"at_s": 1767225600, "games": 20}]},
        "ratings_age_s": 0,
        "verdict": {
            "state": "too_early", "answer": "Too early", "generation": 1, "gain": None, "first_generation": None,
            "detail": "Generation 1 is the best. No newer model is rated yet.",
            "recent_gain": None, "since_generation": None,
        },
    }  # fmt: skip
    return [
        Route("GET", "/training/configs", configs, (Role.READER,), "List variants with games, models or ratings",
              "training", problems=("rate_limited",), consistency=Consistency.STALE,
              answers=[Answer(200, "Variants and experiments with models first, then the most recently active.",
                              shape({"items": array(shape({"config": TEXT, "active_at": TIME_OR_NULL}))}),
                              {"items": [{"config": "hex8_2p", "active_at": AT}]})]),
        Route("GET", "/training/progress", progress, (Role.READER,), "Get a variant's models, ratings and games",
              "training", problems=("rate_limited",), consistency=Consistency.STALE,
              doc=f"`models` are the newest {MODELS_MAX}, oldest first. `parent` is the model that a training started "
                  "from, and `losses` are the numbers in its result whose names contain `loss`. `elo` is the rating "
                  "at `simulations`, and `error` is half of its 95 % interval. A rating `is_provisional` if it "
                  "rests on games that decided a promotion. `verdict` says whether the models are getting stronger: "
                  "`gain` is the Elo of `generation` over `first_generation`, and `recent_gain` over "
                  "`since_generation`, with 95 % intervals from rating games alone. `games` counts self-play. "
                  + AGE_DOC,
              query={"config": Field(NAME, variants.WHAT, required=True),
                     "span_s": Field(Integer(3600, SPAN_MAX_S),
                                     f"Seconds of history in which games are counted. Default: {SPAN_S}.")},
              answers=[Answer(200, "The progress; empty for an unknown variant.", PROGRESS, example)]),
    ]  # fmt: skip
