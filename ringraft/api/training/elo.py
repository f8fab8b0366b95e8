"""Routes of ratings: the leaderboard, the result log, external results, and the sync between voters."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import json
import re
import sqlite3
from collections.abc import Callable, Container
from typing import Final

from aiohttp import web

from ringraft.api.server.forward import Forwarded
from ringraft.api.server.leader import commit, ensure_key
from ringraft.api.server.route import Answer, Call, Consistency, Route
from ringraft.api.server.verbs import Verb
from ringraft.api.training.progress import line_of
from ringraft.api.work.routes import archived
from ringraft.archive.store import ArchiveBusy, BadCursor
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem, problem_from_faults
from ringraft.base.request_error import RequestError
from ringraft.base.schema import Fault, Integer
from ringraft.duties.copying.results import PAGE_RESULTS, ResultSync
from ringraft.games.arguments import SIMULATIONS
from ringraft.games.description import Description
from ringraft.payloads.games import GameConfig, RecordedConfig
from ringraft.requests.ratings import BucketQuery, ImportedResult, MatchWorkersQuery, NewResult, RatingsQuery
from ringraft.responses.parts import Items, Json, Page
from ringraft.responses.ratings import Buckets, EloSync, Leaderboard, MatchWorkers, RatedResult, Rating, ResultRecorded
from ringraft.run_key import RunKey
from ringraft.state.commands import Add, Record
from ringraft.state.training import generations
from ringraft.state.training.decide.agent_name import names_of
from ringraft.state.training.deletions import game_deleted_wall_ms
from ringraft.state.training.match_counts import players_in
from ringraft.state.training.outliers import set_aside
from ringraft.state.training.result_exclusions import ResultFilter, excluded_results
from ringraft.training.history.deleted import deletion_times
from ringraft.training.history.leaderboard import rating_view, result_view, with_ranks, workers_view
from ringraft.training.history.progress import origins
from ringraft.training.history.result_table import digest_of
from ringraft.training.history.results import Results
from ringraft.training.ratings import imports
from ringraft.training.ratings.answers import uneven_text
from ringraft.training.ratings.results import BUCKETS, RECORDED, GameResult, identity, model_of
from ringraft.training.requests import agent_names, game_catalog, model_names, variants

CONFIGS_AT_ONCE: Final = 16
"""The number of variants that one leaderboard request rates. The next page continues after them."""
CURSOR: Final = re.compile(r"([A-Za-z0-9][A-Za-z0-9._-]*_[2-8]p)~([0-9]{1,9})\Z")
"""A cursor: the variant to continue with, and the number of its agents already returned."""
COMPUTE_S_MAX: Final = 30.0
"""The time that a request waits for a leaderboard. The computation continues afterwards, and its result is cached."""
FORMS: Final = tuple(
    {"required": ["candidate", "opponent", name], "properties": {name: {"minimum": 1}}}
    for name in ("wins", "draws", "losses")
)
"""The documented forms of an ``/elo/result`` body: two agents and at least one game.

``seats`` and ``points`` constrain each other and are documented separately.
"""
ELO_SYNC = web.AppKey("elo_sync", ResultSync)


def results_of(call: Call) -> Results:
    """This node's log of game results. Only voters have one; other nodes forward these routes."""
    results = call.node.results
    if results is None:
        raise Problem("starting", "this node's log of game results is not open yet; retry later")
    return results


def _selected(call: Call, query: RatingsQuery) -> tuple[str | None, str]:
    """The variant and the experiment that the query names. Raises Problem."""
    if query.config is None:
        return None, ""
    tables = call.node.replica.machine.tables
    try:
        key = variants.resolved(tables, query.config, variants.Use.READ)
    except RequestError as error:
        raise problem_from_faults([Fault("?config", error.detail)]) from None
    variant, experiment = RunKey.split(key)
    if experiment and not variants.is_used(tables, key):
        raise problem_from_faults([Fault("?config", f"there is no run {key}{variants.missing_run_hint(tables, key)}")])
    return variant, experiment


async def _with_origins(call: Call, variant: str, experiment: str, rows: list[Rating]) -> list[Rating]:
    """Add each model's name, experiment and generation: the selected experiment, or else where it was trained."""
    if experiment:
        keys = {row["model"]: RunKey.join(variant, experiment) for row in rows if row["model"]}
    else:
        tables = call.node.replica.machine.tables
        deleted = deletion_times(tables, variant)
        trained = await call.node.archive.read(lambda connection: origins(connection, variant, deleted))
        keys = {model: trained[model] for row in rows if (model := row["model"]) and model in trained}
        # The first model of a fork outlives the run that trained it.
        runs = generations.runs_of(tables, variant) if deleted else []
        for model in {row["model"] for row in rows if row["model"]} - keys.keys():
            if (owner := generations.first_owner(tables, runs, bytes.fromhex(model))) is not None:
                keys[model] = owner
    numbers = {key: (await line_of(call, key)).generations for key in dict.fromkeys(keys.values())}
    names = agent_names.of_agents(call.node.replica.machine.tables, variant, (row["agent"] for row in rows))
    for row in rows:
        row["name"] = names.get(row["agent"])
        key = keys.get(row["model"] or "", "")
        row["experiment"] = RunKey.of(key).name or None
        row["generation"] = numbers.get(key, {}).get(row["model"] or "")
    return rows


async def leaderboard(call: Call) -> Leaderboard:
    """Return the ratings, strongest first within each variant."""
    query = call.query_as(RatingsQuery)
    results, (config, experiment), limit = results_of(call), _selected(call, query), query.limit
    at, shown = _parse_cursor(query.cursor)
    await call.node.replica.wait_archived()
    rows: list[Rating] = []
    next_cursor: str | None = None
    warnings: list[str] = []
    try:
        async with asyncio.timeout(COMPUTE_S_MAX):
            digest = digest_of(await results.buckets())
            configs = [each for each in ([config] if config is not None else await results.configs()) if each >= at]
            for count, each in enumerate(configs):
                if count == CONFIGS_AT_ONCE or len(rows) == limit:
                    next_cursor = f"{each}~0"
                    break
                first = shown if each == at else 0
                last = first + limit - len(rows)
                ratings = await results.ratings(each)
                if ratings.uneven_score is not None:
                    warnings.append(f"{each} has uneven matches. {uneven_text(ratings.uneven_score)}")
                hidden = await results.hidden_models(call.node.replica.machine.tables, each)
                ranking = with_ranks([row for row in ratings.rows if model_of(row.model)[0] not in hidden])
                if experiment:
                    own = {None, *(await line_of(call, RunKey.join(each, experiment))).generations}
                    ranking = [(rank, one) for rank, one in ranking if model_of(one.model)[0] in own]
                ranked = [rating_view(rank, one, ratings.first_seen) for rank, one in ranking[first:last]]
                rows += await _with_origins(call, each, experiment, ranked)
                if len(ranking) > last:
                    next_cursor = f"{each}~{last}"
                    break
    except TimeoutError:
        raise Problem("rate_limited", "the ratings are being computed; retry later") from None
    page: Leaderboard = {"items": rows, "next_cursor": next_cursor, "digest": digest}
    return {**page, "warnings": warnings} if warnings else page


def _parse_cursor(cursor: str | None) -> tuple[str, int]:
    """Parse a cursor into the variant and the number of its rows already returned. Raises Problem."""
    if cursor is None:
        return "", 0
    found = CURSOR.match(cursor)
    if found is None:
        raise _bad_cursor()
    return found[1], int(found[2])


async def history(call: Call) -> Page[RatedResult]:
    """Return a page of the result log, newest first."""
    query = call.query_as(RatingsQuery)
    config, experiment = _selected(call, query)
    await call.node.replica.wait_archived()
    models = (await line_of(call, RunKey.join(config, experiment))).generations if config and experiment else None
    is_wanted = await _listed_results(call, config, models)
    try:
        results, cursor = await results_of(call).history(config, query.cursor, query.limit, is_wanted)
    except BadCursor:
        raise _bad_cursor() from None
    tables = call.node.replica.machine.tables
    aside = set_aside(tables)
    excluded = {variant: ResultFilter(excluded_results(tables, variant)) for variant in {one.config for one in results}}
    rows = [result_view(one, aside, excluded[one.config]) for one in results]
    names = {variant: names_of(tables, variant) for variant in excluded}
    for row in rows:
        row["names"] = [agent_names.name_of(names[row["config"]], agent) for agent in row["agents"]]
        if row["source"] == RECORDED and not row["work_id"].startswith(imports.ID_PREFIX):
            item = call.node.replica.machine.item(row["work_id"]) or await archived(call, row["work_id"])
            if item is not None and "author" in item:
                row["author"] = item["author"]
    return {"items": rows, "next_cursor": cursor}


async def _listed_results(
    call: Call, config: str | None, run_models: Container[str] | None
) -> Callable[[GameResult], bool] | None:
    """Return the test for the results to list: those of a run's models, and none of deleted runs alone."""
    tables = call.node.replica.machine.tables
    with_deletions = {run.variant for run in map(RunKey.of, tables.deleted_runs) if config in (None, run.variant)}
    hidden = {variant: await results_of(call).hidden_models(tables, variant) for variant in with_deletions}

    def is_wanted(result: GameResult) -> bool:
        models = {model for agent in result.agents if (model := model_of(agent)[0]) is not None}
        if run_models is not None and not any(model in run_models for model in models):
            return False
        if result.at_wall_ms <= game_deleted_wall_ms(tables, result.config):
            return False
        return not models or not models <= hidden.get(result.config, set())

    return is_wanted if hidden or run_models is not None else None


async def workers(call: Call) -> MatchWorkers:
    """Return the workers whose results do not count, and those that report void games."""
    tables = call.node.replica.machine.tables
    variant = call.query_as(MatchWorkersQuery).config
    with contextlib.suppress(RequestError):  # Workers that are set aside are listed for an unknown game too.
        variant = variant and variants.resolved(tables, variant, variants.Use.READ)
    answer = workers_view(tables, variant)
    if (results := call.node.results) is not None:
        with contextlib.suppress(ArchiveBusy):
            answer["void_games"] = [
                {"node_id": node_id, "void": void, "games": games}
                for node_id, void, games in await results.void_by_worker(variant)
                if void
            ]
    return answer


def _bad_cursor() -> Problem:
    return problem_from_faults([Fault("?cursor", "is not valid; use next_cursor from the previous page")])


async def record(call: Call) -> ResultRecorded:
    """Record games that were played outside the cluster.

    They are stored as one item that is COMPLETED from the start, so that every voter archives it.
    """
    tables, faults = call.node.replica.machine.tables, list[Fault]()
    body = variants.split_variant(tables, call.body)
    game = game_catalog.of_config(tables, body)
    if "candidate" in body and game.players and 2 not in game.players:
        body = {"num_players": game.players[0], **body}
    body = agent_names.resolved(tables, body, game.variant(body))
    body = model_names.resolved(tables, body, game.variant(body), faults, is_open=True, takes_best=False)
    if faults:
        raise problem_from_faults(faults)
    result = NewResult.of(body)
    games = summary(result, game, faults)
    if faults:
        raise problem_from_faults(faults)
    ensure_key(call, Forwarded.of(call))
    named = result.result_id
    name = f"id\n{games['config']}\n{named}" if named is not None else f"key\n{call.principal.name}\n{call.key}"
    work_id = f"elo-{hashlib.sha256(name.encode()).hexdigest()[:32]}"
    results = results_of(call)
    # Until the item is retired, the state machine detects a repeat. Afterwards only the result log can.
    known = await results.find(work_id) if call.node.replica.machine.tables.item(work_id) is None else None
    if known is not None:
        return _repeated(known, games, work_id)
    config = games | GameConfig.fields(board_type=result.board_type, num_players=players_in(games["config"]))
    item = {"work_id": work_id, "work_type": RECORDED, "config": dict(sorted(config.items()))}
    op = call.service.submission.verbs["add"].build(item, call.principal)
    assert isinstance(op, Add)
    added = await commit(call, call.command(VERB, Record(op.item, call.principal.known_name)), VERB)
    await _add_to_result_log(call, results, work_id)
    return {"status": added["status"], "work_id": work_id}


def summary(result: NewResult, game: Description, faults: list[Fault]) -> Json:
    """Build the config of the item that stores an ``/elo/result`` body, and append its faults to ``faults``."""
    players, simulations = result.num_players, result.simulations or default_simulations(game)
    games = outcome(result, players, simulations, faults, "set num_players")
    variant = game.variant(GameConfig.fields(num_players=players))
    return dict(sorted((RecordedConfig.fields(config=variant) | games).items()))


def default_simulations(game: Description) -> int | None:
    """The search budget of the models whose names have none."""
    return SIMULATIONS if "simulations" in game.options else None


def outcome(
    result: NewResult | ImportedResult, players: int, simulations: int | None, faults: list[Fault], other_count: str
) -> Json:
    """Return the ``agents`` of a result with their ``counts`` or ``points``, and append its faults to ``faults``.

    ``other_count`` tells the sender how to choose another number of players.
    """
    by_seat = {"seats": result.seats, "points": result.points}
    pair = {"candidate": result.candidate, "opponent": result.opponent}
    counts = {"wins": result.wins, "draws": result.draws, "losses": result.losses}
    if not any(by_seat.values()):
        missing = (name for name, agent in pair.items() if agent is None)
        faults += [Fault(f"/{name}", "is required, unless seats and points are given") for name in missing]
        if not any(counts.values()) and not (isinstance(result, ImportedResult) and result.void):
            faults.append(Fault("/wins", "wins, draws and losses are all zero: report at least one game"))
        agents = [identity(agent, simulations) for agent in pair.values() if agent is not None]
        return RecordedConfig.fields(agents=agents, counts=[count or 0 for count in counts.values()])
    if others := [name for name, value in (*pair.items(), *counts.items()) if value is not None]:
        faults.append(Fault(f"/{others[0]}", "cannot be combined with seats and points, which describe a single game"))
        return {}
    faults += [Fault(f"/{name}", "is missing; send both seats and points") for name in by_seat if not by_seat[name]]
    faults += [
        Fault(f"/{name}", f"has {len(entries)} entries for {players} players; {other_count}")
        for name, entries in by_seat.items()
        if entries and len(entries) != players
    ]
    agents = [identity(agent, simulations) for agent in result.seats or ()]
    if len(set(agents)) < len(agents):
        faults.append(Fault("/seats", "has the same agent twice, which says nothing about its strength"))
    return RecordedConfig.fields(agents=agents, points=[float(points) for points in result.points or ()])


def _repeated(known: GameResult, games: Json, work_id: str) -> ResultRecorded:
    """The response for a result id that is already in the result log."""
    stored = json.loads(known.body())
    if {name: stored[name] for name in games if name in stored} != games:
        raise Problem("work_id_taken", f"other games already have this result_id ({work_id}); use a new id")
    return {"status": "exists", "work_id": work_id}


async def _add_to_result_log(call: Call, results: Results, work_id: str) -> None:
    """Add the result to this node's result log now. Archiving the item would add it later anyway."""
    item = call.node.replica.machine.tables.item(work_id)
    if item is None or item.end is None:
        return
    config = call.node.replica.machine.item(work_id)["config"]
    row = {"key": work_id, "work_id": work_id, "source": RECORDED, "at_wall_ms": item.end.wall_ms}
    found = GameResult.of_map({**{name: config.get(name) for name in ("config", "agents", "counts", "points")}, **row})
    assert found is not None, f"{work_id} passed validation but holds no game result"
    # The write is already committed. If the disk fails now, the archive's backlog stores the result later.
    with contextlib.suppress(ArchiveBusy, sqlite3.Error):
        await results.add([found])


async def sync_trigger(call: Call) -> EloSync:
    """Compare the result logs now and fetch the missing results."""
    try:
        async with asyncio.timeout(max(0.05, call.left_s())):
            await call.request.app[ELO_SYNC].run()
    except TimeoutError:
        raise Problem(
            "rate_limited", "the other voters did not respond in time; the results received so far are kept"
        ) from None
    return await sync_status(call)


async def sync_status(call: Call) -> EloSync:
    """Return the last comparison of this node's result log with the other voters'."""
    buckets = await results_of(call).buckets()
    sync = call.request.app[ELO_SYNC]
    return {
        "node_id": call.service.node_id,
        "results": sum(each.count for each in buckets.values()),
        "digest": digest_of(buckets),
        "pulled": sync.pulled,
        "voters": list(sync.last.values()),
    }


async def sync_buckets(call: Call) -> Buckets:
    """Return the result count and digest of each hash bucket of the result log. Voters compare these to sync."""
    found = sorted((await results_of(call).buckets()).items())
    return {
        "buckets": [
            {"bucket": at, "count": one.count, "digest": one.digest, "nodes_digest": one.nodes_digest}
            for at, one in found
        ]
    }


async def sync_results(call: Call) -> Items[Json]:
    """Return the results of one bucket, sorted by key."""
    query = call.query_as(BucketQuery)
    found = await results_of(call).page(query.bucket, query.after, query.limit or PAGE_RESULTS)
    return {"items": [json.loads(result.body()) for result in found]}


VERB: Final = Verb("elo_result", Role.SUBMITTER, True, False)
MODEL: Final = "9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08"
RESULT_EXAMPLE: Final = {"board_type": "hex8", "candidate": MODEL, "opponent": "random", "wins": 9, "losses": 1}


def routes() -> list[Route]:
    stale = Consistency.STALE
    peers_only = (Role.PEER,)
    return [
        Route("GET", "/elo/leaderboard", leaderboard, (Role.READER,), "Get the leaderboard", "training",
              doc="Two-player games are rated by the Bradley-Terry model, and others by the Plackett-Luce model "
                  "(`method` is `openskill`) on the same scale. Ratings depend only on the result log. `error` is half "
                  "the width of the 95 % interval. A rating `is_provisional` if it rests on games that decided a "
                  "promotion. Unless it `is_anchored`, it is relative to its group, whose mean is 1500. `digest` "
                  "identifies the results used. `first_at` is the end of an agent's first rated game. `experiment` "
                  "and `generation` say where a model was trained. A named run as `config` selects its models and "
                  "the named agents, with their ranks in the variant.",
              answers=[Answer(200, "A page, strongest first within each variant.", Leaderboard)],
              problems=("rate_limited", "starting"), consistency=stale, query=RatingsQuery.schema()),
        Route("GET", "/elo/history", history, (Role.READER,), "List game results", "training",
              doc="`is_gate` marks games that decided a promotion. `distinct` is set if some games were repeats. "
                  "`node` is the worker that played; null for games played elsewhere. A result that `is_set_aside` "
                  "or `is_excluded` does not count. `GAME:NAME` selects the results of that run's models; its pages "
                  "may be short or empty although `next_cursor` is set.",
              answers=[Answer(200, "A page, newest first.", Page[RatedResult])],
              problems=("rate_limited", "starting"), consistency=stale, query=RatingsQuery.schema()),
        Route("GET", "/elo/workers", workers, (Role.READER,), "List the workers whose results do not count", "training",
              doc="Planners read this. `available` is the number of workers that can play matches now.",
              answers=[Answer(200, "Sorted by node id.", MatchWorkers)], consistency=Consistency.LINEARIZABLE,
              query=MatchWorkersQuery.schema()),
        Route("POST", "/elo/result", record, (Role.SUBMITTER,), "Record games that were played elsewhere", "training",
              answers=[Answer(200, "The games were recorded, or already existed.", ResultRecorded)],
              problems=("queue_full", "idempotency_mismatch", "work_id_taken", "rate_limited", "conflict"),
              body=NewResult.schema(), body_forms=FORMS, body_example=RESULT_EXAMPLE, writes=True),
        Route("GET", "/elo/sync/status", sync_status, (Role.READER,), "Get the sync status of this node's game results",
              "training", answers=[Answer(200, "The last comparison with each other voter.", EloSync)],
              problems=("rate_limited", "starting"), consistency=stale),
        Route("POST", "/elo/sync/trigger", sync_trigger, (Role.SUBMITTER,),
              "Fetch missing game results from the other voters",
              "training", answers=[Answer(200, "The comparison with each other voter.", EloSync)],
              problems=("rate_limited", "starting")),
        Route("GET", "/elo/sync/buckets", sync_buckets, peers_only, "List the hash buckets of game results", "training",
              answers=[Answer(200, "The number of game results in each hash bucket, and their digest.", Buckets)],
              problems=("rate_limited", "starting")),
        Route("GET", "/elo/sync/results", sync_results, peers_only, "Read one hash bucket of game results", "training",
              answers=[Answer(200, "Results, sorted by key.", Items[Json])],
              problems=("rate_limited", "starting"),
              query=BucketQuery.schema(bucket=Integer(0, BUCKETS - 1), limit=Integer(1, PAGE_RESULTS))),
    ]  # fmt: skip
