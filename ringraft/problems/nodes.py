"""The problems of voters, workers and GPUs."""

from __future__ import annotations

from collections.abc import Collection, Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final

from ringraft.base.clock import STEP_LASTS_S
from ringraft.games.releases import OLDEST_SUPPORTED, is_unsupported_worker
from ringraft.membership.base import (
    FULL_DISK_KEY,
    GPU_FAULT_KEY,
    HEALTH_FAULT_KEY,
    UNENFORCED_KEY,
    MemberState,
    health_faults,
)
from ringraft.membership.machines import IDLE_PERCENT, GpuUse, Machine
from ringraft.problems.problem import ERROR, HEALTH_FIXES, INFO, WARNING, Notice, Problem, counted, listed, then_check
from ringraft.requests.topics import page_of
from ringraft.responses.cluster import QuotaRefusal
from ringraft.responses.problem_kinds import Kind
from ringraft.scheduling.speeds import keeps_being_late
from ringraft.settings.tree import NotifySettings
from ringraft.state.pools.machines import DELETING, DRAINING, is_given_back
from ringraft.state.queue.scheduling.suspension import explanation
from ringraft.state.records import NodeRecord, WorkerFaultRecord
from ringraft.state.tables import Tables

UNHEALTHY_S: Final = 60.0
"""A worker gets this long to become healthy again, for example by making room in its cache."""
UNUSED_S: Final = 300.0
"""A program gets this long to load its data and start on its GPU, unless ``notify.idle_s`` is shorter."""
REASON_CHARS_MAX: Final = 200
VOTER_CHECKS: Final = {
    "archive": ERROR,
    "links": ERROR,
    "loops": ERROR,
    "history": WARNING,
    "disk": WARNING,
    "gpus": WARNING,
}
"""The checks of a voter's ``/health`` that no other kind of problem covers."""


def once_per_pool(tables: Tables, problems: Iterable[Problem], settings: NotifySettings) -> Iterator[Problem]:
    """A pool replaces its bad machines. So their faults send one notice for the pool, and only if they last."""
    for one in problems:
        if one.notice is not None and (machine := tables.machines.get(one.subject.lower())) is not None:
            notice = one.notice._replace(keys=(f"{one.kind}:pool:{machine.pool}",), after_s=settings.stuck_s)
            yield replace(one, notice=notice)
        else:
            yield one


def voters_down(
    tables: Tables, machines: Sequence[Machine], unlinked: Collection[str], settings: NotifySettings
) -> Iterator[Problem]:
    """The leader has no Raft link to the voters in ``unlinked``. Receivers wait for the failure detector."""
    voters = {name: one.node_id for name, one in tables.voters.items() if one.is_voter}
    dead = voters.keys() - {one.member.node_id.lower() for one in machines if one.is_up}
    down = dead | {name for name, node_id in voters.items() if node_id in unlinked}
    up = len(voters) - len(down)
    spare = up - (len(voters) // 2 + 1)
    risk = f"{counted(spare, 'more failure')} can be tolerated"
    risk = risk if spare > 0 else "the next failure stops writes and notifications"
    for name in sorted(down):
        node_id, record = voters[name], tables.nodes.get(name)
        cause = f"no answer from {node_id}, so {up} of {len(voters)} voters are up, and {risk}"
        fix = f"start {node_id}, or replace it; see ringraft node members list"
        notice = None
        if name in dead:
            notice = Notice("voter_down", f"Voter {node_id} is down", (f"voter_down:{name}",), settings.voter_down_s)
        since_ms = None if record is None or record.is_up else record.changed_wall_ms
        yield Problem(Kind.VOTER_DOWN, node_id, ERROR, cause, fix, "cluster", since_ms, notice)


def failed_check(node_id: str, name: str, detail: str) -> Iterator[Problem]:
    """A failed check of a voter's ``/health``."""
    if name in VOTER_CHECKS:
        fix = then_check(HEALTH_FIXES.get(name, HEALTH_FIXES["log"]))
        yield Problem(Kind.VOTER_UNHEALTHY, node_id, VOTER_CHECKS[name], f"{node_id}, {name}: {detail}", fix, "cluster")


def overload(node_id: str, name: str, detail: str) -> Iterator[Problem]:
    """A failed check of a voter's ``/health`` that is about its requests."""
    if name == "load":
        yield Problem(Kind.OVERLOADED, node_id, ERROR, f"{node_id} {detail}", then_check(HEALTH_FIXES[name]), "cluster")
    elif name == "limits":
        yield Problem(
            Kind.LIMIT_REACHED, node_id, ERROR, f"{node_id} {detail}", then_check(HEALTH_FIXES[name]), "cluster"
        )


def stepped_clock(node_id: str, ahead_s: float) -> Iterator[Problem]:
    """The leader's system clock is ``ahead_s`` from the time that the leader goes on using."""
    if ahead_s:
        cause = f"the clock of {node_id} has jumped {abs(ahead_s):,.0f} s {'ahead' if ahead_s > 0 else 'back'}"
        fix = then_check(f"if that is wrong, correct it before the cluster follows it in {STEP_LASTS_S / 60:g} minutes")
        yield Problem(Kind.CLOCK_JUMPED, node_id, WARNING, cause, fix, "cluster")


def forgotten_workers(tables: Tables, members: Iterable[str]) -> list[NodeRecord]:
    """The workers that are down according to the log, and that this voter has not heard of since it started."""
    known = {node_id.lower() for node_id in members}
    unknown = (one for name, one in tables.nodes.items() if name not in known)
    return [one for one in unknown if one.is_worker and not one.is_up and not one.has_left]


def workers_down(tables: Tables, machines: Sequence[Machine]) -> Iterator[Problem]:
    """Those that the log still has. Of the others it is unknown whether a pool gave them back."""
    found = [one.member.node_id for one in machines if one.member.state is MemberState.DEAD]
    found += [one.node_id for one in forgotten_workers(tables, (one.member.node_id for one in machines))]
    dead = (name for name in found if name.lower() in tables.nodes)
    if names := [name for name in dead if name.lower() not in tables.voters and not is_given_back(tables, name)]:
        records = (tables.nodes[name.lower()] for name in names)
        since_ms = min((one.changed_wall_ms for one in records if not one.is_up), default=None)
        cause, page = f"{counted(len(names), 'worker')} down: {listed(names)}", page_of("machines", show="down")
        yield Problem(Kind.WORKERS_DOWN, "", WARNING, cause, "restart them; see ringraft node list", page, since_ms)


def unhealthy_workers(machines: Sequence[Machine]) -> Iterator[Problem]:
    members = {one.member.node_id.lower(): one.member for one in machines}
    for name, fault in health_faults(members).items():
        node_id = members[name].node_id
        notice = Notice("out_of_service", f"Worker {node_id} is unhealthy", after_s=UNHEALTHY_S)
        cause, page = f"{node_id} takes no work: {fault}", page_of("machines", node=node_id)
        fix = then_check(HEALTH_FIXES["machine"])
        yield Problem(Kind.WORKER_UNHEALTHY, node_id, ERROR, cause, fix, page, notice=notice)


def withdrawn_gpus(machines: Sequence[Machine]) -> Iterator[Problem]:
    """Those of workers that go on with other work. An unhealthy worker has a problem of its own."""
    for member in (one.member for one in machines if one.is_up):
        if (fault := member.resources.get(GPU_FAULT_KEY)) and not member.resources.get(HEALTH_FAULT_KEY):
            node_id = member.node_id
            notice = Notice("out_of_service", f"Worker {node_id} has withdrawn a GPU", after_s=UNHEALTHY_S)
            cause, page = f"{node_id} has withdrawn a GPU: {fault}", page_of("machines", node=node_id)
            fix = "unless a pool replaces the machine, repair or free the GPU, and check again: ringraft status"
            yield Problem(Kind.GPU_WITHDRAWN, node_id, WARNING, cause, fix, page, notice=notice)


def full_disks(machines: Sequence[Machine]) -> Iterator[Problem]:
    """A worker reports such a disk for an hour, because removing the failed attempt's files often frees it again."""
    for member in (machine.member for machine in machines if machine.is_up):
        if disk := member.resources.get(FULL_DISK_KEY):
            node_id = member.node_id
            notice = Notice("disk", f"An item has run out of disk space on {node_id}")
            fix = "free or enlarge that disk, or let the program write less; see ringraft work list --state FAILED"
            cause, page = f"an item has failed, and {disk}", page_of("machines", node=node_id)
            yield Problem(Kind.WORKER_DISK_FULL, node_id, WARNING, cause, fix, page, notice=notice)


def unenforced_limits(machines: Sequence[Machine]) -> Iterator[Problem]:
    """One for all such workers, because a pool gives its machines the same settings."""
    if found := [one.member for one in machines if one.is_up and one.member.resources.get(UNENFORCED_KEY)]:
        first, others = found[0], [one.node_id for one in found[1:]]
        cause = f"{first.node_id} cannot enforce {str(first.resources[UNENFORCED_KEY])[:REASON_CHARS_MAX]}"
        cause += f", nor can {listed(others)} enforce theirs" if others else ""
        fix = "remove the settings, or use a systemd unit with Delegate=yes, as from ringraft fleet unit --worker"
        yield Problem(Kind.LIMITS_NOT_ENFORCED, "", WARNING, cause, fix, page_of("machines", node=first.node_id))


def workers_out_of_service(tables: Tables, machines: Sequence[Machine]) -> Iterator[Problem]:
    """A worker that is on trial gets work again, and one that is down costs nothing more by being out of service."""
    out: dict[str, list[WorkerFaultRecord]] = {}
    for (name, _), record in tables.worker_faults.items():
        if record.suspensions:
            out.setdefault(name, []).append(record)
    up = {one.member.node_id.lower() for one in machines if one.is_up}
    for name, records in out.items():
        held = [one for one in records if tables.log_ms < one.until_log_ms]
        node_id, types = records[0].node_id, listed(sorted(one.work_type for one in held or records))
        record = (held or records)[0]
        cause = f"{node_id} {'out of service' if held else 'on trial'} for {types}: {explanation(record)}"
        fix = f"repair it, then restart it or run ringraft node undrain {node_id}"
        severity = INFO if name not in up else ERROR if held else WARNING
        notice = Notice("out_of_service", f"Worker {node_id} is out of service", (f"out_of_service:{name}",))
        page, since_ms = page_of("machines", node=node_id), min(one.since_wall_ms for one in records)
        problem = Problem(Kind.WORKER_OUT_OF_SERVICE, node_id, severity, cause, fix, page, since_ms, notice)
        yield problem.quoting(record.work_type, record.error)


def unsupported_workers(tables: Tables) -> Iterator[Problem]:
    if names := sorted(node.node_id for node in tables.nodes.values() if node.is_up and is_unsupported_worker(node)):
        cause = f"workers from before release 0.{OLDEST_SUPPORTED} get no items: {listed(names)}"
        fix = "upgrade them; those that were installed from a voter upgrade themselves"
        yield Problem(Kind.WORKER_OUT_OF_SERVICE, "", WARNING, cause, fix, page_of("machines", node=names[0]))


def late_workers(tables: Tables, machines: Sequence[Machine]) -> Iterator[Problem]:
    """They slow nothing down, but they may be paid for."""
    if names := [one.member.node_id for one in machines if one.is_up and keeps_being_late(tables, one.member.node_id)]:
        cause = f"too slow to finish games before their copies on faster workers: {listed(names)}"
        fix = f"raise the loop's num_games so that every slot has work, or run ringraft node drain {names[0]}"
        yield Problem(Kind.WORKERS_LATE, "", INFO, cause, fix, page_of("machines", node=names[0]))


def over_quota(refusals: Sequence[QuotaRefusal]) -> Iterator[Problem]:
    """One for each worker that a voter has lately refused."""
    limits: dict[str, set[str]] = {}
    for one in refusals:
        limits.setdefault(one["node_id"], set()).add(f"{one['setting']} ({one['limit']})")
    for node_id, exceeded in sorted(limits.items()):
        cause = f"{node_id} is over {' and '.join(sorted(exceeded))}, so voters refuse what it sends beyond that"
        fix = f"raise the setting on the voters if the work needs it, or run ringraft node ban {node_id}"
        notice = Notice("out_of_service", f"Worker {node_id} is over its quota")
        page = page_of("machines", node=node_id)
        yield Problem(Kind.WORKER_OVER_QUOTA, node_id, WARNING, cause, fix, page, notice=notice)


def drained_nodes(tables: Tables, machines: Sequence[Machine]) -> Iterator[Problem]:
    leaving = {name for name, rented in tables.machines.items() if rented.state in (DRAINING, DELETING)}
    up = (name for one in machines if one.is_up and (name := one.member.node_id.lower()) not in leaving)
    if records := [tables.drained[name] for name in up if name in tables.drained and name not in tables.distrusts]:
        cause = f"drained, so given no work: {listed([one.node_id for one in records])}"
        fix, since_ms = f"run ringraft node undrain {records[0].node_id}", min(one.since_wall_ms for one in records)
        yield Problem(
            Kind.NODES_DRAINED, "", INFO, cause, f"to go on, {fix}", page_of("machines", q="drained"), since_ms
        )


def distrusted_nodes(tables: Tables, machines: Sequence[Machine]) -> Iterator[Problem]:
    """Those that are up. The datasets go on listing the others."""
    for machine in machines if tables.distrusts else ():
        if machine.is_up and (one := tables.distrusts.get(machine.member.node_id.lower())) is not None:
            cause = f"{one.node_id} is banned, so it gets no work, and its games and results do not count"
            fix, page = f"stop it, or run ringraft node unban {one.node_id}", page_of("machines", node=one.node_id)
            cause += f": {one.why}" if one.why else ""
            yield Problem(Kind.NODE_DISTRUSTED, one.node_id, INFO, cause, fix, page, one.wall_ms)


def is_unused(gpu: GpuUse, settings: NotifySettings) -> bool:
    return (gpu.measures["unused_s"] or 0) > min(UNUSED_S, settings.idle_s)


def unused_gpus(
    machines: Sequence[Machine], settings: NotifySettings, loop_items: Container[str] = ()
) -> Iterator[Problem]:
    """The GPUs that programs have leased and leave idle. One for all, because the cause is mostly the program.

    While most leased GPUs are in use, one of ``loop_items`` that leaves its GPU idle hangs, which has its own cure.
    """
    gpus = [(machine, gpu) for machine in machines if machine.is_up for gpu in machine.gpus]
    unused = [(machine, gpu) for machine, gpu in gpus if is_unused(gpu, settings)]
    if not unused:
        return
    names = list(dict.fromkeys(machine.member.node_id for machine, _ in unused))
    title = f"{counted(len(unused), 'GPU')} leased and not used"
    cause = f"{title}, with a load below {IDLE_PERCENT} %: {listed(names)}"
    work_id = next((work_id for _, gpu in unused for work_id in gpu.work_ids), None)
    command = "ringraft work list" if work_id is None else f"ringraft work logs {work_id}"
    fix = f"see whether the program hangs or runs on the CPU: {command}"
    leased = sum(bool(gpu.work_ids) for _, gpu in gpus)
    timed = []
    for machine, gpu in unused:
        is_hang = 2 * len(unused) < leased and all(work_id.lower() in loop_items for work_id in gpu.work_ids)
        if machine.cost_per_hour and not is_hang:
            timed.append(f"{machine.member.node_id}:{gpu.index}")
    notice = None
    if timed:
        notice = Notice("idle_gpus", title, after_s=max(0, settings.idle_s - UNUSED_S), timed=tuple(timed))
    yield Problem(Kind.GPUS_UNUSED, "", WARNING, cause, fix, page_of("machines", node=names[0]), notice=notice)


def idle_gpus(
    machines: Sequence[Machine], settings: NotifySettings, lockstep: str = "", reserved: Mapping[str, str] | None = None
) -> Iterator[Problem]:
    """The GPUs that are paid for and idle. Receivers are notified again when their number has doubled.

    ``lockstep`` names a running loop whose self-play waits, if any. ``reserved`` has the item for which a
    worker (lower-case id) makes room.
    """
    count, cost, names, holders = 0, 0.0, [], []
    for machine in machines:
        gpus = [gpu for gpu in machine.gpus if gpu.is_idle and (gpu.measures["idle_s"] or 0) >= settings.idle_s]
        idle = sum(not is_unused(gpu, settings) for gpu in gpus)
        if idle and machine.is_up and machine.cost_per_hour and not machine.member.resources.get(GPU_FAULT_KEY):
            holders += [work_id for gpu in gpus for work_id in gpu.work_ids]
            count, cost = count + idle, cost + machine.cost_per_hour * idle / len(machine.gpus)
            names.append(machine.member.node_id)
    if count:
        keys = tuple(f"idle_gpus:{1 << power}" for power in range(count.bit_length()))
        span = f"{settings.idle_s / 60:.0f} minutes" if settings.idle_s >= 120 else f"{settings.idle_s:g} s"
        title = "1 paid GPU is idle" if count == 1 else f"{count} paid GPUs are idle"
        cause = f"{title} for {span} or more, at ${cost:.2f} an hour: {listed(names)}"
        fix, notice = "add work, or give the machines back: ringraft node list", Notice("idle_gpus", title, keys)
        if lockstep:
            fix = "if older games will do, change the play_ahead=false or max_lag=0 that holds self-play back; "
            fix += f"see ringraft loop status {lockstep} -o wide"
        for name in names:
            if large := (reserved or {}).get(name.lower()):
                fix = f"{name} makes room for {large}: wait, or add a worker; see ringraft work list --node {name}"
        if holders:
            fix = f"an item holds one, and may still be in its setup: ringraft work logs {holders[0]}"
        yield Problem(Kind.IDLE_GPUS, "", WARNING, cause, fix, "machines", notice=notice)
