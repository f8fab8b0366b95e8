"""The commands that users give a training loop, and the changes to a loop that all its commands share.

An endless loop has a self-play campaign and a training campaign. A loop with an end has a chain of steps, and its
record is created with the first. Every end goes through ``LoopChanges.end``, so it has exactly one event.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Self

import msgpack

from ringraft.bounds import COUNT_MAX
from ringraft.payloads.plans import PlanConfig
from ringraft.state.cluster.decide.voter import try_again
from ringraft.state.model import LOOP_PREFIX, PENDING, Done, NewItem, Origin, Purpose, Rejected, WorkState
from ringraft.state.payloads import unpacked_map
from ringraft.state.queue.decide.add import NewItems
from ringraft.state.queue.decide.control import key_lifetime
from ringraft.state.queue.decide.failing_workers import after_repair
from ringraft.state.queue.decide.item import cancelled, item_event_data, place
from ringraft.state.queue.decide.retries import avoiding, with_all_attempts, with_retries
from ringraft.state.queue.decision import Decision, EntryContext, PendingEvent, RecordId, decides
from ringraft.state.queue.records import ACTIVE, PAUSED, Item
from ringraft.state.training import changes, loops
from ringraft.state.training import commands as ops
from ringraft.state.training.datasets import key_of
from ringraft.state.training.decide import campaign
from ringraft.state.training.decide.change import differences, with_new_loop, with_settings
from ringraft.state.training.decide.promotion import GAMES, PLAN_TYPE
from ringraft.state.training.failed_items import after_resume
from ringraft.state.training.games import with_game
from ringraft.state.training.protection import stop_cause
from ringraft.state.training.records import (
    CANCELLED,
    DONE,
    FAILED,
    LeagueRecord,
    LoopRecord,
    StopCause,
    TrainingTables,
    UsageRecord,
)
from ringraft.state.training.results import PLAN_ATTEMPTS, PLAN_PRIORITY

LOOPS_MAX = 256
"""The most loops that have a record. The one that ended first makes room for a new one."""
WHY_CHARS_MAX = 1200
AUTHORS_SINCE = 10
"""The version since which an endless loop's items name who has started it."""
STAGES = (GAMES, "training", "evaluation")
"""The work types whose time is counted, in the order of ``UsageRecord.busy_ms``."""


@decides(ops.StartLoop)
def start(tables: TrainingTables, op: ops.StartLoop, at: EntryContext) -> Decision | Rejected:
    if op.loop_id in tables.loops or not op.loop_id.startswith(LOOP_PREFIX) or "." in op.loop_id:
        return Rejected("conflict", f"{op.loop_id} cannot be the id of a new loop: start it with another key")
    play = op.order.play
    record = LoopRecord(op.loop_id, play.class_key, play.experiment, op.settings, at.wall_ms, at.wall_ms, by=op.by)
    loop = LoopChanges.new(tables, at, replace(record, order=op.order, has_opening=True, trained=op.trained))
    if loop is None:
        return Rejected("queue_full", f"{LOOPS_MAX} loops have not ended, which is the limit: cancel one first")
    if op.league is not None:
        loop.records["league", op.loop_id] = LeagueRecord(op.loop_id, op.league)
    return loop.open_campaigns() or loop.answer("started")


@decides(ops.ControlLoop)
def control(tables: TrainingTables, op: ops.ControlLoop, at: EntryContext) -> Decision | Rejected:
    loop = _changeable(tables, op.loop_id, at)
    if isinstance(loop, Rejected):
        return loop
    state = loop.record.state
    if op.action == "resume":
        return loop.resume() or loop.answer("resumed")
    if state == FAILED:
        message = f"{op.loop_id} is already failed: resume it, or start another loop"
        return Rejected("already_final", message, members={"state": state})
    if op.action == "cancel":
        loop.end(CANCELLED, f"cancelled by {op.by}" if op.by else "")
        return loop.answer("cancelled", count=len(loop.items))
    if op.action != "pause":
        return Rejected("invalid_field", f"{op.action} is none of pause, resume and cancel")
    if state == ACTIVE:
        loop.set_state(PAUSED, "LOOP_PAUSED")
    return loop.answer("paused")


@decides(ops.ChangeLoop)
def change(tables: TrainingTables, op: ops.ChangeLoop, at: EntryContext) -> Decision | Rejected:
    loop = _changeable(tables, op.loop_id, at)
    if isinstance(loop, Rejected):
        return loop
    record = loop.record
    if op.basis != record.changes or (op.order is not None) != record.is_endless:
        return try_again(f"{op.loop_id} was changed meanwhile")
    if len(op.changes) > tables.limits.payload_bytes_max:
        return Rejected("too_large", f"the changes have {len(op.changes)} bytes, more than payload_bytes_max")
    for order in () if op.order is None else (op.order.play, op.order.train):
        if (fault := campaign.order_fault(tables, order)) is not None:
            return fault
        if key_of(order) != record.key or order.loop != record.loop_id:
            return Rejected("conflict", f"{op.loop_id} trains {record.key}, not {key_of(order)}: start another loop")
        known = tables.campaigns.get(loops.campaign_id(order))
        if known is not None and not record.has_ended:
            loop.records["campaign", known.campaign_id] = replace(known, order=order, changed_wall_ms=at.wall_ms)
    loop.record = replace(record, changes=op.changes, order=op.order, changed_wall_ms=at.wall_ms)
    loop.forget_worker_failures()
    loop.forget_member_failures()
    if tables.version < changes.CHANGES_SINCE:
        loop.emit("LOOP_CHANGED")
        return loop.answer("set")
    found = differences(tables, record, changes.given_settings(loop.record))
    loop.records |= with_settings(tables, record, found, op.by, at)
    loop.emit("LOOP_CHANGED", settings=[one.view() for one in found], text=changes.stored_text(found), by=op.by)
    decision = loop.answer("set")
    if op.lifts_budget and stop_cause(record) is StopCause.BUDGET:
        decision.then = [ops.ControlLoop(op.loop_id, "resume", op.by)]
    return decision


def _changeable(tables: TrainingTables, loop_id: str, at: EntryContext) -> LoopChanges | Rejected:
    loop = LoopChanges.of(tables, at, loop_id, loops.live_items(tables, loop_id))
    if loop is None:
        return Rejected("not_found", f"there is no loop {loop_id} that can be changed")
    if loop.record.state in (DONE, CANCELLED):
        message = f"{loop_id} is already {loop.record.state.lower()}: start another loop to continue its training"
        return Rejected("already_final", message, members={"state": loop.record.state})
    loop.raise_revision()
    return loop


class LoopChanges:
    """Collects the changes to one loop, its campaigns and its items."""

    def __init__(self, tables: TrainingTables, at: EntryContext, record: LoopRecord) -> None:
        self._tables = tables
        self._at = at
        self._added = 0
        self._usage = tables.loop_usage.get(record.loop_id) or UsageRecord(record.loop_id)
        self._events: list[PendingEvent] = []
        self.record = record
        self.records: dict[RecordId, Any] = {}
        self.items: dict[str, Item | None] = {}

    @classmethod
    def new(cls, tables: TrainingTables, at: EntryContext, record: LoopRecord) -> Self | None:
        """Begin a loop's record. None if there is no room for it."""
        loop = cls(tables, at, record)
        if len(tables.loops) >= LOOPS_MAX:
            ended = [(one.changed_wall_ms, name) for name, one in tables.loops.items() if one.has_ended]
            if not ended:
                return None
            loop.records["loop", min(ended)[1]] = loop.records["usage", min(ended)[1]] = None
            if min(ended)[1] in tables.leagues:
                loop.records["league", min(ended)[1]] = None
        loop.records |= with_new_loop(tables, record, at)
        loop.emit("LOOP_STARTED")
        return loop

    @classmethod
    def of(cls, tables: TrainingTables, at: EntryContext, loop_id: str, items: Sequence[Item]) -> Self | None:
        """The loop with this id. If it has no record, it gets one from an unfinished step among ``items``."""
        if loop_id in tables.loops:
            return cls(tables, at, tables.loops[loop_id])
        for item in items:
            spec = item.spec
            config = unpacked_map(spec.new.config) if item.end is None and loops.is_step(tables, item) else {}
            if PlanConfig.of(config).planner == "loop":
                settings = msgpack.packb({key: config[key] for key in config if key not in ("history", "files")})
                made = (loop_id, spec.new.class_key, spec.new.experiment, settings, spec.created_wall_ms, at.wall_ms)
                return cls.new(tables, at, LoopRecord(*made, by=spec.submitter, step=spec.id))
        return None

    def answer(self, status: str, **more: Any) -> Decision:
        decision = self.decision(Done({"status": status, "id": self.record.loop_id, **more}))
        decision.key_lifetime = key_lifetime(self._tables, self._at)
        return decision

    def decision(self, outcome: Done) -> Decision:
        name = self.record.loop_id
        if self.record != self._tables.loops.get(name):
            self.records["loop", name] = self.record
        if self._usage != self._tables.loop_usage.get(name):
            self.records["usage", name] = self._usage
        return Decision(outcome, self.items, self._events, records=self.records, added=self._added)

    def emit(self, name: str, **more: Any) -> None:
        record = self.record
        data = {"id": record.loop_id, "loop_id": record.loop_id, "name": record.experiment or None}
        self._events.append((name, {**data, "config": record.class_key, **more}))

    # -- states ------------------------------------------------------------------------------------------------

    def _live(self) -> list[Item]:
        return loops.live_items(self._tables, self.record.loop_id)

    def _set_campaigns(self, state: str, why: str) -> None:
        order = self.record.order
        for name in () if order is None else map(loops.campaign_id, (order.play, order.train)):
            known = self._tables.campaigns[name]
            self.records["campaign", name] = replace(known, state=state, why=why, changed_wall_ms=self._at.wall_ms)
            self.record = replace(self.record, minted=max(self.record.minted, self._tables.tallies[name].minted))

    def open_campaigns(self) -> Rejected | None:
        """Create an endless loop's campaigns. Two such loops would share one trainer's state, so that is refused."""
        record, beside = self.record, None
        assert record.order is not None
        for name, other in sorted(self._tables.loops.items()):
            if other.is_endless and other.key == record.key and not other.has_ended:
                fix = "resume or cancel it" if other.state == PAUSED else "change it with 'loop set', cancel it"
                return Rejected("conflict", f"{name} already trains {record.key}: {fix}, or choose another name")
        by = record.by if self._tables.version >= AUTHORS_SINCE else ""
        for order in (record.order.play, record.order.train):
            name = loops.campaign_id(order)
            if order.loop != record.loop_id or key_of(order) != record.key:
                return Rejected("invalid_field", f"the campaign {name} is not one of {record.loop_id}")
            created = campaign.create(self._tables, ops.CreateCampaign(order, name, by), self._at, beside)
            if isinstance(created, Rejected):
                return created
            self.records |= created.records
            self.records["tally", name] = replace(created.records["tally", name], minted=record.minted)
            self._events += created.events
            beside = created
        self._added = 1
        return None

    def set_state(self, state: str, event: str, why: str = "") -> None:
        """Pause the loop, or end its pause. Running items go on. Only a pause of its own has a ``why``."""
        self.record = replace(self.record, state=state, why=why, changed_wall_ms=self._at.wall_ms)
        self._set_campaigns(state, "its loop is paused" if state == PAUSED else "")
        self.emit(event, **({"why": why} if why else {}))
        if state == PAUSED:
            self.hold(self._live())
        else:
            self._release()

    def _release(self) -> None:
        for item in self._live():
            if item.wake_wall_ms == loops.HELD_WALL_MS and item.spec.id not in self.items:
                self.items[item.spec.id] = item._replace(wake_wall_ms=None)

    def hold(self, items: Sequence[Item]) -> None:
        for item in items:
            if item.is_ready and item.spec.id not in self.items:
                self.items[item.spec.id] = item._replace(wake_wall_ms=loops.HELD_WALL_MS)

    def forget_worker_failures(self) -> None:
        if (order := self.record.order) is not None:
            self.records |= after_repair(self._tables, [loops.campaign_id(one) for one in (order.play, order.train)])
        if self._tables.version >= loops.CONTROLLER_SINCE:
            for key, fault in sorted(self._tables.worker_faults.items()):
                if not fault.suspensions and any(self._owns(work_id) for work_id, _ in fault.items):
                    self.records["worker_fault", key] = None

    def forget_member_failures(self) -> None:
        recorded = self._league_record()
        if recorded is not None and recorded.faults:
            self.records["league", recorded.loop_id] = replace(recorded, faults=())

    def _league_record(self) -> LeagueRecord | None:
        name = self.record.loop_id
        return self.records.get(("league", name)) or self._tables.leagues.get(name)

    def _owns(self, work_id: str) -> bool:
        item = self._tables.items.get(work_id)
        return item is not None and loops.loop_id_of(self._tables, item) == self.record.loop_id

    def raise_revision(self) -> None:
        if self._tables.version >= loops.CONTROLLER_SINCE:
            self.record = replace(self.record, revision=self.record.revision + 1)

    def retry_starts(self) -> None:
        """End the loop's wait. The items that could not start and that a step needs get the game's current code."""
        has_waited = self.record.is_backing_off
        back_off = self.record.back_off and replace(self.record.back_off, until_wall_ms=None)
        self.record = replace(self.record, back_off=back_off, failed_starts=None)
        if has_waited:
            self.forget_worker_failures()
            self._release()
            self.emit("LOOP_RETRYING")
        for step in self._live():
            if loops.is_overruled(self._tables, self.record, step):
                continue
            for item in loops.awaited_by(self._tables, step):
                if loops.could_not_start(item):
                    # After a wait the fault was everyone's, so no worker is avoided or blamed.
                    self._retry(with_retries(item, None) if has_waited else item)
                    self.items[step.spec.id] = step if step.is_leased else place(step, WorkState.BLOCKED, self._at)

    def _retry(self, failed: Item) -> None:
        spec = replace(failed.spec, new=with_game(self._tables, failed.spec.new))
        item = place(with_all_attempts(self._tables, failed._replace(spec=spec, error=None)), PENDING, self._at)
        if spec.retries is not None:
            item = avoiding(self._tables, item, self._at)
        self.items[spec.id] = item
        self._events.append(("WORK_RETRIED", item_event_data(spec)))

    def resume(self) -> Rejected | None:
        if self.record.is_backing_off:
            self.retry_starts()
        if self.record.state == ACTIVE:
            return None
        self.forget_worker_failures()
        self.forget_member_failures()
        if self.record.state == PAUSED:
            self.set_state(ACTIVE, "LOOP_RESUMED")
            return None
        config = unpacked_map(self.record.step_config)
        self._revive()
        return self.open_campaigns() if self.record.is_endless else self._add_step(config)

    def _revive(self) -> None:
        cleared: dict[str, Any] = {"why": "", "failed_item": "", "step_config": b"", "failures": 0, "gates": 0}
        self.record = replace(self.record, state=ACTIVE, changed_wall_ms=self._at.wall_ms, **cleared)
        self._usage = replace(self._usage, failed_items=after_resume(self._tables, self._usage.failed_items))
        self.emit("LOOP_RESUMED")

    def _add_step(self, config: dict[str, Any]) -> Rejected | None:
        """Add a step that repeats the work which the failed step waited for."""
        record, before = self.record, config.get("plan")
        number = before + 1 if type(before) is int and 0 <= before < COUNT_MAX else 1
        new = NewItem(
            PLAN_TYPE,
            msgpack.packb(config | PlanConfig.fields(loop=record.loop_id) | {"plan": number, "resumed": True}),
            f"{record.loop_id}.{number}",
            PLAN_PRIORITY,
            PLAN_ATTEMPTS,
            on_dependency_failure="run",
            group=record.loop_id,
            class_key=record.class_key,
            experiment=record.experiment,
        )
        if self._tables.version >= loops.CONTROLLER_SINCE:
            new = replace(new, origin=Origin(record.loop_id, 0, Purpose.STEP))
        planned = NewItems(self._tables, self._at, parent=record.step, submitter=record.by)
        fault = planned.plan((new,), ("",))
        self.items |= planned.items
        self._events += planned.events
        self._added = len(planned.items)
        return fault

    def end(self, state: str, why: str = "", failed_item: str = "", error: str = "") -> None:
        """End the loop. Unless it is done, its unfinished items are cancelled."""
        why, word = why[:WHY_CHARS_MAX], state.lower()
        ended = {"why": why, "failed_item": failed_item, "changed_wall_ms": self._at.wall_ms}
        self.record = replace(self.record, state=state, **ended)  # type: ignore[arg-type]
        self.record = replace(self.record, failed_tries=None, failed_plays=None, failed_starts=None, back_off=None)
        self._set_campaigns(CANCELLED, f"its loop is {word}")
        for item in self._live():
            if state != DONE:
                reason = f"its loop {self.record.loop_id} is {word}"
                self.items[item.spec.id], event = cancelled(item, self._at, self._tables.limits, reason)
                self._events.append(event)
            elif item.wake_wall_ms == loops.HELD_WALL_MS:
                self.items[item.spec.id] = item._replace(wake_wall_ms=None)
        if state == FAILED:
            self.emit("LOOP_FAILED", work_id=failed_item, error=(error or why)[:WHY_CHARS_MAX], why=why)
        else:
            self.emit("LOOP_FINISHED", state=word)
