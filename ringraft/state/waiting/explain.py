"""Explains why an item is waiting, for GET /work/why and the counts by reason."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from itertools import islice

from ringraft.responses.cluster import OutOfService
from ringraft.responses.work import CapableWorker, Why
from ringraft.state.error_text import split_quote
from ringraft.state.matching import need_of
from ringraft.state.model import FINAL, LEASED, WorkState
from ringraft.state.queue.decide.checkpoint import may_have_savers
from ringraft.state.queue.decide.reservations import PREEMPTED
from ringraft.state.queue.scheduling.offers import NO_CODE, NO_GAME, TOO_OLD
from ringraft.state.queue.scheduling.policy import (
    DRAINING,
    OPERATOR,
    FreeCapacity,
    able_workers,
    due_at,
    has_leases,
    has_room,
    is_drained,
    is_quarantined,
    leases_left,
    limit_of,
    room_for,
    share_of,
    unsatisfiable_because,
    worker_refused_because,
)
from ringraft.state.queue.scheduling.run_items import why_no_worker
from ringraft.state.queue.scheduling.suspension import explanation, suspension_of
from ringraft.state.queue.storage.indexes import NOT_BEFORE, READY, RETRY_BACKOFF, sort_key
from ringraft.state.records import (
    FOR_LEADER_WALL_MS,
    PAUSED,
    ClassKey,
    Item,
    NodeRecord,
    ShapeKey,
    class_of_shape,
    is_for_leader,
)
from ringraft.state.tables import Tables
from ringraft.state.training.campaigns import class_of, competing, shape_of, unmet_campaigns
from ringraft.state.training.games import release_needed, state_holder
from ringraft.state.training.loops import HELD_WALL_MS, loop_of, why_delayed
from ringraft.state.training.releases import FIRST_WITH_STATES
from ringraft.state.view import rfc3339
from ringraft.state.waiting.standing import (
    AVOIDED,
    BUSY,
    DOWN,
    FAILED_IT,
    GANG,
    KEPT,
    LEASES,
    NODE_LIMIT,
    OUT_OF_SERVICE,
    PAIR_CHECKS_MAX,
    RESERVED,
    STATE_TAKEN,
    TEMPORARY,
    UNHEALTHY,
    Reason,
    Standing,
    can_take,
    listed,
)

POSITION_SCAN_MAX = 10_000
"""The most ready items that are counted to find an item's position. Beyond it, the position is unknown."""

UNOFFERED = frozenset({"work_type", NO_GAME, NO_CODE})
"""The reasons that mean that a worker has no executor for an item."""

MORE_WORKERS = re.compile("start another( worker)?|add a worker|start more workers|start a suitable worker")
"""Advice that is of no use to an item with a ``target_node``."""

UnhealthyWorkers = Mapping[str, str]
"""Lower-case id -> problem, for each worker that has stopped claiming. One that shuts down has an empty problem."""
ALL_HEALTHY: UnhealthyWorkers = {}


REASON_ORDER = (
    *("Deactivated", "Held", "QueuePaused", "NotBefore", "DependencyWait", "DependencyFailed", "Unsatisfiable"),
    *("NoMatchingWorker", "WorkersUnhealthy", "WorkersBusy", "QuotaExceeded", "FairShare", "GangWait"),
    *("LowerPriority", "RetryBackoff", "Ready"),
)
"""All reasons, in order of precedence."""

NODE_CHECKS_MAX = 2_000
"""The most (worker, shape) pairs that ``pending_by_reason`` examines, at about 2 µs each."""


def pending_by_reason(tables: Tables, unhealthy: UnhealthyWorkers = ALL_HEALTHY) -> dict[str, int]:
    """Count the waiting items by the first reason why they wait, using only the indexes.

    A campaign that no worker can run counts as one item. Of the items that a worker could take now, only the next in
    fair-share order counts as Ready. After ``NODE_CHECKS_MAX`` checks of workers, the remaining items are assumed to
    have a free worker.
    """
    counts = dict.fromkeys(REASON_ORDER[1:], 0)
    substates = {NOT_BEFORE: "NotBefore", RETRY_BACKOFF: "RetryBackoff", WorkState.BLOCKED.value: "DependencyWait"}
    for (work_type, substate), count in tables.indexes.counts.items():
        if work_type in tables.paused and (substate in substates or substate == READY):
            counts["QueuePaused"] += count
        elif substate in substates:
            counts[substates[substate]] += count
    checks_left, free = NODE_CHECKS_MAX, Counter[ClassKey]()
    reserved = {name: one.queue.shape for one in tables.logged_reservations for name in one.workers}
    for key, shape in tables.indexes.shapes.items():
        if not shape.ready or key.work_type in tables.paused:
            continue
        code = "Held" if tables.faults and is_quarantined(tables, key) else None
        if code is None and state_holder(tables, key) is not None:
            code = "DependencyWait"
        if code is None and checks_left > 0:
            code, examined = _blocked_by(tables, key, unhealthy, reserved)
            checks_left -= examined
        if code is None and not has_leases(tables, key):
            code = "QuotaExceeded"
        if code is None and key.gang_size:
            code = "GangWait"
        if code is None:
            free[class_of_shape(key)] += len(shape.ready)
        else:
            counts[code] += len(shape.ready)
    if free:
        first = min(free, key=lambda key: due_at(tables, key))
        counts["Ready"] += 1
        counts["LowerPriority"] += free.pop(first) - 1
        counts["FairShare"] += free.total()
    counts["NoMatchingWorker"] += len(unmet_campaigns(tables))
    return counts


def _blocked_by(
    tables: Tables, shape: ShapeKey, unhealthy: UnhealthyWorkers, reserved: Mapping[str, ShapeKey]
) -> tuple[str | None, int]:
    """Why no worker can take items with these requirements now (None if one can), and how many workers were checked."""
    codes: set[str] = set()
    examined = 0
    for node in tables.nodes.values():
        if node.is_worker:
            examined += 1
            code = _rejection(tables, shape, node, unhealthy) or _reservation(tables, shape, node, reserved)
            if code is None:
                return None, examined
            codes.add(code)
    if codes <= UNOFFERED:
        return "NoMatchingWorker", examined
    if not codes & TEMPORARY:
        return "Unsatisfiable", examined
    if codes & {BUSY, RESERVED}:
        return "WorkersBusy", examined
    return "QuotaExceeded" if codes & {LEASES, NODE_LIMIT} else "WorkersUnhealthy", examined


def why(tables: Tables, item: Item, unhealthy: UnhealthyWorkers, standing: Standing) -> Why:
    """The reasons why an item is waiting, in the order of ``REASON_ORDER``, and why each worker would not get it.

    A leased item has a reason only while its worker is down or cannot go on. Ready is never combined with another one.
    """
    is_waiting = item.state in (WorkState.PENDING, WorkState.BLOCKED)
    rejections = _rejections(tables, item, unhealthy) if is_waiting else {}
    for name, code in standing.rejections.items():
        if name in tables.nodes:
            rejections.setdefault(tables.nodes[name].node_id, code)
    fitting = [
        node for node in tables.nodes.values() if node.is_worker and rejections.get(node.node_id) in (None, *TEMPORARY)
    ]
    serving = [node for node in fitting if rejections.get(node.node_id) not in (DOWN, DRAINING)]
    position = _position(tables, item, serving or fitting) if item.is_ready else None
    reasons = list(_reasons(tables, item, rejections, unhealthy, standing))
    is_full = standing.is_full
    if item.is_ready:
        competitors = standing.ahead
        is_explained = any(code != "QuotaExceeded" for code, _ in reasons)
        of_gang = list(_gang_reasons(item, standing, is_explained=is_explained))
        of_turn = of_gang
        # If no worker can run the item, other items are not why it waits. Without any worker, their order is known.
        obstacles = ("Unsatisfiable", "NoMatchingWorker") if rejections else ("Unsatisfiable",)
        if all(code not in obstacles for code, _ in reasons):
            of_turn = [*_turn_reasons(item, competitors), *of_gang, *_order_reasons(position)]
        if is_full and of_turn and not reasons and not of_gang:
            code, detail = of_turn[0]
            of_turn[0] = code, f"{detail}; {standing.why}"
        reasons += of_turn
        reasons += () if position != 0 else _campaign_reasons(tables, item, fitting)
    if item.wake_log_ms is not None:
        spent = f"{item.attempt} of {item.spec.new.max_attempts} attempts are used"
        if item.grant is not None and item.grant.verdict == PREEMPTED:
            spent = "it was preempted, and programs that are still saving put the next attempt off"
        elif item.grant is not None and item.grant.verdict == "timeout":
            spent += ", and a program that is still saving puts the next one off"
        elif item.grant is not None and may_have_savers(tables, item):
            spent += ", and the gang's other programs must first hear of its end, and save"
        reasons.append(("RetryBackoff", f"{spent}; the next attempt can start at {rfc3339(item.wake_wall_ms)}"))
    if not reasons and is_waiting and is_for_leader(item.spec):
        reasons.append(("Ready", item.error or "it is next: the leader computes this step"))
    elif not reasons and is_waiting:
        detail = "it is next: the first suitable worker with a free slot gets it"
        reasons.append(
            ("Ready", f"it is next among its submitter's work of this kind; {standing.why}" if is_full else detail)
        )
    if item.spec.shape.target_node:
        advice = f"add it again {'without a' if item.spec.shape.gang_size > 1 else 'with another'} target_node"
        reasons = [(code, MORE_WORKERS.sub(advice, why)) for code, why in reasons]
    return {
        "work_id": item.spec.work_id,
        "state": item.state.value,
        "reasons": [{"code": code, "detail": detail} for code, detail in reasons],
        "rejections": rejections,
        "position": position,
        "estimate_s": None,
    }


def _reasons(
    tables: Tables, item: Item, rejections: dict[str, str], unhealthy: UnhealthyWorkers, standing: Standing
) -> Iterator[Reason]:
    """The reasons that do not depend on other waiting items."""
    if item.state in FINAL:
        yield "Deactivated", f"it is {item.state.value}" + (f": {item.error}" if item.error else "")
    yield from _silence_reasons(tables, item)
    if item.waiting:
        yield "WorkerWait", f"its worker is {item.waiting}"
    if item.state in FINAL or item.state in LEASED:
        return
    fault = tables.faults.get(item.spec.shape.type_and_variant)
    if fault is not None and fault.since_wall_ms is not None:
        message = f"{fault.work_type}/{fault.class_key} is in quarantine since {rfc3339(fault.since_wall_ms)}"
        message += f": it failed quickly on {listed(fault.nodes)}"
        yield "Held", f"{message}; fix the cause that ringraft status names, and release the quarantine"
    paused = tables.paused.get(item.spec.new.work_type)
    if paused is not None:
        message = f"the work type {paused.work_type} is paused since {rfc3339(paused.since_wall_ms)}"
        yield "QueuePaused", f"{message}: {paused.why or 'resume it'}"
    held_until_ms = _held_until_wall_ms(tables, item)
    loop = loop_of(tables, item)
    if loop is not None and loop.state == PAUSED and item.wake_wall_ms in (HELD_WALL_MS, FOR_LEADER_WALL_MS):
        yield "QueuePaused", f"its loop {loop.loop_id} is paused: resume it"
    elif loop is not None and loop.is_backing_off:
        yield "RetryBackoff", f"its loop {loop.loop_id} waits: {split_quote(why_delayed(tables, loop) or '')[0]}"
    elif held_until_ms is not None:
        yield "NotBefore", f"it waits until {rfc3339(held_until_ms)}"
    if item.state is WorkState.BLOCKED:
        yield from _dependency_reasons(tables, item)
    if is_for_leader(item.spec):
        return
    of_workers = list(_worker_reasons(tables, item, rejections, unhealthy, standing))
    if KEPT in standing.rejections.values():
        of_workers = [("WorkersBusy", standing.why)]
    if (holder := state_holder(tables, item.spec.shape)) is not None:
        message = f"it waits for the trainer's state, which {tables.items[holder].spec.work_id} has"
        yield "DependencyWait", f"{message}: trainings that share a state run one at a time"
    if has_leases(tables, item.spec.shape):
        yield from of_workers
        return
    hidden = ["QuotaExceeded", "GangWait"]
    if max(1, item.spec.shape.gang_size) > (share_of(tables, item.spec.submitter, "leases") or 0):
        hidden.append("WorkersBusy")
    yield from (reason for reason in of_workers if reason[0] not in hidden)
    yield "QuotaExceeded", _lease_reason(tables, item, standing.why if standing.is_making_room else "")


def _lease_reason(tables: Tables, item: Item, next_lease: str) -> str:
    """Explain that the item's submitter has too few leases left in its quota."""
    shape, whose = item.spec.shape, item.spec.submitter or OPERATOR
    most, size = share_of(tables, item.spec.submitter, "leases") or 0, shape.gang_size
    message = f"{whose} has a quota of {most} {'lease' if most == 1 else 'leases'}"
    if size > most:
        return f"{message}, but the item needs {size}: raise the quota"
    if not most:
        return f"{message}: raise the quota"
    if (held := tables.indexes.leased_of.get(item.spec.submitter, 0)) > most:
        advice = next_lease or f"wait for {held - most + max(1, size)} of them to be freed"
        return f"{message}, and holds {held}: {advice}, or raise the quota"
    if size > 1:
        left = max(0, leases_left(tables, item.spec.submitter, shape))
        advice = next_lease or "wait for other items to end"
        return f"{message} with {left} free, but the item needs {size}: {advice}, or raise the quota"
    return f"{message}, all in use: {next_lease or 'wait for one to end'}, or raise the quota"


def _held_until_wall_ms(tables: Tables, one: Item) -> int | None:
    """The item's ``not_before``, if the item still waits for it. It waits until a log entry carries a later time."""
    if one.wake_wall_ms not in (None, FOR_LEADER_WALL_MS) and one.wake_log_ms is None:
        return one.wake_wall_ms
    not_before_ms = one.spec.new.not_before_wall_ms
    return not_before_ms if not_before_ms is not None and not_before_ms > tables.wall_ms else None


def _dependency_reasons(tables: Tables, item: Item) -> Iterator[Reason]:
    waits: list[str] = []
    broken: list[str] = []
    for name in item.spec.dependencies:
        dependency = tables.dependency(item.spec, name)
        if dependency is None or dependency.state is WorkState.COMPLETED:
            continue
        message = f"{dependency.spec.work_id} ({dependency.state.value})"
        if dependency.state not in FINAL:
            waits.append(message)
        elif item.spec.new.on_dependency_failure != "run":
            broken.append(message)
    if waits:
        yield "DependencyWait", f"it waits for {', '.join(waits)}"
    if broken:
        yield "DependencyFailed", f"{', '.join(broken)}: retry the failed dependency, or cancel this item"
    if not waits and not broken:
        yield "DependencyWait", "its dependencies have finished: one of the next log entries will unblock it"


def _worker_reasons(
    tables: Tables, item: Item, rejections: dict[str, str], unhealthy: UnhealthyWorkers, standing: Standing
) -> Iterator[Reason]:
    """The reason why no registered worker can take the item now, if there is one."""
    workers = [node for node in tables.nodes.values() if node.is_worker]
    of_pools = "; ringraft pool list shows whether a pool rents such a machine" if tables.pools else ""
    if item.spec.shape.gang_size and any(rejections.get(node.node_id) in (None, *TEMPORARY) for node in workers):
        if (why := unsatisfiable_because(tables, item.spec.shape)) is not None:
            yield "Unsatisfiable", f"{why}: start more workers{of_pools}"
            return
    if any(rejections.get(node.node_id) in (None, STATE_TAKEN) for node in workers):
        return
    new, codes = item.spec.new, set(rejections.values())
    if not workers:
        advice = "ringraft pool list shows whether a pool rents one" if tables.pools else "start one"
        yield "NoMatchingWorker", f"no worker is registered yet: {advice}"
    elif (why := why_no_worker(item.spec.shape, len(workers), codes, tables.version)) is not None:
        yield "NoMatchingWorker", why
    elif codes == {"work_type"}:
        message = f"none of the {len(workers)} registered workers offers {new.work_type}"
        yield "NoMatchingWorker", f"{message}: start one that has an executor for it"
    elif codes <= UNOFFERED:
        advice = "set worker.allow_code: true on one" if NO_CODE in codes else "add the game, or declare an executor"
        yield "NoMatchingWorker", f"{unsatisfiable_because(tables, item.spec.shape)}: {advice}"
    elif codes <= {"work_type", "target_node"}:
        message = f"its target_node {new.target_node} is not registered as a worker that offers {new.work_type}"
        advice = "give it an executor for that" if str(new.target_node).lower() in tables.nodes else "start that node"
        yield "Unsatisfiable", f"{message}: {advice}, or add the item with another target_node"
    elif TOO_OLD in codes and not codes & TEMPORARY:
        older = [node_id for node_id, code in rejections.items() if code == TOO_OLD]
        release = max(FIRST_WITH_STATES, release_needed(tables, item.spec.shape))
        yield (
            "NoMatchingWorker",
            f"{'its game' if new.game else 'it'} needs release 0.{release} or later: upgrade {listed(older)}",
        )
    elif not codes & TEMPORARY:
        message = unsatisfiable_because(tables, item.spec.shape) or "no registered worker can run it"
        yield "Unsatisfiable", f"{message}: start a suitable worker, or add the item with other requirements{of_pools}"
    elif codes & {BUSY, RESERVED}:
        yield "WorkersBusy", standing.why
    elif GANG in codes:
        yield "GangWait", standing.why
    elif LEASES in codes:
        limit = tables.limits.node_leases_max
        message = f"every suitable worker that is up has reached its lease limit (node_leases_max of {limit})"
        yield "QuotaExceeded", f"{message}: start another worker"
    elif NODE_LIMIT in codes:
        full = [node_id for node_id, code in rejections.items() if code == NODE_LIMIT]
        message = f"every suitable worker that is up ({listed(full)}) has reached its limit for {new.work_type}"
        most = limit_of(tables, full[0].lower(), new.work_type)
        advice = "raise the limit, or start another worker" if most else "raise it with ringraft work limits"
        if standing.is_making_room:
            advice = standing.why
        yield "QuotaExceeded", f"{message} ({most} at {full[0]}): {advice}"
    else:
        yield "WorkersUnhealthy", _why_unavailable(tables, new.work_type, rejections, unhealthy)


def _why_unavailable(tables: Tables, work_type: str, rejections: dict[str, str], unhealthy: UnhealthyWorkers) -> str:
    states = [
        f"{word} ({listed(names)})"
        for word, of in (("down", DOWN), ("drained", DRAINING))
        if (names := [node_id for node_id, code in rejections.items() if code == of])
    ]
    closed = {name: unhealthy[name.lower()] for name, of in rejections.items() if of == UNHEALTHY}
    if stopping := [name for name, problem in closed.items() if not problem]:
        states.append(f"shutting down ({listed(stopping)})")
    problems = [f"{name} ({problem})" for name, problem in closed.items() if problem]
    states += [f"unhealthy: {listed(problems)}"] if problems else []
    out = [name for name, of in rejections.items() if of == OUT_OF_SERVICE]
    if out and (record := suspension_of(tables, out[0].lower(), work_type)) is not None:
        states.append(f"out of service ({listed(out)}; {explanation(record)})")
    advice = "undrain one" if DRAINING in rejections.values() or out else "repair one" if problems else "restart one"
    if avoided := [name for name, of in rejections.items() if of in (FAILED_IT, AVOIDED)]:
        message = f"it avoids {listed(avoided)}, and every other suitable worker is {' or '.join(states)}"
        return f"{message}: wait up to a minute for that to end, {advice}, or start another"
    return f"every suitable worker is {' or '.join(states)}: {advice}, or start another"


def _reservation(tables: Tables, shape: ShapeKey, node: NodeRecord, reserved: Mapping[str, ShapeKey]) -> str | None:
    """``RESERVED`` if the worker keeps the resources for such an item for another one."""
    node_id = node.node_id.lower()
    if node_id not in reserved:
        return None
    spare = FreeCapacity(tables, node_id, node.capabilities)
    spare.reserve(reserved[node_id])
    return None if spare.fits(shape) else RESERVED


def _silence_reasons(tables: Tables, one: Item) -> Iterator[Reason]:
    """The WorkerDown reason. A lease outlives the failure detector's verdict, because the worker may come back."""
    down = {name: node for name in one.holders() if (node := tables.nodes.get(name)) is not None and not node.is_up}
    if down and one.grant is not None:
        leases = one.members or (one.grant,)
        end_ms = min(each.expires_wall_ms for each in leases if each.node_id.lower() in down)
        names, since_ms = [node.node_id for node in down.values()], min(node.changed_wall_ms for node in down.values())
        who = f"its worker {names[0]} has" if len(names) == 1 else f"its workers {listed(names)} have"
        message = f"{who} gone silent (down since {rfc3339(since_ms)})"
        yield "WorkerDown", f"{message}; this attempt ends at {rfc3339(end_ms)} unless its lease is renewed"


def _turn_reasons(one: Item, competitors: Sequence[ClassKey]) -> Iterator[Reason]:
    """The FairShare reason: the submitters, or work types and variants, that are served before the item."""
    submitters = dict.fromkeys(key.submitter for key in competitors)
    others = [name or OPERATOR for name in submitters if name != one.spec.submitter]
    if others:
        yield "FairShare", f"fair-share scheduling serves other submitters first: {listed(others)}"
    elif competitors:
        names = listed(["/".join(part for part in key.type_and_variant if part) for key in competitors])
        yield "FairShare", f"fair-share scheduling serves other work types or variants first: {names}"


def _gang_reasons(one: Item, standing: Standing, *, is_explained: bool) -> Iterator[Reason]:
    if size := one.spec.shape.gang_size:
        yield "GangWait", f"it needs {size} workers at once" + ("" if is_explained else f"; {standing.why}")


def _order_reasons(position: int | None) -> Iterator[Reason]:
    """The LowerPriority reason: how many items of the same work type, variant and submitter go first."""
    if position is None:
        yield (
            "LowerPriority",
            f"more than {POSITION_SCAN_MAX} items of the same work type, variant and submitter go first",
        )
    elif position == 1:
        yield "LowerPriority", "1 item of the same work type, variant and submitter goes first"
    elif position > 1:
        yield "LowerPriority", f"{position} items of the same work type, variant and submitter go first"


def _campaign_reasons(tables: Tables, one: Item, fitting: Sequence[NodeRecord]) -> Iterator[Reason]:
    """The LowerPriority reason, if a campaign of the item's work type and variant has a higher priority."""
    for campaign in competing(tables):
        order = campaign.order
        if class_of(order) == class_of_shape(one.spec.shape) and order.priority > one.priority:
            if can_take(tables, shape_of(tables, order), fitting):
                yield "LowerPriority", f"items of the campaign {campaign.campaign_id} have priority {order.priority}"
                return


def out_of_service(tables: Tables, node_id: str | None = None) -> list[OutOfService]:
    """The workers that are out of service or on trial, or only ``node_id``, once for each work type."""
    wanted = None if node_id is None else node_id.lower()
    keys = sorted(key for key in tables.worker_faults if wanted in (None, key[0]))
    return [
        {
            "node_id": record.node_id,
            "work_type": record.work_type,
            "reason": f"{explanation(record)}: {record.error}",
            "since": rfc3339(record.since_wall_ms),
            "trial_at": rfc3339(record.until_wall_ms),
            "is_on_trial": tables.log_ms >= record.until_log_ms,
        }
        for key in keys
        if (record := tables.worker_faults[key]).suspensions
    ]


def capable_workers(tables: Tables, item: Item, unhealthy: UnhealthyWorkers) -> list[CapableWorker]:
    """The workers that could run the item now or after their current work, each with its number of leases."""
    return [
        {"node_id": node.node_id, "leases": len(tables.indexes.leases.get(name, ()))}
        for name, node in sorted(tables.nodes.items())
        if node.is_worker
        and _rejection(tables, item.spec.shape, node, unhealthy) in (None, LEASES, NODE_LIMIT, BUSY, STATE_TAKEN)
    ]


def _rejections(tables: Tables, one: Item, unhealthy: UnhealthyWorkers) -> dict[str, str]:
    """node id -> the first reason why that worker would not get the item. Workers without a reason are omitted."""
    workers = [node for node in tables.nodes.values() if node.is_worker]
    codes = {node.node_id: _rejection(tables, one.spec.shape, node, unhealthy) for node in workers}
    avoided = () if one.spec.retries is None else one.spec.retries.avoided
    asked = one.spec.new.avoided_nodes
    codes |= {name: AVOIDED if name.lower() in asked else FAILED_IT for name in codes if name.lower() in avoided}
    return {node_id: code for node_id, code in sorted(codes.items()) if code is not None}


def _rejection(tables: Tables, shape: ShapeKey, node: NodeRecord, unhealthy: UnhealthyWorkers) -> str | None:
    """The first reason why a worker would not get such an item."""
    name = node.node_id.lower()
    code = worker_refused_because(tables, shape, node)
    if code is not None:
        return code
    if not node.is_up:
        return DOWN
    if is_drained(tables, node.node_id):
        return DRAINING
    if name in unhealthy:
        return UNHEALTHY
    if suspension_of(tables, name, shape.work_type) is not None and not has_room(tables, name, shape.work_type):
        return OUT_OF_SERVICE
    if room_for(tables, node.node_id) < 1:
        return LEASES
    if not has_room(tables, name, shape.work_type):
        return NODE_LIMIT
    if state_holder(tables, shape) is not None:
        return STATE_TAKEN
    return None if FreeCapacity(tables, name, node.capabilities).has(shape) else BUSY


def _is_too_large(tables: Tables, gang: ShapeKey) -> bool:
    """Whether a gang needs more leases than its quota has, or more workers than are in service."""
    quota = share_of(tables, gang.submitter, "leases")
    workers = list(islice(able_workers(tables, gang), gang.gang_size))
    return len(workers) < gang.gang_size or (quota is not None and quota < gang.gang_size)


def _position(tables: Tables, item: Item, fitting: Sequence[NodeRecord]) -> int | None:
    """The number of ready items of the same work type, variant and submitter that go first.

    Returns None above ``POSITION_SCAN_MAX``.

    Only items that one of the ``fitting`` workers can run are counted. If ``fitting`` is empty or checking would
    exceed ``PAIR_CHECKS_MAX``, all items are counted. The scheduler gives out GPUs before CPUs.
    """
    own = sort_key(item)
    shapes = tables.indexes.classes[class_of_shape(item.spec.shape)].shapes
    do_ask = 0 < len(fitting) * len(shapes) <= PAIR_CHECKS_MAX
    goes_before_cpu_work = need_of(item.spec.new.requirements).gpus > 0
    ahead = 0
    for key, shape in shapes.items():
        if do_ask and not can_take(tables, key, fitting):
            continue
        if key.gang_size and key != item.spec.shape and _is_too_large(tables, key):
            continue
        if goes_before_cpu_work and not need_of(tables.requirements_of(key)).gpus:
            continue
        for place, _ in shape.ready:
            if place >= own:
                break
            ahead += 1
            if ahead > POSITION_SCAN_MAX:
                return None
    return ahead
