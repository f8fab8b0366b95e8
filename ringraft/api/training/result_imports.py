"""The route that takes results from elsewhere in batches. ``training.ratings.imports`` says how they count once."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from typing import Final, NamedTuple

from ringraft.api.server.leader import at_leader, commit
from ringraft.api.server.route import Answer, Call, Route
from ringraft.api.server.verbs import Body, Verb
from ringraft.api.training import elo
from ringraft.api.training.agent_names import propose
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem, problem_from_faults
from ringraft.base.run_name import players_of
from ringraft.base.schema import Array, Boolean, Checker, Fault, Field, Integer, Map, Object, String, shown
from ringraft.bounds import RESULT_GAMES_MAX, RESULT_KEY_CHARS_MAX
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

DETAILS: Final = ("shared", "void", "distinct")
GAME_FIELDS: Final = (*elo.PAIR, *elo.COUNTS, *elo.SEAT_FIELDS)
RESULT: Final = Object(
    {
        "key": Field(
            String(RESULT_KEY_CHARS_MAX, 1),
            "What identifies these games in the variant. Each key counts once.",
            required=True,
        ),
        "exported_key": Field(
            String(RESULT_KEY_CHARS_MAX, 1), "Their `key` in `/elo/history`. If this cluster has it, they are known."
        ),
        **{name: elo.BODY.fields[name] for name in GAME_FIELDS},
        "shared": Field(
            Map(elo.COUNTED, PLAYERS_MAX), "Of the draws, those that fewer than all seats share, by that number."
        ),
        "void": Field(elo.COUNTED, "The games without a result."),
        "distinct": Field(Integer(1, RESULT_GAMES_MAX), "How many of the games were different, if some were repeats."),
    }
)
BODY: Final = Object(
    {
        "config": Field(String(256, 1), "A game or a variant.", required=True),
        "import_id": Field(
            String(48, 1, f"^{imports.ID_PREFIX}[0-9a-z]+$", f"{imports.ID_PREFIX} and lower-case letters or digits"),
            "The `work_id` of the new results, by which `/elo/exclude` selects them.",
            required=True,
        ),
        "results": Field(Array(RESULT, imports.BATCH_MAX), "As for `/elo/result`.", required=True),
        "names": Field(Map(elo.PLAYER, PLAYERS_MAX * imports.BATCH_MAX), "Names for those models that have none."),
        "again": Field(
            String(16, 1, "^[0-9a-z]+$", "lower-case letters or digits"),
            "Take the results of excluded imports as new. This is appended to `import_id`, after a `-`.",
        ),
        "keeps_keys": Field(Boolean(), "Store each result under its `exported_key`, which no other result may have."),
        "dry_run": Field(Boolean(), "Only say which results are known."),
    }
)
VERB: Final = Verb("elo_import", Role.SUBMITTER, True, False, Checker(BODY))


class _LogPosition(NamedTuple):
    """Where the result log has, or would have, a result of the request."""

    key: str
    known_as: str | None
    """The ``work_id`` of the result that is there."""


def _agents_of(result: Body) -> list[str]:
    return [*(result[name] for name in elo.PAIR if name in result), *result.get("seats", ())]


def _checked(tables: Tables, variant: str, results: Sequence[Body]) -> list[Json]:
    """Return the results in the form of the result log, without their keys. Raises Problem."""
    game = game_catalog.of_config(tables, variants.split_variant(tables, {"board_type": variant}))
    players = players_of(variant)
    given = list(dict.fromkeys(agent for result in results for agent in _agents_of(result)))
    faults: list[Fault] = []
    named = agent_names.resolved(tables, {"agents": given}, variant)
    agents = model_names.resolved(tables, named, variant, faults, is_open=True, takes_best=False)["agents"]
    if faults:
        raise problem_from_faults([fault._replace(pointer="/results") for fault in faults])
    resolved = dict(zip(given, agents, strict=True))
    simulations = elo.simulations_of({}, game)
    rows = []
    for number, result in enumerate(results):
        body = dict(result) | {name: resolved[result[name]] for name in elo.PAIR if name in result}
        if "seats" in result:
            body["seats"] = [resolved[agent] for agent in result["seats"]]
        own_faults: list[Fault] = []
        row = elo.outcome(body, players, simulations, own_faults, "name the variant with that many players")
        own_faults = own_faults or _further_faults(result, row["agents"], players)
        if own_faults:
            faults += [fault._replace(pointer=f"/results/{number}{fault.pointer}") for fault in own_faults]
        rows.append(row | {name: result[name] for name in DETAILS if result.get(name)})
    if faults:
        raise problem_from_faults(faults)
    return rows


def _further_faults(result: Body, agents: Sequence[str], players: int) -> list[Fault]:
    if len(set(agents)) < len(agents):
        # Such games would be taken for a test of the cluster's own match program.
        return [Fault("/opponent", f"is the same agent as {shown(result['candidate'])}; leave these games out")]
    if "shared" in result and read_shared(result["shared"], result.get("draws", 0), players) is None:
        return [Fault("/shared", f"must count at most the draws, by numbers of seats from 2 to {players}")]
    return []


async def _places(call: Call, variant: str, excluded: set[str]) -> list[_LogPosition]:
    """Find each result of the request. One that was imported again has a key that derives from its excluded copy."""
    results, log = call.body["results"], elo.results_of(call)
    keys = [imports.key_of(variant, result["key"]) for result in results]
    exported = [result.get("exported_key", "") for result in results]
    known = await log.work_ids(variant, [*keys, *filter(None, exported)])
    places = [
        _LogPosition(origin if origin and call.body.get("keeps_keys") else key, known.get(key) or known.get(origin))
        for key, origin in zip(keys, exported, strict=True)
    ]
    waiting = [number for number, place in enumerate(places) if place.known_as in excluded]
    while waiting:
        later_keys = {number: imports.key_of(places[number].key) for number in waiting}
        known = await log.work_ids(variant, list(later_keys.values()))
        for number, key in later_keys.items():
            if key in known or "again" in call.body:
                places[number] = _LogPosition(key, known.get(key))
        waiting = [number for number, key in later_keys.items() if known.get(key) in excluded]
    return places


async def import_results(call: Call) -> ResultsImported:
    """Record the results that the cluster does not have, as one item that is COMPLETED from the start."""
    await at_leader(call)
    body, tables = call.body, call.node.replica.machine.tables
    variant = variants.variant_of(tables, body["config"], variants.Use.CHANGE)
    if not 2 <= (RunKey(variant).players or 0) <= PLAYERS_MAX:
        raise Problem("conflict", f"config is {variant}, but only games of 2 to {PLAYERS_MAX} players are rated")
    rows = _checked(tables, variant, body["results"])
    # A sender that is faster than the archive waits here.
    await call.node.replica.wait_archived()
    selections = excluded_results(tables, variant)
    excluded = {
        one.item for one in selections if one.item.startswith(imports.ID_PREFIX) and one == ResultSelection(one.item)
    }
    places = await _places(call, variant, excluded)
    new = [{"key": place.key, **row} for place, row in zip(places, rows, strict=True) if place.known_as is None]
    import_id = body["import_id"] + (f"-{body['again']}" if "again" in body else "")
    warnings: list[str] = []
    if new and not body.get("dry_run"):
        config = imports.pack(variant, new)
        await _record(call, import_id, config)
        wishes = {
            model: body.get("names", {}).get(model, "")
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
    variant = config["config"]
    digest = hashlib.sha256(repr(config).encode()).hexdigest()[:12]
    config = {**config, "board_type": RunKey.of(variant).board_type, "num_players": players_of(variant)}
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
