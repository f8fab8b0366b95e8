"""The route that takes results from elsewhere in batches. ``training.ratings.imports`` says how they count once."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from ringraft.api.server.leader import at_leader, commit
from ringraft.api.server.route import Answer, Call, Route
from ringraft.api.server.verbs import Verb
from ringraft.api.training import elo
from ringraft.api.training.agent_names import propose
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem, problem_from_faults
from ringraft.base.schema import Array, Fault, Map, String, shown
from ringraft.games.run_name import players_of
from ringraft.payloads.games import GameConfig, RecordedConfig
from ringraft.requests.ratings import PLAYER, ImportedResult, ResultImport
from ringraft.responses.parts import Json
from ringraft.responses.players import ResultsImported
from ringraft.run_key import RunKey
from ringraft.state.commands import Add, Record
from ringraft.state.records import ResultSelection
from ringraft.state.tables import Tables
from ringraft.state.training.match_counts import read_shared
from ringraft.state.training.result_exclusions import excluded_results
from ringraft.training.ratings import imports
from ringraft.training.ratings.results import PLAYERS_MAX, RECORDED
from ringraft.training.requests import agent_names, game_catalog, model_names, variants

BODY: Final = ResultImport.schema(
    import_id=String(48, 1, f"^{imports.ID_PREFIX}[0-9a-z]+$", f"{imports.ID_PREFIX} and lower-case letters or digits"),
    results=Array(ImportedResult.schema(), imports.BATCH_MAX),
    names=Map(PLAYER, PLAYERS_MAX * imports.BATCH_MAX),
)
VERB: Final = Verb("elo_import", Role.SUBMITTER, True, False)


class _LogPosition(NamedTuple):
    """Where the result log has, or would have, a result of the request."""

    key: str
    known_as: str | None
    """The ``work_id`` of the result that is there."""


def _agents_of(result: ImportedResult) -> list[str]:
    return [*filter(None, (result.candidate, result.opponent)), *(result.seats or ())]


def _checked(tables: Tables, variant: str, results: Sequence[ImportedResult]) -> list[Json]:
    """Return the results in the form of the result log, without their keys. Raises Problem."""
    game = game_catalog.of_config(tables, variants.split_variant(tables, GameConfig.fields(board_type=variant)))
    players = players_of(variant)
    given = list(dict.fromkeys(agent for result in results for agent in _agents_of(result)))
    faults: list[Fault] = []
    named = agent_names.resolved(tables, {"agents": given}, variant)
    agents = model_names.resolved(tables, named, variant, faults, is_open=True, takes_best=False)["agents"]
    if faults:
        raise problem_from_faults([fault._replace(pointer="/results") for fault in faults])
    resolved = dict(zip(given, agents, strict=True))
    simulations = elo.default_simulations(game)
    rows = []
    for number, result in enumerate(results):
        games = replace(
            result,
            candidate=result.candidate and resolved[result.candidate],
            opponent=result.opponent and resolved[result.opponent],
            seats=result.seats and [resolved[agent] for agent in result.seats],
        )
        own_faults: list[Fault] = []
        row = elo.outcome(games, players, simulations, own_faults, "name the variant with that many players")
        own_faults = own_faults or _further_faults(result, row["agents"], players)
        if own_faults:
            faults += [fault._replace(pointer=f"/results/{number}{fault.pointer}") for fault in own_faults]
        details = {"shared": result.shared, "void": result.void, "distinct": result.distinct}
        rows.append(row | {name: value for name, value in details.items() if value})
    if faults:
        raise problem_from_faults(faults)
    return rows


def _further_faults(result: ImportedResult, agents: Sequence[str], players: int) -> list[Fault]:
    if len(set(agents)) < len(agents):
        # Such games would be taken for a test of the cluster's own match program.
        return [Fault("/opponent", f"is the same agent as {shown(result.candidate)}; leave these games out")]
    if result.shared is not None and read_shared(result.shared, result.draws or 0, players) is None:
        return [Fault("/shared", f"must count at most the draws, by numbers of seats from 2 to {players}")]
    return []


async def _places(call: Call, asked: ResultImport, variant: str, excluded: set[str]) -> list[_LogPosition]:
    """Find each result of the request. One that was imported again has a key that derives from its excluded copy."""
    results, log = asked.results, elo.results_of(call)
    keys = [imports.key_of(variant, result.key) for result in results]
    exported = [result.exported_key for result in results]
    ids = await log.work_ids(variant, [*keys, *filter(None, exported)])
    places = [
        _LogPosition(origin if origin and asked.keeps_keys else key, ids.get(key) or ids.get(origin))
        for key, origin in zip(keys, exported, strict=True)
    ]
    waiting = [number for number, place in enumerate(places) if place.known_as in excluded]
    while waiting:
        later_keys = {number: imports.key_of(places[number].key) for number in waiting}
        ids = await log.work_ids(variant, list(later_keys.values()))
        for number, key in later_keys.items():
            if key in ids or asked.again:
                places[number] = _LogPosition(key, ids.get(key))
        waiting = [number for number, key in later_keys.items() if ids.get(key) in excluded]
    return places


async def import_results(call: Call) -> ResultsImported:
    """Record the results that the cluster does not have, as one item that is COMPLETED from the start."""
    await at_leader(call)
    asked, tables = call.body_as(ResultImport), call.node.replica.machine.tables
    variant = variants.variant_of(tables, asked.config, variants.Use.CHANGE)
    if not 2 <= (RunKey(variant).players or 0) <= PLAYERS_MAX:
        raise Problem("conflict", f"config is {variant}, but only games of 2 to {PLAYERS_MAX} players are rated")
    rows = _checked(tables, variant, asked.results)
    # A sender that is faster than the archive waits here.
    await call.node.replica.wait_archived()
    selections = excluded_results(tables, variant)
    excluded = {
        one.item for one in selections if one.item.startswith(imports.ID_PREFIX) and one == ResultSelection(one.item)
    }
    places = await _places(call, asked, variant, excluded)
    new = [{"key": place.key, **row} for place, row in zip(places, rows, strict=True) if place.known_as is None]
    import_id = asked.import_id + (f"-{asked.again}" if asked.again else "")
    warnings: list[str] = []
    if new and not asked.dry_run:
        config = imports.pack(variant, new)
        await _record(call, import_id, config)
        wishes = {
            model: (asked.names or {}).get(model, "")
            for model in agent_names.unnamed(tables, variant, config["agents"])
        }
        warnings = await propose(call, variant, wishes)
    known = [place.known_as for place in places]
    answer: ResultsImported = {
        "config": variant,
        "import_id": import_id,
        "known": known,
        "excluded": sorted(excluded.intersection(known)),
        "warnings": warnings,
    }
    if not rows:
        answer["has_imports"] = bool(await elo.results_of(call).recorded_agents(variant))
    return answer


async def _record(call: Call, import_id: str, config: Json) -> None:
    """The item's id derives from its content, so a repeated request adds no second one."""
    variant = str(RecordedConfig.of(config).config)
    digest = hashlib.sha256(repr(config).encode()).hexdigest()[:12]
    config = config | GameConfig.fields(board_type=RunKey.of(variant).board_type, num_players=players_of(variant))
    item = {"work_id": f"{import_id}.{digest}", "work_type": RECORDED, "config": dict(sorted(config.items()))}
    op = call.service.submission.verbs["add"].build(item, call.principal)
    assert isinstance(op, Add)
    await commit(call, call.command(VERB, Record(op.item, call.principal.known_name)), VERB)


def routes() -> list[Route]:
    result = {"key": "match-1/game-1", "candidate": "Stockfish 9", "opponent": "random", "wins": 1}
    return [
        Route(
            "POST",
            "/elo/import",
            import_results,
            (Role.SUBMITTER,),
            "Record a batch of results from elsewhere",
            "training",
            doc="After `too_large`, send fewer results at once.",
            answers=[Answer(200, "Which of the results the cluster had before.", ResultsImported)],
            problems=("not_found", "conflict", "queue_full", "idempotency_mismatch", "rate_limited", "starting"),
            body=BODY,
            body_example={"config": "hex8", "import_id": "import-1", "results": [result]},
            writes=True,
        )
    ]
