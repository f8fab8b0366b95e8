"""Routes that distrust a worker and trust it again. Their answer says what that does to games, models and ratings."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from ringraft.api.server.leader import at_leader, commit
from ringraft.api.server.route import Answer, Call, Route
from ringraft.api.server.verbs import Verb
from ringraft.api.training import exclusions
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem
from ringraft.base import rfc3339 as times
from ringraft.base.schema import Checker
from ringraft.requests.cluster import Ban, Unban
from ringraft.responses.admin import DatasetOfNode, Distrust, TrustChanged
from ringraft.state.cluster.decide.distrust import FOLLOW_UPS_MAX, follow_ups_of
from ringraft.state.cluster.decide.drain import original_id
from ringraft.state.cluster.decide.enrolment import has_ended, token_of
from ringraft.state.commands import DistrustNode, TrustNode
from ringraft.state.model import Command
from ringraft.state.pools.decide import machine_of
from ringraft.state.records import DatasetRecord, DistrustRecord, Selection
from ringraft.state.tables import Tables
from ringraft.state.training.exclusions import Filter, filter_of, rules_of
from ringraft.state.training.outliers import is_outlier, set_aside
from ringraft.state.view import rfc3339, totals_view
from ringraft.training.history import influence

BODIES: Final = {"distrust": Ban.schema(), "trust": Unban.schema()}
VERBS: Final = {name: Verb(name, Role.DEVELOPER, True, False, Checker(body)) for name, body in BODIES.items()}


def distrust_view(found: DistrustRecord) -> Distrust:
    since, at = rfc3339(found.since_wall_ms or None), rfc3339(found.wall_ms)
    return {"node_id": found.node_id, "since": since, "at": at, "by": found.by, "why": found.why}


async def change(call: Call) -> TrustChanged:
    """Distrust a worker, or trust it again."""
    await at_leader(call)
    verb, tables = VERBS[call.request.path.rpartition("/")[2]], call.node.replica.machine.tables
    asked = call.body_as(Unban)
    op: DistrustNode | TrustNode = TrustNode(asked.node_id, call.principal.name)
    if verb.name == "distrust":
        ban = call.body_as(Ban)
        since_ms = 0 if ban.since is None else max(0, times.wall_ms(ban.since) or 0)
        if since_ms > call.service.wall_ms():
            raise Problem("invalid_field", f"since is {ban.since}, which is in the future: give a past time")
        op = DistrustNode(ban.node_id, since_ms, call.principal.name, ban.why)
    answer = await _effect(call, tables, op)
    if asked.dry_run:
        return answer
    done = await commit(call, call.command(verb, op), verb)
    released, cancelled = done.get("released", 0), done.get("cancelled", 0)
    while done.get("cancelled") == FOLLOW_UPS_MAX:
        done = await commit(call, Command(op))
        cancelled += done["cancelled"]
    return {**answer, "dry_run": False, "released": released, "cancelled": cancelled}


async def _effect(call: Call, tables: Tables, op: DistrustNode | TrustNode) -> TrustChanged:
    name = op.node_id.lower()
    ban, machine = tables.distrusts.get(name), machine_of(tables, name)
    is_distrust = isinstance(op, DistrustNode)
    since_ms = op.since_wall_ms if isinstance(op, DistrustNode) else ban.since_wall_ms if ban else 0
    own = Selection(node=name, since_wall_ms=since_ms)
    rows = [await _of_dataset(call, one, own, is_distrust=is_distrust) for _, one in sorted(tables.datasets.items())]
    datasets = [row for row in rows if row is not None]
    models = await influence.models_of(tables, own) if is_distrust else []
    node_id = ban.node_id if ban else original_id(tables, name)
    aside_ms = since_ms if is_distrust else set_aside(tables).get(name)
    results, games = (0, 0) if aside_ms is None else await _results_of(call, name, aside_ms)
    has_traces = datasets or models or results or name in tables.indexes.leases or name in tables.outliers
    if node_id is None and machine is None and not has_traces:
        message = f"no node {op.node_id} is known, and no dataset has its games; `ringraft node list` shows the nodes"
        raise Problem("not_found", message)
    follow_ups = {one.spec.id for one in follow_ups_of(tables, name, since_ms)} if is_distrust else set()
    token = token_of(tables, name)
    join = None if token is None or not is_distrust else tables.tokens.get(token.join_id)
    return {
        "status": "distrusted" if is_distrust else "trusted",
        "node_id": node_id or op.node_id,
        "dry_run": True,
        "was_distrusted": ban is not None,
        "was_outlier": is_outlier(tables, name),
        "rated": {"results": results, "games": games},
        "since": rfc3339(since_ms or None),
        "released": len(tables.indexes.leases.get(name, {}).keys() - follow_ups) if is_distrust else 0,
        "cancelled": len(follow_ups),
        "datasets": datasets if is_distrust or ban else [],
        "models": models,
        "machine": {"pool": machine.pool, "host": machine.host or None} if machine and is_distrust else None,
        "join_token": None if join is None or has_ended(join, tables.wall_ms) else join.token_id,
    }


async def _results_of(call: Call, name: str, since_ms: int) -> tuple[int, int]:
    await call.node.replica.wait_archived()
    return (0, 0) if call.node.results is None else await call.node.results.played_by(name, since_ms)


async def _of_dataset(call: Call, dataset: DatasetRecord, own: Selection, *, is_distrust: bool) -> DatasetOfNode | None:
    """None if the worker has played none of its games."""
    tables = call.node.replica.machine.tables
    (played,), _ = await exclusions.count(call, dataset, Filter([own]))
    if not played.items:
        return None
    old = filter_of(tables, dataset)
    others = [one.selection for one in rules_of(tables, dataset.key)]
    others += [replace(own, node=name, since_wall_ms=one.since_wall_ms) for name, one in tables.distrusts.items()
               if name != own.node]  # fmt: skip
    (were, are), _ = await exclusions.count(call, dataset, old, Filter([*others, own] if is_distrust else others))
    return {
        "dataset": dataset.key,
        "played": totals_view(played),
        "changed": totals_view(are.since(were) if is_distrust else were.since(are)),
    }


def routes() -> list[Route]:
    def one(name: str, summary: str, doc: str) -> Route:
        return Route("POST", f"/admin/{name}", change, (Role.DEVELOPER,), summary, "admin", writes=True,
                     body=BODIES[name], answers=[Answer(200, "What changed, or would.", TrustChanged)],
                     problems=("not_found", "conflict", "idempotency_mismatch", "queue_full", "rate_limited"),
                     body_example={"node_id": "w1"}, doc=doc)  # fmt: skip

    return [
        one("distrust", "Ban a worker",
            "It gets no more items, also after a restart. Its leases are released, its follow-ups are cancelled, its "
            "games are excluded in every dataset, and its results leave the ratings. A rented machine is given back."),
        one("trust", "Unban a worker", "It gets items again, and its games and results count again."),
    ]  # fmt: skip
