"""Routes that show how a game's training is going: its models with lineage, ratings and losses, and its games."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from ringraft.api.server.context import ServedNode
from ringraft.api.server.route import Answer, Call, Consistency, Route
from ringraft.archive.usage import SPAN_MAX_S
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem
from ringraft.base.schema import Integer
from ringraft.requests.runs import (
    GenerationQuery,
    ProgressQuery,
)
from ringraft.responses.parts import Items
from ringraft.responses.ratings import ActiveConfig, Progress, RunSummaries
from ringraft.responses.training import NamedModel
from ringraft.run_key import RunKey
from ringraft.state.training import generations
from ringraft.state.training.deletions import deleted_wall_ms
from ringraft.training.history import overview
from ringraft.training.history.lines import MODELS_MAX, Line, read_lines, verdict_of
from ringraft.training.history.play import read_stats
from ringraft.training.history.progress import games_by_minute, last_activity
from ringraft.training.history.results import WAITED_AGENTS_MAX
from ringraft.training.requests import model_names, variants

RUNS_MAX = 48
"""The most runs in one summary. Each costs as much as its own progress."""
AGE_DOC = f"Above {WAITED_AGENTS_MAX:,} rated agents, the ratings may lack the results of the last `ratings_age_s`."


async def configs(call: Call) -> Items[ActiveConfig]:
    await call.node.replica.wait_archived()
    times = await call.node.archive.read(last_activity)
    return {"items": overview.active_configs(call.node.replica.machine.tables, times)}


async def summarize_runs(call: Call) -> RunSummaries:
    await call.node.replica.wait_archived()
    times = await call.node.archive.read(last_activity)
    keys = overview.active_runs(call.node.replica.machine.tables, times)
    keys_by_variant: dict[str, list[str]] = {}
    for key in sorted(keys[:RUNS_MAX]):
        keys_by_variant.setdefault(RunKey.of(key).variant, []).append(key)
    judged = []
    for variant, own in keys_by_variant.items():
        for key, line in zip(own, await lines_of(call.node, variant, own), strict=True):
            judged.append((key, line, await asyncio.to_thread(verdict_of, line)))
    # All rows read the state at one moment, so that their shares add up.
    tables = call.node.replica.machine.tables
    rows = [overview.summarize_run(tables, key, line, verdict) for key, line, verdict in judged]
    return {"items": rows, "others": sorted(keys[RUNS_MAX:])}


async def line_of(call: Call, key: str) -> Line:
    return (await lines_of(call.node, RunKey.of(key).variant, [key]))[0]


async def lines_of(node: ServedNode, variant: str, keys: Sequence[str]) -> list[Line]:
    """The lines of a variant or of its experiments, with the same ratings. Raises Problem, ArchiveBusy."""
    assert node.results is not None, "only voters serve this route"
    await node.replica.wait_archived()
    tables, now_ms = node.replica.machine.tables, node.clock.wall_ms()
    try:
        return await read_lines(node.archive, node.results, tables, variant, keys, now_ms)
    except TimeoutError:
        raise Problem("rate_limited", "the ratings are still being computed; try again shortly") from None


async def newest_generation(call: Call, key: str) -> int:
    """The generation of the newest model of a variant or an experiment; 0 before the first. Raises Problem."""
    tables = call.node.replica.machine.tables
    if key not in tables.configs and key not in tables.lineages:
        return 0
    return generations.newest(tables, key) or max((await line_of(call, key)).generations.values(), default=0)


async def progress(call: Call) -> Progress:
    query, node = call.query_as(ProgressQuery), call.node
    key = variants.find(node.replica.machine.tables, query.config, variants.Use.READ)
    if variants.is_of_unknown_game(node.replica.machine.tables, query.config, key):
        key = query.config
    now_ms = node.clock.wall_ms()
    since_ms = now_ms - 1000 * query.span_s
    since_ms = max(since_ms, deleted_wall_ms(node.replica.machine.tables, key) + 1)
    line = await line_of(call, key)
    played = await node.archive.read(lambda connection: games_by_minute(connection, key, since_ms))
    verdict = await asyncio.to_thread(verdict_of, line)
    tables = node.replica.machine.tables
    numbers = [row["generation"] for row in line.rows]
    stats = await read_stats(tables, key, [0, *numbers] if len(numbers) < MODELS_MAX else numbers)
    return overview.progress_view(tables, key, line, verdict, played, stats, now_ms)


async def generation(call: Call) -> NamedModel:
    tables, query = call.node.replica.machine.tables, call.query_as(GenerationQuery)
    variant = query.config and variants.variant_of(tables, query.config, variants.Use.READ)
    try:
        key, number, model = model_names.generation(tables, query.name, variant)
    except model_names.UnknownModel as error:
        raise Problem("not_found", str(error)) from None
    return {"config": key, "generation": number, "model": model}


def routes() -> list[Route]:
    return [
        Route("GET", "/training/configs", configs, (Role.READER,), "List variants with games, models or ratings",
              "training", problems=("rate_limited",), consistency=Consistency.STALE,
              answers=[Answer(200, "Runs with models first, then the most recently active.",
                              Items[ActiveConfig])]),
        Route("GET", "/training/runs", summarize_runs, (Role.READER,), "Summarize the runs of all variants",
              "training", problems=("rate_limited",), consistency=Consistency.STALE,
              doc="`elo` is the rating of the best model, and `verdict` is that of `/training/progress`. `share` is "
                  "the run's part of the self-play, trainings and matches that are running now, or null if none "
                  "is. `item_hours` is the time of all its items so far, and `dollars` their cost. " + AGE_DOC,
              answers=[Answer(200, f"Up to {RUNS_MAX} runs, sorted by name. Unfinished loops and recent activity "
                                   "decide which, and `others` names the rest.", RunSummaries)]),
        Route("GET", "/training/generation", generation, (Role.READER,), "Get the model of a generation", "training",
              problems=("not_found",), consistency=Consistency.LINEARIZABLE,
              query=GenerationQuery.schema(),
              answers=[Answer(200, "Its run, and the SHA-256 of its model.", NamedModel)],
              doc="Such a name also stands for the hash in requests that start, add or promote something."),
        Route("GET", "/training/progress", progress, (Role.READER,), "Get a variant's models, ratings and games",
              "training", problems=("not_found", "rate_limited"), consistency=Consistency.STALE,
              doc=f"`models` are the newest {MODELS_MAX}, oldest first. Their origins are as in "
                  "`/models/{config}/generations`, and `losses` are the numbers in a training's result whose names "
                  "contain `loss`. `elo` is the rating "
                  "at `simulations`, and `error` is half of its 95 % interval. A rating `is_provisional` if it "
                  "rests on games that decided a promotion. `verdict` says whether the models that are not abandoned "
                  "are getting stronger: `gain` is the Elo of `generation` over `first_generation`, from their games. "
                  "`recent_gain` is that of the newest third of the models over those up to `since_generation`. "
                  "`lead` is the gain in the game's unit, Elo or points. `milestones` has the scores against earlier "
                  "models and fixed agents. `games` counts self-play, "
                  "and `stats` has the means of its results' `stats` for each generation that played. "
                  + AGE_DOC,
              query=ProgressQuery.schema(span_s=Integer(3600, SPAN_MAX_S)),
              answers=[Answer(200, "The progress; empty for an unknown variant.", Progress)]),
    ]  # fmt: skip
