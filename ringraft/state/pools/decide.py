"""Pools and their machines.

The leader decides what to rent and give back (``ringraft.pools``). The rules here are those that must hold whatever a
leader believes: no request beyond a pool's limits or on a stale view, and no way back for a machine that is leaving.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from ringraft.state.cluster.commands import CreateToken
from ringraft.state.cluster.decide import credential, enrolment
from ringraft.state.cluster.records import JOIN
from ringraft.state.matching import capabilities_fault, requirements_fault
from ringraft.state.model import Done, Rejected, traffic_sum
from ringraft.state.pools import commands as ops
from ringraft.state.pools.machines import (
    DELETING,
    DRAINING,
    ENDED,
    LEAVING,
    MACHINE_STATES,
    MICROS,
    MOVED,
    REFUSED,
    REMOVING,
    REQUESTED,
    RIVAL,
    cost_of,
    is_spent,
    label_prefix,
    label_prefix_of,
    machines_of,
    traffic_of,
)
from ringraft.state.pools.records import MachineRecord, PoolRecord, PoolTables, Setback
from ringraft.state.queue.decide.control import key_lifetime
from ringraft.state.queue.decision import Decision, EntryContext, PendingEvent, RecordId, decides
from ringraft.state.queue.records import ACTIVE, PAUSED, DistrustRecord, DrainedRecord

POOLS_MAX = 32
MACHINES_MAX = 2000
"""The most machines of all pools. Each has a record in every snapshot, and a token."""
ENDED_MAX = 20
"""The ended machines that a pool lists. Older ones remain only in its spend."""
AVOIDED_MAX = 256
DISTRUSTED_HOST_MS = 90 * 86_400_000
"""How long the host of a distrusted worker is avoided, which is longer than a run."""
PRUNES_SINCE = 8
"""Since this version, a join token goes with its machine's last record, and a long avoidance outlasts brief ones."""
PRICE_MICROS_MAX = 100_000 * MICROS
SPENT_MICROS_MAX = 1 << 55
WAIT_MS_MAX = 1 << 40
"""These three keep sums within what the log can encode."""
WHY_CHARS_MAX = 1000
FINGERPRINTS_MAX = 32
"""Of one machine's account: every voter may have a key of its own, and each key may be replaced."""
SIGHTINGS_MAX, SIGHTINGS_MS = 3, 3_600_000
"""A recovery leaves machines without a record once. New ones in this many lists within this time are a rival's."""
COPIES = "make copies with ringraft backup restore, which gives them a label of their own"


@decides(ops.SetPool)
def set_pool(tables: PoolTables, op: ops.SetPool, at: EntryContext) -> Decision | Rejected:
    existing = tables.pools.get(op.name)
    if not op.name or not 0 <= op.order.machines_min <= op.order.machines_max:
        return Rejected("invalid_field", "a pool needs a name, and machines_min from 0 to machines_max")
    if existing is None:
        if len(tables.pools) >= POOLS_MAX:
            return Rejected("conflict", f"there are {POOLS_MAX} pools, which is the limit: remove one first")
        status, pool = "added", PoolRecord(op.name, op.order, label_prefix(tables), at.wall_ms, op.by, at.index)
        if held := next((one for _, one in sorted(tables.pools.items()) if one.hold and one.state == PAUSED), None):
            pool = replace(pool, state=PAUSED, why=held.why, hold=held.hold)
    elif existing.state == REMOVING:
        return Rejected("conflict", f"pool {op.name} is being removed: wait until it is gone, or choose another name")
    elif existing.order == op.order:
        return _answer(tables, at, "exists", op.name, {}, [])
    elif existing.order.site != op.order.site and machines_of(tables, op.name):
        message = f"pool {op.name} has machines of {existing.order.site}, so it cannot move to {op.order.site}"
        return Rejected("conflict", f"{message}: remove the pool first, or choose another name")
    else:
        status, pool = "changed", replace(_afresh(existing, at), order=op.order, by=op.by)
    data = {"pool": op.name, "by": op.by}
    event = ("POOL_ADDED", data) if existing is None else ("POOL_CHANGED", data)
    return _answer(tables, at, status, op.name, {("pool", op.name): pool}, [event])


def _afresh(pool: PoolRecord, at: EntryContext) -> PoolRecord:
    """Forget the failures, and what the pool's workers offered. A person has changed something."""
    return replace(pool, revision=at.index, failed_requests=0, failed_starts=0, retry_wall_ms=0, error="", sample=None)


@decides(ops.ControlPool)
def control(tables: PoolTables, op: ops.ControlPool, at: EntryContext) -> Decision | Rejected:
    pool = tables.pools.get(op.name)
    if pool is None:
        return Rejected("not_found", f"there is no pool {op.name}; `ringraft pool list` shows the pools")
    key, data = ("pool", op.name), {"pool": op.name, "by": op.by}
    if op.action in ("remove", "forget"):
        machines = machines_of(tables, op.name)
        # The pause would go with the pool, and the next pool would give back the original's machines.
        if pool.hold == MOVED:
            fix = f"in a copy, leave it paused; if the original is gone, run ringraft pool resume {op.name} first"
            return Rejected("conflict", f"this cluster may be a copy, and its machines the original's: {fix}")
        if machines and op.action == "remove":
            return _answer(tables, at, "removing", op.name, {key: replace(pool, state=REMOVING, why="")}, [])
        records: dict[RecordId, Any] = {key: None}
        for machine in machines:
            records |= _without(tables, machine, at)
        return _answer(tables, at, "removed", op.name, records, [("POOL_REMOVED", data)])
    if op.action not in ("pause", "resume"):
        return Rejected("invalid_field", f"{op.action!r} is not pause, resume, remove or forget")
    if pool.state == REMOVING:
        return Rejected("conflict", f"pool {op.name} is being removed")
    if op.action == "pause":
        events = [] if pool.state == PAUSED else [("POOL_PAUSED", data | {"why": ""})]
        paused = pool if pool.hold else replace(pool, state=PAUSED, why="")
        return _answer(tables, at, "paused", op.name, {key: paused}, events)
    events = [] if pool.state == ACTIVE else [("POOL_RESUMED", data)]
    resumed = replace(_afresh(pool, at), state=ACTIVE, why="", hold="", sightings=())
    return _answer(tables, at, "resumed", op.name, {key: resumed}, events)


def _answer(
    tables: PoolTables,
    at: EntryContext,
    status: str,
    name: str,
    records: dict[RecordId, Any],
    events: list[PendingEvent],
) -> Decision:
    answer = Done({"status": status, "name": name})
    return Decision(answer, events=events, records=records, key_lifetime=key_lifetime(tables, at))


@decides(ops.RentMachine)
def rent(tables: PoolTables, op: ops.RentMachine, at: EntryContext) -> Decision | Rejected:
    pool = tables.pools.get(op.pool)
    if pool is None:
        return Rejected("not_found", f"there is no pool {op.pool}")
    if (why := _refusal(tables, pool, op, at)) is not None:
        return Rejected("conflict", f"pool {op.pool} rents no machine: {why}")
    join = CreateToken(op.token_id, op.sha256, JOIN, op.node_id, by=f"pool:{op.pool}", uses=1, is_trusted=op.is_trusted)
    if isinstance(token := credential.create(tables, join, at), Rejected):
        return token
    prices = op.traffic_prices
    machine = MachineRecord(
        op.node_id, op.pool, pool.label_prefix + op.node_id, REQUESTED, op.price_micros, at.wall_ms, at.wall_ms,
        pool.revision, op.offer, op.host, op.capabilities, op.purpose, account=op.account[-FINGERPRINTS_MAX:],
        setup=op.setup, traffic_prices=None if prices is None else (_price(prices[0]), _price(prices[1])),
    )  # fmt: skip
    data = {"pool": op.pool, "node_id": op.node_id, "price_per_hour": op.price_micros / MICROS}
    records = {**token.records, ("machine", op.node_id): machine}
    records["pool", op.pool] = replace(pool, requested=pool.requested + 1)
    return Decision(Done({"label": machine.label}), events=[("MACHINE_REQUESTED", data)], records=records)


def _refusal(tables: PoolTables, pool: PoolRecord, op: ops.RentMachine, at: EntryContext) -> str | None:
    order = pool.order
    price_max = PRICE_MICROS_MAX if order.price_max_micros is None else min(order.price_max_micros, PRICE_MICROS_MAX)
    reasons = (
        (pool.state != ACTIVE, f"it is {pool.state.lower()}"),
        (op.basis != (pool.revision, pool.requested), "it has changed since the leader decided"),
        (len(machines_of(tables, op.pool)) >= order.machines_max, "it has machines_max machines"),
        (len(tables.machines) >= MACHINES_MAX, f"the pools have {MACHINES_MAX} machines"),
        (not 0 <= op.price_micros <= price_max, "the price is above the limit"),
        (is_spent(tables, pool, at.wall_ms), "its budget is spent"),
        (not _is_free(tables, op.node_id), f"the name {op.node_id} is taken"),
        (bool(capabilities_fault(op.capabilities) or requirements_fault(op.purpose)), "its description is invalid"),
    )
    return next((why for applies, why in reasons if applies), None)


def _is_free(tables: PoolTables, node_id: str) -> bool:
    is_taken = node_id in tables.machines or node_id in tables.nodes or node_id in tables.voters
    return bool(node_id) and node_id == node_id.lower() and not is_taken


@decides(ops.AdoptMachine)
def adopt(tables: PoolTables, op: ops.AdoptMachine, at: EntryContext) -> Decision | Rejected:
    pool = tables.pools.get(op.pool)
    if pool is None:
        return Rejected("not_found", f"there is no pool {op.pool}")
    if not op.machine_id or not op.label.startswith(pool.label_prefix):
        return Rejected("conflict", f"{op.label} is not a machine of this cluster")
    same = (one for one in tables.machines.values() if one.label == op.label)
    if any(one.machine_id in ("", op.machine_id) for one in same):
        return Rejected("conflict", f"{op.label} is known")
    if any(one.hold for one in tables.pools.values()):
        return Rejected("conflict", f"{op.label} may be a machine of another cluster with this label")
    if op.sighting_ms is not None:
        recent = (one for one in pool.sightings if 0 < op.sighting_ms - one < SIGHTINGS_MS)
        pool = replace(pool, sightings=(*recent, op.sighting_ms))
        if len(pool.sightings) >= SIGHTINGS_MAX:
            why = (
                f"machines with this cluster's label keep appearing that it has not asked for, such as {op.label}, and "
                "it no longer gives those back. Probably a copy of the voters' data directories runs as a second "
                f"cluster: stop one of the two, and {COPIES}"
            )
            return _held(tables.pools, RIVAL, why)
    # After a recovery, the machine's worker may be registered under the name in its label.
    is_own_name = op.label == pool.label_prefix + op.node_id and op.node_id not in tables.machines
    if not (is_own_name or _is_free(tables, op.node_id)) or len(tables.machines) >= 2 * MACHINES_MAX:
        return Rejected("conflict", f"there is no room for a record of {op.node_id}")
    machine = MachineRecord(
        op.node_id, op.pool, op.label, DELETING, _price(op.price_micros), at.wall_ms, at.wall_ms,
        machine_id=op.machine_id, is_listed=True, why="it has this cluster's label, and the log did not know it",
        account=op.account[-FINGERPRINTS_MAX:],
    )  # fmt: skip
    records = {("machine", op.node_id): machine, ("pool", op.pool): pool, **_drained(tables, machine, at)}
    return Decision(Done({}), records=records)


@decides(ops.NoteHome)
def note_home(tables: PoolTables, op: ops.NoteHome, at: EntryContext) -> Decision | Rejected:
    pools = {name: replace(one, home=op.addresses) for name, one in sorted(tables.pools.items())}
    if not op.has_moved:
        return Decision(Done({}), records={("pool", name): one for name, one in pools.items()})
    former = sorted({address for one in tables.pools.values() for address in one.home})
    why = (
        f"no voter is left at {', '.join(former[:5])}, so this cluster may be a copy of one that runs there. It gives "
        f"back no machine, whatever that costs. If it is a copy, stop it, and {COPIES}. If it has only moved, make "
        "sure that the old voters stay off"
    )
    return _held(pools, MOVED, why)


def _held(pools: Mapping[str, PoolRecord], hold: str, why: str) -> Decision:
    """Pause all pools. One that is being removed goes on: both clusters want its machines gone."""
    records: dict[RecordId, Any] = {}
    events: list[PendingEvent] = []
    for name, pool in sorted(pools.items()):
        if pool.state == REMOVING:
            records["pool", name] = replace(pool, hold=RIVAL)
        else:
            records["pool", name] = replace(pool, state=PAUSED, why=why[:WHY_CHARS_MAX], hold=hold)
            events.append(("POOL_PAUSED", {"pool": name, "by": "", "why": why[:WHY_CHARS_MAX]}))
    return Decision(Done({}), events=events, records=records)


def _price(micros: int) -> int:
    return min(max(0, micros), PRICE_MICROS_MAX)


@decides(ops.NoteMachine)
def note(tables: PoolTables, op: ops.NoteMachine, at: EntryContext) -> Decision | Rejected:
    before = tables.machines.get(op.node_id)
    if before is None:
        return Rejected("not_found", f"there is no machine {op.node_id}")
    machine = replace(
        before,
        machine_id=before.machine_id or op.machine_id,
        host=before.host or op.host,
        price_micros=max(before.price_micros, _price(op.price_micros)),
        is_listed=before.is_listed or op.is_listed,
        has_worked=before.has_worked or op.has_worked,
        account=(*(one for one in before.account if one not in op.account), *op.account)[-FINGERPRINTS_MAX:],
        # After a clock was set back, times in the future would stop the machine's spend and all its time-outs.
        requested_wall_ms=min(before.requested_wall_ms, at.wall_ms),
        changed_wall_ms=min(before.changed_wall_ms, at.wall_ms),
    )
    pool = tables.pools[before.pool]
    if machine.machine_id and not before.machine_id:
        pool = replace(pool, failed_requests=0)
    if machine.has_worked and not before.has_worked:
        pool = replace(pool, failed_starts=0, worked_wall_ms=at.wall_ms)
    if not pool.failed_requests and not pool.failed_starts:
        pool = replace(pool, error="")
    records: dict[RecordId, Any] = {("machine", op.node_id): machine, ("pool", pool.name): pool}
    if op.is_shut_out and before.state == DELETING:
        records |= enrolment.dismissal(tables, op.node_id, at) | _drained(tables, machine, at)
    return Decision(Done({}), records=records)


@decides(ops.MoveMachine)
def move(tables: PoolTables, op: ops.MoveMachine, at: EntryContext) -> Decision | Rejected:
    before = tables.machines.get(op.node_id)
    if before is None:
        return Rejected("not_found", f"there is no machine {op.node_id}")
    if not _may_move(before, op.state):
        return Rejected("conflict", f"machine {op.node_id} is {before.state}, and cannot become {op.state}")
    why = before.why or op.why[:WHY_CHARS_MAX]
    is_replaced = before.is_replaced or op.is_replaced
    machine = replace(before, state=op.state, changed_wall_ms=at.wall_ms, why=why, is_replaced=is_replaced)
    machine = replace(machine, is_host_broken=before.is_host_broken or op.is_host_broken)
    pool, events = tables.pools[before.pool], list[PendingEvent]()
    records: dict[RecordId, Any] = {("machine", op.node_id): machine}
    node = tables.nodes.get(op.node_id)
    if node is not None and node.is_worker and before.revision == pool.revision and pool.sample is None:
        pool = replace(pool, sample=(node.work_types, node.games, node.capabilities))
    if op.state in LEAVING:
        records |= _drained(tables, machine, at)
    if op.setback is not None:
        pool = _after_setback(pool, op.setback, why, at, tables.version)
        if pool.state != tables.pools[pool.name].state:
            events.append(("POOL_PAUSED", {"pool": pool.name, "by": "", "why": pool.why}))
    if op.state in (ENDED, REFUSED):
        records |= _without(tables, machine, at)
        records |= _without_tokens(tables, (machine,) if op.state == REFUSED else pool.ended[: 1 - ENDED_MAX])
    if op.state == ENDED:
        cost = cost_of(machine, at.wall_ms)
        ended = (*pool.ended, replace(machine, capabilities=b"", purpose=b""))[-ENDED_MAX:]
        pool = replace(pool, spent_micros=min(SPENT_MICROS_MAX, pool.spent_micros + cost), ended=ended)
        pool = replace(pool, traffic=traffic_sum(pool.traffic, machine.traffic))
        events.append(("MACHINE_ENDED", {"pool": pool.name, "node_id": op.node_id, "why": why, "spend": cost / MICROS}))
    records["pool", pool.name] = pool
    if pool.state == REMOVING and op.state in (ENDED, REFUSED) and len(machines_of(tables, pool.name)) == 1:
        records["pool", pool.name] = None
        events.append(("POOL_REMOVED", {"pool": pool.name, "by": ""}))
    if pool.order.is_trial and op.state == ENDED and node is not None:
        # It ran nothing but the trial, so it must not explain why other items wait.
        return Decision(Done({}), events=events, records=records, nodes={op.node_id: replace(node, roles=())})
    return Decision(Done({}), events=events, records=records)


def _may_move(machine: MachineRecord, state: str) -> bool:
    if state == REFUSED:
        return not machine.machine_id
    if state == ENDED:
        return machine.state == DELETING
    return state in MACHINE_STATES and MACHINE_STATES.index(state) > MACHINE_STATES.index(machine.state)


def _after_setback(pool: PoolRecord, setback: Setback, why: str, at: EntryContext, version: int) -> PoolRecord:
    avoided = [one for one in pool.avoided if one[1] > at.wall_ms and one[0] != setback.avoid]
    known_ms = dict(pool.avoided).get(setback.avoid, 0) if version >= PRUNES_SINCE else 0
    until_ms = max(known_ms, at.wall_ms + min(setback.avoid_ms, WAIT_MS_MAX))
    avoided += [(setback.avoid, until_ms)] if setback.avoid else []
    if version >= PRUNES_SINCE and len(avoided) > AVOIDED_MAX:
        avoided.remove(min(avoided[:-1], key=lambda one: one[1]))
    pool = replace(
        pool,
        failed_requests=pool.failed_requests + setback.is_failed_request,
        failed_starts=pool.failed_starts + setback.is_failed_start,
        retry_wall_ms=max(pool.retry_wall_ms, at.wall_ms + min(setback.retry_ms, WAIT_MS_MAX)),
        error=why if setback.retry_ms else pool.error,
        avoided=tuple(avoided[-AVOIDED_MAX:]),
    )
    is_paused = bool(setback.pause) and pool.state == ACTIVE
    return replace(pool, state=PAUSED, why=setback.pause[:WHY_CHARS_MAX]) if is_paused else pool


def _drained(tables: PoolTables, machine: MachineRecord, at: EntryContext) -> dict[RecordId, Any]:
    """A leaving machine gets no more work, even if it registers only now."""
    return {("drained", machine.node_id): DrainedRecord(machine.node_id, at.wall_ms, f"pool {machine.pool}")}


def _without(tables: PoolTables, machine: MachineRecord, at: EntryContext) -> dict[RecordId, Any]:
    """Remove a machine with its drain and its tokens, which its host has seen."""
    name = machine.node_id
    records = enrolment.dismissal(tables, name, at) | {("machine", name): None}
    return records | ({("drained", name): None} if name in tables.drained else {})


def of_distrust(tables: PoolTables, distrust: DistrustRecord, at: EntryContext) -> dict[RecordId, Any]:
    """Give a distrusted worker's machine back, and keep every pool of its site from its host."""
    name, why = distrust.node_id.lower(), "its worker is distrusted"
    machine = machine_of(tables, name)
    if machine is None:
        return {}
    records: dict[RecordId, Any] = {}
    if name in tables.machines and machine.state not in LEAVING:
        records["machine", name] = replace(machine, state=DRAINING, changed_wall_ms=at.wall_ms, why=why)
        records |= _drained(tables, machine, at)
    site, setback = tables.pools[machine.pool].order.site, Setback(avoid=machine.host, avoid_ms=DISTRUSTED_HOST_MS)
    pools = (one for _, one in sorted(tables.pools.items()) if one.order.site == site and machine.host)
    return records | {("pool", one.name): _after_setback(one, setback, why, at, tables.version) for one in pools}


def machine_of(tables: PoolTables, name: str) -> MachineRecord | None:
    """A worker's machine, also one of those that ended last."""
    ended = (one for _, pool in sorted(tables.pools.items()) for one in pool.ended if one.node_id == name)
    return tables.machines.get(name) or next(ended, None)


def _without_tokens(tables: PoolTables, machines: Sequence[MachineRecord]) -> dict[RecordId, Any]:
    """Remove the join tokens that a pool has made for these machines."""
    makers = {(one.node_id, f"pool:{one.pool}") for one in machines if tables.version >= PRUNES_SINCE}
    made = (one for one in tables.tokens.values() if one.role == JOIN and (one.node_id, one.by) in makers)
    return {("token", token_id): None for token_id in sorted(one.token_id for one in made)} if makers else {}


def of_copy(tables: PoolTables, formation_id: str, at: EntryContext) -> dict[RecordId, Any]:
    """The pools of a cluster that is restored from a backup. The original may be alive, and keeps its machines."""
    records: dict[RecordId, Any] = {}
    for name in sorted(tables.pools):
        pool, machines = tables.pools[name], machines_of(tables, name)
        for machine in machines:
            records |= _without(tables, machine, at)
        why = (
            f"this cluster was restored from a backup, and never gives back the original's machines ({len(machines)} "
            f"at the time). If the original is gone, delete those whose label starts with {pool.label_prefix} at "
            f"{pool.order.site}. The spend since the backup is not counted"
        )
        spent = min(SPENT_MICROS_MAX, pool.spent_micros + sum(cost_of(one, at.wall_ms) for one in machines))
        prefix = label_prefix_of(formation_id)
        pool = replace(pool, home=(), hold="", sightings=(), traffic=traffic_of(tables, pool))
        records["pool", name] = replace(pool, state=PAUSED, why=why, spent_micros=spent, label_prefix=prefix)
    return records
