"""The lasting conditions that receivers are told of. Each function reads how things are now, and remembers nothing."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from ringraft.base.topics import page_of
from ringraft.membership.machines import Machine
from ringraft.pools.status import PoolProblem
from ringraft.settings.tree import NotifySettings
from ringraft.state.commands import AddNotice
from ringraft.state.decide.item import shortened
from ringraft.state.loops import campaign_id
from ringraft.state.records import ACTIVE, PAUSED, ShapeKey
from ringraft.state.scheduling.campaigns import shape_of
from ringraft.state.scheduling.policy import is_quarantined
from ringraft.state.scheduling.stuck import why_waits
from ringraft.state.scheduling.suspension import explanation
from ringraft.state.tables import Tables

SETTLE_S: Final = 5.0
"""A loop whose last attempts are running may still fail, and is then told of only once."""
LISTED_MAX: Final = 8
LINE_CHARS_MAX: Final = 230
DISK_CODES: Final = ("disks_full", "disk_filling")
POOL_TITLES: Final = {
    "pool_budget_low": "has nearly spent its budget",
    "pool_budget_spent": "has spent its budget",
    "pool_paused": "has paused itself",
    "pool_not_deleted": "cannot give a machine back",
    "pool_provider": "cannot use its provider",
    "pool_other_account": "has machines of another account",
    "pool_no_offer": "finds no machine to rent",
    "pool_queue_stuck": "has a machine that is stuck",
    "pool_worker_down": "has a machine whose worker is down",
}
POOL_PASSING_CODES: Final = ("pool_provider", "pool_no_offer", "pool_worker_down")
"""Unless they are urgent, these often pass by themselves, and are told only after ``notify.stuck_s``."""
FORECAST_KEYS: Final = ("disks:filling", "disks:urgent")
FORECAST_CLEAR_S: Final = 21_600.0
"""A forecast wavers, and a new leader has none at first. It counts as gone only after this long."""
WORKER_DISK_S: Final = 60.0
"""A worker gets this long to make room in its cache."""


class Condition(NamedTuple):
    topic: str
    keys: tuple[str, ...]
    """One for each degree that it has reached, the worst last. It is told when it reaches a new degree."""
    title: str
    text: str
    page: str
    after_s: float = 0.0
    """How long it must have lasted."""


def notice_of(conditions: Sequence[Condition]) -> AddNotice:
    """One notice for conditions of one topic."""
    first, keys = conditions[0], tuple(key for one in conditions for key in one.keys)
    if len(conditions) == 1:
        return AddNotice(first.topic, first.title, first.text, first.page, keys)
    lines = [shortened(f"{one.title}: {one.text}", LINE_CHARS_MAX) for one in conditions[:LISTED_MAX]]
    to_page = first.page if all(one.page == first.page for one in conditions) else ""
    return AddNotice(first.topic, f"{first.title}, and {len(conditions) - 1} more", "\n".join(lines), to_page, keys)


def of_work(tables: Tables, settings: NotifySettings) -> Iterator[Condition]:
    """Loops that cannot go on, quarantines that hold other items, and campaigns that have paused themselves."""
    of_loops: set[tuple[str, str]] = set()
    for name, loop in tables.loops.items():
        live = [tables.items[work_id] for work_id in tables.indexes.loop_items.get(name, ())]
        shapes = {item.spec.shape for item in live if not item.is_leased}
        if loop.order is not None and not loop.has_ended:
            train = loop.order.train
            is_due = tables.tallies[campaign_id(train)].fresh >= (train.games or 0)
            shapes |= {shape_of(tables, order) for order in (loop.order.play, train) if is_due or order is not train}
        of_loops |= {shape[:2] for shape in shapes}
        if loop.state != ACTIVE:
            continue
        title, to_page = f"Loop {name} ({loop.key}) is stuck", page_of("plan", "loop", name)
        if held := min((shape[:2] for shape in shapes if is_quarantined(tables, shape)), default=None):
            key = f"quarantine:{name}:{tables.faults[held].since_wall_ms}"
            yield Condition("loop_failed", (f"stuck:{name}", key), title, _quarantine(tables, held), to_page, SETTLE_S)
        elif why := next((f"Its item {one.spec.work_id} is {one.waiting}" for one in live if one.waiting), None):
            yield Condition("loop_failed", (f"stuck:{name}",), title, why, to_page, settings.stuck_s)
        elif why := _why_stuck(tables, shapes):
            yield Condition("loop_failed", (f"stuck:{name}",), title, why, to_page, settings.stuck_s)
    waiting = {key[:2] for key, one in tables.indexes.classes.items() if one.ready}
    for held in (waiting | {key[:2] for key in tables.indexes.open_campaigns}) & tables.faults.keys() - of_loops:
        if (since_ms := tables.faults[held].since_wall_ms) is not None:
            key, title = f"quarantine:{held[0]}/{held[1]}:{since_ms}", f"{held[0]}/{held[1]} is in quarantine"
            yield Condition("group_failed", (key,), title, _quarantine(tables, held), "failures", SETTLE_S)
    for name, campaign in tables.campaigns.items():
        has_failed = tables.tallies[name].failures >= tables.limits.campaign_failures_max
        if campaign.state == PAUSED and not campaign.order.loop and has_failed:
            key, title = f"campaign:{name}:{campaign.changed_wall_ms}", f"Campaign {campaign.campaign_id} is paused"
            yield Condition("group_failed", (key,), title, campaign.why, "campaigns")


def _why_stuck(tables: Tables, shapes: Iterable[ShapeKey]) -> str | None:
    # Whoever pauses a work type knows of it, and full disks have their own topic.
    found = ((one[0], why_waits(tables, one)) for one in shapes if one[0] not in tables.paused)
    return min((f"Its {work_type} items wait: {why}" for work_type, why in found if why), default=None)


def _quarantine(tables: Tables, key: tuple[str, str]) -> str:
    fault = tables.faults[key]
    return f"{key[0]}/{key[1]} is in quarantine after {fault.failures} failures in a row: {fault.error}"


def of_nodes(tables: Tables, machines: Sequence[Machine], settings: NotifySettings) -> Iterator[Condition]:
    """Workers that are out of service, and voters that are down."""
    out = {name: one for (name, _), one in tables.worker_faults.items() if one.suspensions}
    for name, one in out.items():
        title, to_page = f"Worker {one.node_id} is out of service", page_of("machines", node=one.node_id)
        yield Condition("out_of_service", (f"out_of_service:{name}",), title, explanation(one), to_page)
    up = {one.member.node_id.lower() for one in machines if one.is_up}
    voters = {name: one for name, one in tables.voters.items() if one.is_voter}
    spare = len(voters.keys() & up) - (len(voters) // 2 + 1)
    for name in sorted(voters.keys() - up):
        text = f"{len(voters.keys() & up)} of {len(voters)} voters are up."
        text += "" if spare > 0 else " If another one fails, the cluster stops, and cannot send a message about that."
        title = f"Voter {voters[name].node_id} is down"
        yield Condition("voter_down", (f"voter_down:{name}",), title, text, "cluster", settings.voter_down_s)


def of_gpus(machines: Sequence[Machine], settings: NotifySettings) -> Iterator[Condition]:
    """The GPUs that are paid for and idle, as one condition that is told again when their number has doubled."""
    count, cost, names = 0, 0.0, []
    for one in machines:
        idle = sum(gpu.is_idle and (gpu.measures["idle_s"] or 0) >= settings.idle_s for gpu in one.gpus)
        if idle and one.is_up and one.cost_per_hour:
            count, cost = count + idle, cost + one.cost_per_hour * idle / len(one.gpus)
            names.append(one.member.node_id)
    if count:
        keys = tuple(f"idle_gpus:{1 << power}" for power in range(count.bit_length()))
        span = f"{settings.idle_s / 60:.0f} minutes" if settings.idle_s >= 120 else f"{settings.idle_s:g} s"
        listed = ", ".join(names[:LISTED_MAX]) + (", …" if len(names) > LISTED_MAX else "")
        title = "1 paid GPU is idle" if count == 1 else f"{count} paid GPUs are idle"
        yield Condition(
            "idle_gpus", keys, title, f"Idle for {span} or more, at ${cost:.2f} an hour: {listed}", "machines"
        )


def of_pools(tables: Tables, problems: Iterable[PoolProblem], settings: NotifySettings) -> Iterator[Condition]:
    """Budgets that run out, and pools that cannot rent or go on paying. A raised budget is a new one."""
    for one in problems:
        budget = tables.pools[one.pool].order.budget_micros if "budget" in one.code else ""
        codes = ("pool_budget_low", one.code) if one.code == "pool_budget_spent" else (one.code,)
        title = f"Pool {one.pool} {POOL_TITLES.get(one.code, 'needs attention')}"
        keys = tuple(f"{code}:{one.pool}:{budget}" for code in codes)
        after_s = settings.stuck_s if one.code in POOL_PASSING_CODES and not one.is_urgent else 0.0
        yield Condition("budget", keys, title, f"{one.detail}; {one.fix}", "machines", after_s)


def of_disks(tables: Tables, files: Mapping[str, Any]) -> Iterator[Condition]:
    """``files`` is the status of the file replication."""
    for one in files["problems"]:
        if one["code"] in DISK_CODES:
            degree = 3 if one["code"] == "disks_full" else 2 if one["is_urgent"] else 1
            keys = (*FORECAST_KEYS, "disks:full")[:degree]
            title = "The disks of the voters are full" if degree == 3 else "A disk is filling up"
            yield Condition("disk", keys, title, f"{one['detail']}; {one['fix']}", "files")
    for node in files["nodes"]:
        if node["is_short"] and node["is_up"]:
            name, text = node["node_id"], f"It has {node['room_bytes'] >> 20:,} MiB left for files."
            key, after_s = f"disk:{name.lower()}", 0.0 if name.lower() in tables.voters else WORKER_DISK_S
            yield Condition("disk", (key,), f"The disk of {name} is nearly full", text, "files", after_s)
