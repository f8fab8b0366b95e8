"""Routes that control scheduling: paused types, weights, node limits, quarantine and submitters' shares."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any, cast

from msgspec import UNSET

from ringraft.api.server.leader import at_leader, commit
from ringraft.api.server.route import Answer, Call, Consistency, Route
from ringraft.api.server.verbs import Verb
from ringraft.api.work import policy_names as names
from ringraft.auth.principals import Role
from ringraft.base.schema import ID, Array, Field, Integer, Nullable
from ringraft.bounds import EVERYBODY, WEIGHT_DEFAULT
from ringraft.requests.policy import (
    CHANGES_MAX,
    LimitChanges,
    QuarantinedVariant,
    ShareChange,
    ShareChanges,
    WeightChanges,
)
from ringraft.responses.parts import Items
from ringraft.responses.scheduling import (
    DefaultShare,
    NodeLimit,
    Quarantine,
    QuarantineLifted,
    ResourceShares,
    Set,
    Share,
    Shares,
    TypeChanged,
    WeightInForce,
    Weights,
)
from ringraft.scheduling.snapshot import Snapshot
from ringraft.scheduling.usage import recent_shares, weights_in_force
from ringraft.scheduling.work import CPU, GPU, KIND, SUBMITTER, Party
from ringraft.state.commands import LiftQuarantine, PauseType, ResumeType, SetNodeLimits, SetShares, SetWeights
from ringraft.state.queue.decide.share import BOUNDS
from ringraft.state.queue.scheduling.policy import EVERY_NODE, OPERATOR, share_of
from ringraft.state.records import ShareRecord
from ringraft.state.tables import Tables
from ringraft.state.training.decide.promotion import PLAN_TYPE
from ringraft.state.view import rfc3339
from ringraft.training.requests import variants

WRITTEN = ("idempotency_mismatch", "conflict", "queue_full")
TYPE = {"type": Field(ID, "A work type or one of its aliases.")}


def _with_warnings(answer: Any, *warnings: Iterable[str]) -> Any:
    found = [*answer.get("warnings", ()), *(warning for some in warnings for warning in some)]
    return {**answer, "warnings": found} if found else answer


SET_WEIGHTS = Verb("weights", Role.ADMIN, True, False)


async def set_weights(call: Call) -> Set:
    """Set the scheduling weights of work types and variants."""
    asked = call.body_as(WeightChanges)
    given = asked.configs
    if not variants.are_variants(call.node.replica.machine.tables, given):
        await at_leader(call)
    tables = call.node.replica.machine.tables
    stored = {name for of, name in tables.weights if of == "config"}
    changes = variants.by_variant(tables, given, stored)
    types: dict[str, int | None] = {}
    for name, weight in asked.types.items():
        if ("type", name) in tables.weights:
            types[name] = None
        types[names.work_type_of(tables, name)] = weight
    op = SetWeights(tuple(types.items()), tuple(changes.items()))
    answer = variants.with_warnings(await commit(call, call.command(SET_WEIGHTS, op), SET_WEIGHTS), changes)
    weighted = (name for name, weight in types.items() if weight is not None)
    warnings = [*names.type_warnings(tables, weighted)]
    warnings += (
        f"{WEIGHT_DEFAULT} is the default, so the factors of ringraft priorities weigh {name}; "
        "to hold variants at equal parts, give each of them another weight, such as 20"
        for name, weight in changes.items()
        if weight == WEIGHT_DEFAULT and ("config", name) in tables.factors
    )
    return cast(Set, _with_warnings(answer, warnings))


async def weights(call: Call) -> Weights:
    """Return all scheduling weights that differ from the default."""
    tables = call.node.replica.machine.tables
    found: dict[str, dict[str, int]] = {"type": {}, "config": {}}
    for record in tables.weights.values():
        found[record.of][record.name] = record.weight
    types, configs = (dict(sorted(of.items())) for of in found.values())
    answer = Weights(types=types, configs=configs, default=WEIGHT_DEFAULT)
    if in_force := _weights_in_force(call.node.replica.scheduling_view().snapshot):
        answer["in_force"] = in_force
    return cast(Weights, _with_warnings(variants.with_warnings(answer, configs), names.type_warnings(tables, types)))


def _weights_in_force(snapshot: Snapshot) -> list[WeightInForce]:
    """Return a row for each submitter's work types and variants with work or recent usage. Weights are for GPUs."""
    rows: dict[Party, WeightInForce] = {}
    parts = recent_shares(snapshot, KIND)
    for account, weight in weights_in_force(snapshot).items():
        if len(account) == KIND:
            work_type, _, variant = account[-1].partition("/")
            rows[account[1:]] = {
                "submitter": account[1] or OPERATOR,
                "work_type": work_type,
                "variant": variant,
                "weight": round(weight * WEIGHT_DEFAULT, 1),
                **_resource_shares(parts, *account[1:]),
            }
    return [rows[key] for key in sorted(rows)]


def _resource_shares(parts: Mapping[Party, float], *path: str) -> ResourceShares:
    shown: ResourceShares = {}
    if (GPU, *path) in parts:
        shown["gpu_share"] = round(parts[GPU, *path], 3)
    if (CPU, *path) in parts:
        shown["cpu_share"] = round(parts[CPU, *path], 3)
    return shown


async def pause_or_resume(call: Call) -> TypeChanged:
    """Pause or resume a work type."""
    assert call.route is not None
    tables, action = call.node.replica.machine.tables, call.route.path.rpartition("/")[2]
    work_type = names.work_type_of(tables, call.params["type"])
    if action == "resume" and work_type not in tables.paused and call.params["type"] in tables.paused:
        work_type = call.params["type"]
    # The request has no body, so the idempotency key covers the type from the path.
    verb = Verb(f"types/{action}", Role.SUBMITTER, True, False)
    op = PauseType(work_type) if action == "pause" else ResumeType(work_type)
    answer = await commit(call, call.command(verb, op, {"work_type": work_type}), verb)
    return cast(TypeChanged, _with_warnings(answer, names.type_warnings(tables, tables.paused.keys() & {work_type})))


def _type_routes() -> list[Route]:
    def one(name: str, summary: str, doc: str) -> Route:
        return Route("POST", f"/work/types/{{type}}/{name}", pause_or_resume, (Role.SUBMITTER,), summary, "work",
                     answers=[Answer(200, "The change was applied.", TypeChanged)],
                     problems=WRITTEN, path_fields=TYPE, writes=True,
                     doc=doc)  # fmt: skip

    return [
        one("pause", "Pause a work type",
            "No items of the type are leased until it is resumed; leased items continue. `/work/why` reports "
            "`QueuePaused`, and `/work/status` lists the type in `paused_types`. Pausing twice has no further effect."),
        one("resume", "Resume a work type", "Has no effect if the type is not paused."),
        Route("POST", "/work/weights", set_weights, (Role.ADMIN,),
              "Set scheduling weights", "work",
              answers=[Answer(200, "The number of weights changed.", Set)],
              problems=WRITTEN, writes=True, body=WeightChanges.schema(),
              body_example={"types": {"training": 40}},
              doc="Items with the same work type and variant form a class. Its weight is the product of the type's and "
                  "the variant's weight, and it gets a proportional share of its submitter's GPU time, or of CPU time "
                  "for work without GPUs. A loop counts as self-play. Weights that are not given stay unchanged."),
        Route("GET", "/work/weights", weights, (Role.READER,), "Get scheduling weights", "work",
              answers=[Answer(200, "The weights that differ from the default.", Weights)],
              consistency=Consistency.STALE, shows_scheduler=True),
    ]  # fmt: skip


SET_LIMITS = Verb("limits", Role.ADMIN, True, False)
LIFT_ONE = Verb("quarantine/lift", Role.SUBMITTER, True, False)


async def set_limits(call: Call) -> Set:
    """Set limits on concurrent leases. One that was stored under a name without effect is replaced."""
    tables = call.node.replica.machine.tables
    changes: dict[tuple[str, str], int | None] = {}
    for given in call.body_as(LimitChanges).limits:
        node_id = EVERY_NODE if given.node_id is None else given.node_id.lower()
        if (node_id, given.work_type) in tables.node_limits:
            changes[node_id, given.work_type] = None
        changes[node_id, names.work_type_of(tables, given.work_type)] = given.limit
    op = SetNodeLimits(tuple((*key, limit) for key, limit in changes.items()))
    answer = await commit(call, call.command(SET_LIMITS, op), SET_LIMITS)
    return cast(Set, _with_warnings(answer, _limit_warnings(tables, changes.keys() & tables.node_limits.keys())))


def _limit_warnings(tables: Tables, keys: Collection[tuple[str, str]]) -> Iterator[str]:
    yield from names.node_warnings(tables, (node_id for node_id, _ in keys))
    yield from names.type_warnings(tables, (work_type for _, work_type in keys))
    if any(work_type == PLAN_TYPE for _, work_type in keys):
        yield "no limit holds the steps of loops and gauntlets, which the leader takes; ringraft work pause plan does"


async def lift_quarantine(call: Call) -> QuarantineLifted:
    """Let a variant's items be leased again."""
    asked = call.body_as(QuarantinedVariant)
    given = asked.config
    if not variants.are_variants(call.node.replica.machine.tables, [given]):
        await at_leader(call)
    tables = call.node.replica.machine.tables
    op = LiftQuarantine(names.work_type_of(tables, asked.work_type), variants.scheduled_variant(tables, given))
    return cast(QuarantineLifted, await commit(call, call.command(LIFT_ONE, op), LIFT_ONE))


async def limits(call: Call) -> Items[NodeLimit]:
    """Return every limit on concurrent leases, with the leases that count against it."""
    tables = call.node.replica.machine.tables
    held = tables.indexes.held_types
    items: list[NodeLimit] = [
        {
            "node_id": None if name == EVERY_NODE else name,
            "work_type": work_type,
            "limit": record.limit,
            "held": {of: count for (of, kind), count in sorted(held.items()) if kind == work_type}
            if name == EVERY_NODE
            else {name: held.get((name, work_type), 0)},
        }
        for (name, work_type), record in sorted(tables.node_limits.items())
    ]
    rows = zip(sorted(tables.node_limits), items, strict=True)
    return {"items": [_with_warnings(row, _limit_warnings(tables, [key])) for key, row in rows]}


async def quarantine(call: Call) -> Items[Quarantine]:
    """Return the variants that are quarantined, or close to it, because their items fail shortly after they start."""
    faults = call.node.replica.machine.tables.faults
    items: list[Quarantine] = [
        {
            "work_type": record.work_type,
            "config": record.class_key,
            "is_held": record.since_wall_ms is not None,
            "since": rfc3339(record.since_wall_ms),
            "failures": record.failures,
            "nodes": list(record.nodes),
            "error": record.error,
        }
        for _, record in sorted(faults.items())
    ]
    return {"items": items}


def _limit_routes() -> list[Route]:
    return [
        Route("POST", "/work/limits", set_limits, (Role.ADMIN,),
              "Limit the concurrent leases per node and work type", "work",
              answers=[Answer(200, "The number of limits changed.", Set)],
              problems=WRITTEN, writes=True, body=LimitChanges.schema(),
              body_example={"limits": [{"work_type": "selfplay", "limit": 4}]},
              doc="Leases are counted in the log, not from what a node reports. A node's own limit overrides the "
                  "limit for all nodes, and 0 keeps the type off the node. Existing leases continue."),
        Route("GET", "/work/limits", limits, (Role.READER,), "List the limits on concurrent leases", "work",
              answers=[Answer(200, "All limits.", Items[NodeLimit])],
              consistency=Consistency.STALE),
        Route("GET", "/work/quarantine", quarantine, (Role.READER,), "List quarantined and suspected variants", "work",
              answers=[Answer(200, "Quarantined variants (`is_held`) and suspected ones.", Items[Quarantine])],
              consistency=Consistency.STALE,
              doc="A pair of work type and variant is quarantined after `quarantine_failures` consecutive failures on "
                  "`quarantine_nodes` nodes, each within `quarantine_fast_s` of its start. Its items are not leased "
                  "until the quarantine is lifted. A completed item resets the count of failures, but does not lift a "
                  "quarantine."),
        Route("POST", "/work/quarantine/lift", lift_quarantine, (Role.SUBMITTER,),
              "Release a variant from quarantine", "work",
              answers=[Answer(200, "The variant's items can be leased again.", QuarantineLifted)],
              problems=("not_found", "idempotency_mismatch", "queue_full"), writes=True,
              body=QuarantinedVariant.schema(),
              body_example={"work_type": "selfplay", "config": "hex8_2p"}),
    ]  # fmt: skip


SET_SHARES = Verb("shares", Role.ADMIN, True, False)


async def set_shares(call: Call) -> Set:
    """Set submitters' weights and quotas. One that was stored under a name without effect is replaced."""
    tables = call.node.replica.machine.tables
    changes: dict[tuple[str, str], int | None] = {}
    for given in call.body_as(ShareChanges).shares:
        for part, value in (("weight", given.weight), ("items", given.items), ("leases", given.leases)):
            if value is UNSET:
                continue
            if given.submitter in tables.shares:
                changes[given.submitter, part] = None
            changes[names.submitter_of(tables, given.submitter), part] = value
    op = SetShares(tuple((*key, value) for key, value in changes.items()))
    answer = await commit(call, call.command(SET_SHARES, op), SET_SHARES)
    submitters = (submitter for (submitter, _), value in changes.items() if value is not None)
    return cast(Set, _with_warnings(answer, names.submitter_warnings(tables, submitters)))


async def shares(call: Call) -> Shares:
    """Return the usage and quotas of every submitter that has unfinished items or its own quota."""
    tables = call.node.replica.machine.tables
    live, leased = tables.indexes.live_of, tables.indexes.leased_of
    parts = recent_shares(call.node.replica.scheduling_view().snapshot, SUBMITTER)
    items: list[Share] = [
        {
            "submitter": name or OPERATOR,
            "weight": share_of(tables, name, "weight") or WEIGHT_DEFAULT,
            "items_max": share_of(tables, name, "items"),
            "leases_max": share_of(tables, name, "leases"),
            "items": live.get(name, 0),
            "leases": leased.get(name, 0),
            **_resource_shares(parts, name),
        }
        for name in sorted((live.keys() | tables.shares.keys() | {account[1] for account in parts}) - {EVERYBODY})
    ]
    every = tables.shares.get(EVERYBODY) or ShareRecord(EVERYBODY)
    default: DefaultShare = {
        "weight": every.weight or WEIGHT_DEFAULT,
        "items_max": every.items,
        "leases_max": every.leases,
    }
    answer: Shares = {"items": items, "default": default}
    return cast(Shares, _with_warnings(answer, names.submitter_warnings(tables, tables.shares)))


def _share_routes() -> list[Route]:
    change = ShareChange.schema(items=Nullable(Integer(*BOUNDS["items"])), leases=Nullable(Integer(*BOUNDS["leases"])))
    return [
        Route("POST", "/work/shares", set_shares, (Role.ADMIN,),
              "Set submitters' weights and quotas", "work",
              answers=[Answer(200, "The number of submitters changed.", Set)],
              problems=WRITTEN, writes=True, body=ShareChanges.schema(shares=Array(change, CHANGES_MAX, 1)),
              body_example={"shares": [{"submitter": "submitter:alice", "weight": 20, "items": 50_000}]},
              doc="GPU time is shared between submitters first, in proportion to their weights, then between their "
                  "work types and variants. So is CPU time among the work without GPUs. "
                  "A submitter is identified by its token's role and name; campaigns, schedules "
                  f"and the cluster secret count as `{OPERATOR}`. An add beyond `items` is rejected (429). Items "
                  "beyond `leases` wait (`QuotaExceeded`). Values that are not given stay unchanged."),
        Route("GET", "/work/shares", shares, (Role.READER,), "List submitters' usage and quotas", "work",
              answers=[Answer(200, "The submitters that have unfinished items or their own weight or quota.", Shares)],
              consistency=Consistency.STALE, shows_scheduler=True),
    ]  # fmt: skip


def routes() -> list[Route]:
    return [*_type_routes(), *_limit_routes(), *_share_routes()]
