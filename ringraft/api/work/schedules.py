"""Routes of schedules, which add an item by a cron expression or at an interval."""

from __future__ import annotations

from dataclasses import replace
from typing import cast

from ringraft.api.server.bodies import item_schema
from ringraft.api.server.leader import commit
from ringraft.api.server.route import Answer, Call, Consistency, Route
from ringraft.api.server.verbs import Submission, Verb
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem, problem_from_faults
from ringraft.base.schema import ID, Checker, Fault, Field, Object
from ringraft.duties.cron import InvalidSchedule, check, next_after
from ringraft.requests.base import PagingByName
from ringraft.requests.schedules import NewSchedule
from ringraft.requests.work import NewWorkItem
from ringraft.responses.parts import Page
from ringraft.responses.scheduling import Overlap, Schedule, ScheduleChanged, ScheduleCreated
from ringraft.state.commands import (
    CreateSchedule,
    DeleteSchedule,
    Op,
    PauseSchedule,
    ResumeSchedule,
    RunSchedule,
)
from ringraft.state.model import Limits
from ringraft.state.queue.scheduling.policy import OPERATOR
from ringraft.state.records import ScheduleOrder, ScheduleRecord
from ringraft.state.schedules.decide import page as page_of
from ringraft.state.training.games import STAGE_TYPES
from ringraft.state.view import rfc3339, seconds, unpacked
from ringraft.training.requests import match_conditions, model_names

NAMED = {"id": Field(ID, "The schedule's id.")}
CONTROL_OPS: dict[str, type[PauseSchedule | RunSchedule | DeleteSchedule]] = {
    "pause": PauseSchedule,
    "run": RunSchedule,
    "delete": DeleteSchedule,
}


def _item_object(limits: Limits) -> Object:
    """The item schema without ``work_id``, because each run gets a new id."""
    whole = item_schema(limits)
    fields = {name: field for name, field in whole.fields.items() if name != "work_id"}
    return replace(
        whole, fields=fields, refused={**whole.refused, "work_id": "is generated for each item; leave it out"}
    )


class Schedules:
    """The handlers that create and control schedules, with schemas for the cluster's current limits."""

    def __init__(self, submission: Submission) -> None:
        self._submission = submission
        self.body = NewSchedule.schema(item=_item_object(submission.limits))
        self._create = Verb("schedules", Role.SUBMITTER, True, False, Checker(self.body))
        self._control_verbs = {
            name: Verb(f"schedules/{name}", Role.SUBMITTER, True, False)
            for name in ("pause", "resume", "run", "delete")
        }

    async def create(self, call: Call) -> ScheduleCreated:
        """Create a schedule."""
        asked, faults = call.body_as(NewSchedule), list[Fault]()
        earlier = _find(call, asked.schedule_id or "")
        stored = None if earlier is None else earlier.order.item
        item = self._submission.new_item(asked.item, call.principal, "/item", faults, stored)
        if item.work_type in STAGE_TYPES:
            config, tables = NewWorkItem.of(asked.item).given_config, call.node.replica.machine.tables
            model_names.refuse_best(tables, config, item.class_key, faults, "/item/config")
        if faults:
            raise problem_from_faults(faults)
        every_ms = None if asked.every_s is None else round(asked.every_s * 1000)
        catch_up_ms = round(asked.catch_up_s * 1000)
        order = ScheduleOrder(item, asked.cron, every_ms, asked.time_zone, asked.overlap, catch_up_ms)
        op = CreateSchedule(order, _next(call, order), asked.schedule_id, call.principal.known_name)
        created: ScheduleCreated = await commit(call, call.command(self._create, op), self._create)
        warnings = match_conditions.item_warnings(call.node.replica.machine.tables, item)
        return {**created, "warnings": warnings} if warnings else created

    async def control(self, call: Call) -> ScheduleChanged:
        """Pause, resume, run or delete a schedule."""
        assert call.route is not None
        name = "delete" if call.route.method == "DELETE" else call.route.path.rpartition("/")[2]
        schedule_id = call.params["id"]
        op: Op
        if name == "resume":
            record = _find(call, schedule_id)
            op = ResumeSchedule(schedule_id, None if record is None else _next(call, record.order))
        else:
            op = CONTROL_OPS[name](schedule_id)
        verb = self._control_verbs[name]
        return cast(ScheduleChanged, await commit(call, call.command(verb, op, {"schedule_id": schedule_id}), verb))


def _next(call: Call, order: ScheduleOrder) -> int | None:
    """The schedule's next run time by this node's clock, which the command carries into the log. Raises Problem."""
    try:
        check(order)
        return next_after(order, call.node.clock.wall_ms())
    except InvalidSchedule as fault:
        raise problem_from_faults([Fault(fault.pointer, str(fault))]) from None


def _find(call: Call, schedule_id: str) -> ScheduleRecord | None:
    found: ScheduleRecord | None = call.node.replica.machine.tables.schedules.get(schedule_id.lower())
    return found


async def schedules(call: Call) -> Page[Schedule]:
    """Return a page of schedules, sorted by id."""
    query = call.query_as(PagingByName)
    records, next_cursor = page_of(call.node.replica.machine.tables.schedules, query.cursor, query.limit)
    return {"items": [view(record) for record in records], "next_cursor": next_cursor}


async def schedule(call: Call) -> Schedule:
    found = _find(call, call.params["id"])
    if found is None:
        raise Problem("not_found", f"there is no schedule {call.params['id']}")
    return view(found)


def view(record: ScheduleRecord) -> Schedule:
    """A schedule as the API shows it."""
    order = record.order
    new = order.item
    return {
        "schedule_id": record.schedule_id,
        "cron": order.cron or None,
        "every_s": None if order.every_ms is None else seconds(order.every_ms),
        "time_zone": order.time_zone,
        "overlap": cast(Overlap, order.overlap),
        "catch_up_s": seconds(order.catch_up_ms),
        "is_paused": record.is_paused,
        "next_at": None if record.due_wall_ms is None or record.is_paused else rfc3339(record.due_wall_ms),
        "last_at": rfc3339(record.last_wall_ms),
        "last_work_id": record.last_work_id,
        "counts": {
            "fired": record.fired,
            "skipped": record.skipped,
            "missed": record.missed,
            "refused": record.refused,
        },
        "why": record.why,
        "item": {"work_type": new.work_type, "config": unpacked(new.config) or {}, "priority": new.priority},
        "author": record.by or OPERATOR,
        "created_at": rfc3339(record.created_wall_ms),
    }


def routes(submission: Submission) -> list[Route]:
    served = Schedules(submission)
    keyed = ("idempotency_mismatch", "conflict", "queue_full")

    def control(method: str, path: str, summary: str, doc: str) -> Route:
        return Route(method, path, served.control, (Role.SUBMITTER,), summary, "work",
                     answers=[Answer(200, "The change was applied.", ScheduleChanged)],
                     problems=("not_found", *keyed), path_fields=NAMED, writes=True, doc=doc)  # fmt: skip

    return [
        Route("POST", "/schedules", served.create, (Role.SUBMITTER,), "Create a schedule", "work",
              answers=[Answer(200, "The schedule was created, or already existed.", ScheduleCreated)],
              problems=(*keyed, "unknown_dependency", "unsatisfiable", "too_large", "work_id_taken"),
              body=served.body, body_example={"schedule_id": "nightly", "every_s": 86400,
                                              "item": {"work_type": "sync"}}, writes=True,
              doc="Each scheduled time fires once, even across leader changes. A time that is skipped by a daylight "
                  "saving change fires right after the change. `catch_up_s` sets how late a missed item may still "
                  "start."),
        Route("GET", "/schedules", schedules, (Role.READER,), "List schedules", "work",
              answers=[Answer(200, "A page, sorted by id.", Page[Schedule])],
              query=PagingByName.schema(), consistency=Consistency.STALE),
        Route("GET", "/schedules/{id}", schedule, (Role.READER,), "Get a schedule", "work",
              answers=[Answer(200, "The schedule.", Schedule)], problems=("not_found",), path_fields=NAMED,
              consistency=Consistency.LINEARIZABLE),
        control("POST", "/schedules/{id}/pause", "Pause a schedule",
                "Runs that are due while the schedule is paused are skipped."),
        control("POST", "/schedules/{id}/resume", "Resume a schedule",
                "The schedule fires again at its next scheduled time."),
        control("POST", "/schedules/{id}/run", "Add a schedule's item now",
                "`overlap` applies if the previous run is unfinished. The scheduled times do not change."),
        control("DELETE", "/schedules/{id}", "Delete a schedule",
                "Items that the schedule has added are kept."),
    ]  # fmt: skip
