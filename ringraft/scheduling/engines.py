"""Whether an engine of continuous self-play goes on (``state.training.continuous``), when its worker asks.

It is stopped if its games are no longer wanted, or if the plan gives its place to other work.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import replace
from itertools import islice
from typing import Final, Literal, NamedTuple

from ringraft.scheduling.census import count_running
from ringraft.scheduling.scheduler import Scheduler
from ringraft.scheduling.weights import set_weight_of
from ringraft.scheduling.work import GPU
from ringraft.state.model import NewItem, Purpose
from ringraft.state.payloads import unpacked_map
from ringraft.state.queue.decide.restarts import may_restart
from ringraft.state.queue.scheduling.policy import FreeCapacity, is_drained, is_quarantined, limit_of, share_of
from ringraft.state.records import ACTIVE, CAMPAIGN_SOURCE, PAUSED, Item, source_of
from ringraft.state.tables import Tables
from ringraft.state.training import loops
from ringraft.state.training.campaign_items import next_item
from ringraft.state.training.campaigns import units_wanted
from ringraft.state.training.continuous import SELFPLAY, is_continuous, why_other_engine

QUEUE_LOOKED_AT_MAX: Final = 256
NOT_ACTIVE: Final = "its loop or campaign is paused or has ended"


class Engine(NamedTuple):
    """What a worker says of the engine that fills one of its items."""

    games: int
    """Those that the item has so far."""
    is_due: bool
    """Whether the item has what it waits for."""
    has_room: bool
    """Whether the worker can take a successor. It cannot while its uploads are behind."""
    switches_models: bool
    warm_up_ms: int
    """The time from its start to its first games, or until now. A stop loses about as much. At least ``report_s``."""
    worker_slots: int
    is_early: bool = False
    """Whether its item is of a round, and lacks games. It then needs no successor."""


class EngineDecision(NamedTuple):
    action: Literal["keep", "next", "stop"]
    why: str = ""
    """The reason for a stop."""
    queued: str = ""
    """The id of a successor from the queue. Empty if the item's campaign creates it."""


class _Unwanted(Exception):
    """The engine has no successor. The message says why."""


def decide(tables: Tables, scheduler: Scheduler, item: Item, engine: Engine, log_ms: int) -> EngineDecision:
    """Return what the worker should do with the engine of a running item."""
    try:
        if engine.is_early:
            return _decide_early(tables, scheduler, item, engine, log_ms)
        _check_worker(tables, item)
        _check_quota(tables, item)
        queued, following = _from_queue(tables, item) if item.spec.campaign is None else _report(tables, item, engine)
        is_other_model = _model_of(following) != _model_of(item.spec.new)
        if is_other_model and not engine.switches_models:
            raise _Unwanted("its run has another model, and its command has no {models_dir}")
    except _Unwanted as why:
        scheduler.note_stop(tables, item, log_ms)
        return EngineDecision("stop", str(why))
    if (decision := _give_way(tables, scheduler, item, engine, log_ms)) is not None:
        return decision
    if engine.is_due or is_other_model:
        return EngineDecision("next", queued=queued)
    return EngineDecision("keep")


def _decide_early(tables: Tables, scheduler: Scheduler, item: Item, engine: Engine, log_ms: int) -> EngineDecision:
    """Only a loop plays an item's missing games later. Raises _Unwanted."""
    may_stop = loops.purpose_of(item) is Purpose.PLAY and (engine.games > 0 or may_restart(item))
    if may_stop:
        _check_worker(tables, item)
        _check_quota(tables, item)
        # An item without games would return to the queue, so a pause waits for its first ones.
        if engine.games > 0 and (loop := loops.loop_of(tables, item)) is not None and loop.state == PAUSED:
            raise _Unwanted(NOT_ACTIVE)
    return _give_way(tables, scheduler, item, engine, log_ms, may_stop=may_stop) or EngineDecision("keep")


def _give_way(
    tables: Tables, scheduler: Scheduler, item: Item, engine: Engine, log_ms: int, *, may_stop: bool = True
) -> EngineDecision | None:
    """Return None if no other work gets the engine's place."""
    if not engine.has_room:
        return EngineDecision("keep")  # Its worker could not claim for a free slot either.
    taker = scheduler.taker_of(tables, item, engine.warm_up_ms, engine.worker_slots, log_ms, may_stop=may_stop)
    return None if taker is None else EngineDecision("stop", f"its slot goes to {taker}")


def _check_worker(tables: Tables, item: Item) -> None:
    """Raise _Unwanted if a claim of the item's worker would get no self-play."""
    assert item.grant is not None
    node_id, shape = item.grant.node_id.lower(), item.spec.shape
    if is_drained(tables, node_id):
        raise _Unwanted("its worker is drained")
    if SELFPLAY in tables.paused or is_quarantined(tables, shape):
        raise _Unwanted("self-play is paused or in quarantine")
    if (limit := limit_of(tables, node_id, SELFPLAY)) is not None:
        held = (tables.items[work_id] for work_id in tables.indexes.leases.get(node_id, ()))
        playing = [one for one in held if one.spec.new.work_type == SELFPLAY and not one.has_exited]
        if _is_in_excess(tables, item, playing, len(playing) - limit):
            raise _Unwanted(f"its worker's limit for self-play is {limit}")
    node = tables.nodes.get(node_id)
    if node is not None and (requirement := FreeCapacity(tables, node_id, node.capabilities).refuses(shape)):
        raise _Unwanted(f"its worker is refused by {requirement}")


def _check_quota(tables: Tables, item: Item) -> None:
    """Raise _Unwanted for the engines beyond a quota."""
    quota = share_of(tables, item.spec.submitter, "leases")
    if quota is not None and (excess := count_running(tables, item.spec.submitter) - quota) > 0:
        leased = (tables.items[work_id] for work_ids in tables.indexes.leases.values() for work_id in work_ids)
        own = (one for one in leased if one.spec.submitter == item.spec.submitter and not one.has_exited)
        if _is_in_excess(tables, item, own, excess):
            raise _Unwanted("its submitter runs more items than its quota of leases allows")


def _is_in_excess(tables: Tables, item: Item, running: Iterable[Item], excess: int) -> bool:
    """Return whether an engine is one of so many that must go.

    They are of paused loops, and then of those that have most for their weights. Within a loop they have the oldest
    items, which may be stopping.
    """
    assert item.grant is not None
    engines = {one.grant.token: one.spec for one in running if one.grant is not None and is_continuous(tables, one)}
    counts, order = Counter[tuple[str, str]](), []
    for token, spec in sorted(engines.items(), reverse=True):
        variant, source = f"{SELFPLAY}/{spec.shape.variant}", source_of(spec)
        held = counts[variant, source] / set_weight_of(tables, (GPU, spec.submitter, variant))
        order.append((not _is_paused(tables, source), -held, token))
        counts[variant, source] += 1
    return any(token == item.grant.token for *_, token in sorted(order)[: max(0, excess)])


def _is_paused(tables: Tables, source: str) -> bool:
    """Return whether the source is an endless loop or a campaign whose engines stop at their next reports."""
    if (loop := tables.loops.get(source)) is not None:
        return loop.is_endless and loop.state != ACTIVE
    campaign = tables.campaigns.get(source.removeprefix(CAMPAIGN_SOURCE))
    return campaign is not None and campaign.state != ACTIVE


def _report(tables: Tables, item: Item, engine: Engine) -> tuple[str, NewItem]:
    """Return no id, and the next item of a report's campaign. Raises _Unwanted."""
    assert item.spec.campaign is not None
    name, _, units = item.spec.campaign
    campaign = tables.campaigns.get(name)
    if campaign is None or campaign.state != ACTIVE:
        raise _Unwanted(NOT_ACTIVE)
    tally = tables.tallies[name]
    # The games in flight keep further engines from starting. They are no reason to stop one, which would lose them.
    if units_wanted(tables, campaign, replace(tally, open=engine.games)) == 0:
        raise _Unwanted("its loop or campaign wants no more games now")
    following = next_item(tables, campaign.order, tally, units)
    if (why := why_other_engine(tables, item, following)) is not None:
        is_resized = following.requirements != item.spec.new.requirements
        raise _Unwanted("its self-play has other requirements" if is_resized else why)
    return "", following


def _from_queue(tables: Tables, item: Item) -> tuple[str, NewItem]:
    """Return the id and the content of the first ready item that the engine can play. Raises _Unwanted.

    Those for which stops are decided come last. A job is preempted only while the named item still waits.
    """
    named = {one.item.lower() for one in tables.logged_reservations if one.stops}
    ready = islice(tables.indexes.ready_of(item.spec.shape, source_of(item.spec)), QUEUE_LOOKED_AT_MAX)
    for work_id in sorted((work_id for _, work_id in ready), key=named.__contains__):
        following = tables.items[work_id]
        is_alike = following.spec.new.group == item.spec.new.group and following.spec.campaign is None
        if is_alike and why_other_engine(tables, item, following.spec.new) is None:
            return work_id, following.spec.new
    raise _Unwanted("it has played the games that were asked for")


def _model_of(new: NewItem) -> object:
    return unpacked_map(new.config).get("model")
