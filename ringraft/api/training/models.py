"""Routes of the promoted (best) model of each variant. Campaigns use it for self-play and to start trainings."""

from __future__ import annotations

from typing import cast

from ringraft.api.server.leader import at_leader, commit_verb
from ringraft.api.server.route import Answer, Call, Consistency, Route
from ringraft.api.server.verbs import Body, Verb
from ringraft.auth.principals import Principal, Role
from ringraft.auth.problems import problem_from_faults
from ringraft.base.schema import Checker, Fault
from ringraft.requests.runs import RUN_IN_PATH, ModelsQuery, Promotion
from ringraft.responses.parts import Items
from ringraft.responses.training import EarlierModel, Models, Promoted
from ringraft.run_key import RunKey
from ringraft.state.commands import Op, PromoteModel
from ringraft.state.records import ConfigRecord
from ringraft.state.tables import Tables
from ringraft.state.times import known_time
from ringraft.state.training import generations
from ringraft.state.training.datasets import default_size, games_of, newest_files
from ringraft.state.view import rfc3339
from ringraft.training.history.generations import branches_view
from ringraft.training.requests import game_catalog, lineage_warnings, model_names, variants


def _op(body: Body, _principal: Principal) -> Op:
    asked = Promotion.of(body)
    return PromoteModel(asked.config, bytes.fromhex(asked.model or ""))


PROMOTE = Verb("models", Role.ADMIN, True, False, Checker(Promotion.schema()), _op)


async def promote(call: Call) -> Promoted:
    """Promote a model without an evaluation."""
    given = call.body_as(Promotion).config
    if variants.with_defaults(call.node.replica.machine.tables, given) != given:
        # The game or the run may have been added a moment ago.
        await at_leader(call, Consistency.LINEARIZABLE)
    key = variants.resolved(call.node.replica.machine.tables, given, variants.Use.CHANGE)
    call.body = {**call.body, "config": key}
    if model_names.has_names(call.body):
        await at_leader(call)
        faults: list[Fault] = []
        call.body = model_names.resolved(call.node.replica.machine.tables, call.body, key, faults)
        if faults:
            raise problem_from_faults(faults)
    done = cast(Promoted, await commit_verb(call, PROMOTE))
    tables = call.node.replica.machine.tables
    best = tables.best_model(done["config"])
    return {**done, "warnings": lineage_warnings.of_promotion(tables, done["config"], best)}


async def models(call: Call) -> Items[Models]:
    """Return every variant that has games or models."""
    tables = call.node.replica.machine.tables
    shared, holders = _experiments(tables), call.query_as(ModelsQuery).holders
    records = (tables.configs.get(name) or ConfigRecord(name) for name in sorted(game_catalog.used_keys(tables)))
    rows = (_row(call, record, has_experiments=record.class_key in shared, with_holders=holders) for record in records)
    # A variant whose games were all played by experiments has nothing of its own to show.
    return {"items": [row for row in rows if row["config"] not in shared or _has_history(row)]}


def _has_history(row: Models) -> bool:
    return bool(row["promotions"] or row["games_at"] or row["trained"])


def _experiments(tables: Tables) -> dict[str, list[str]]:
    """The keys of each variant's experiments."""
    found: dict[str, list[str]] = {}
    for key in sorted(key for key in game_catalog.used_keys(tables) if RunKey.of(key).name):
        found.setdefault(RunKey.of(key).variant, []).append(key)
    return found


async def model(call: Call) -> Models:
    """Return the models of one variant."""
    tables = call.node.replica.machine.tables
    name, shared = variants.used_key(tables, call.params["config"], variants.Use.READ), _experiments(tables)
    record = tables.configs.get(name) or ConfigRecord(name)
    earlier: list[EarlierModel] = [{"number": number, "model": each.hex()} for number, each in record.earlier]
    dataset = tables.datasets.get(name)
    games = games_of(tables, name)
    files = newest_files(tables, games, default_size(tables)) if dataset else [file.hex() for file in record.files]
    trained = tables.lineages[name].models if name in tables.lineages else ()
    return {
        **_row(call, record, has_experiments=name in shared),
        "has_dataset": dataset is not None,
        "files": files,
        "earlier": earlier,
        "experiments": shared.get(name, []),
        "generations": {
            one.hex(): at[-1] for one in trained if (at := tables.indexes.model_generations.get((name, one)))
        },
        "choices": generations.ancestry_of(tables, name).choices,
    }


def _row(call: Call, record: ConfigRecord, *, has_experiments: bool, with_holders: bool = True) -> Models:
    tables, games_ms = call.node.replica.machine.tables, record.games_wall_ms
    lineage, dataset = tables.lineages.get(record.class_key), tables.datasets.get(record.class_key)
    # A variant's record also notes the games of its experiments, and none that were imported.
    if has_experiments or games_ms is None:
        games_ms = None if dataset is None else known_time(dataset.next_wall_ms)
    return {
        **cast(Models, branches_view(tables, record.class_key)),
        "config": record.class_key,
        "model": record.model.hex() or None,
        "promoted_at": rfc3339(record.promoted_wall_ms),
        "promoted_by": record.promoted_by or None,
        "promotions": record.promotions,
        "games_at": rfc3339(games_ms),
        "nodes": call.node.gossip.holders(record.model.hex()) if record.model and with_holders else [],
        "trained": [] if lineage is None else [each.hex() for each in lineage.models],
    }


def routes() -> list[Route]:
    return [
        Route("GET", "/models", models, (Role.READER,), "List the best model of each run", "training",
              answers=[Answer(200, "Sorted by variant.", Items[Models])], consistency=Consistency.STALE,
              query=ModelsQuery.schema(),
              doc="A model is promoted when it beats the previous one in a gate, or in a gauntlet with `promote`. "
                  "The promotion is in the log entry that ends it. "
                  "`nodes` lists the nodes that report having the model file."),
        Route("GET", "/models/{config}", model, (Role.READER,), "Get the best model of a run", "training",
              answers=[Answer(200, "`model` is null until a model is promoted.", Models)],
              problems=("not_found",), path_fields=RUN_IN_PATH, consistency=Consistency.LINEARIZABLE,
              doc="`trained` lists the newest models and `files` the newest game files, both with the newest last. "
                  "`earlier` lists the former best models that are kept as opponents for rating games."),
        Route("POST", "/models", promote, (Role.ADMIN,), "Promote a model", "training",
              answers=[Answer(200, "The model is promoted. New items use it.", Promoted)],
              problems=("not_found", "idempotency_mismatch", "conflict", "queue_full"), writes=True,
              body=Promotion.schema(), body_example={"config": "hex8_2p", "model": "0f" * 32},
              doc="The trainings and gates in flight that would replace it are `cancelled`, and loops and campaigns go "
                  "on from it. A trainer's state stays as it is, which `warnings` says; `rollback` restores that too."),
    ]  # fmt: skip
