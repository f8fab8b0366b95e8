"""Takes the content of jobs out of responses.

Each type that can hold some has a rule here. A route's filter follows from the type that it declares, so a new route
that returns items or events is covered. No rule changes its argument, which may be a part of the state.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import cache
from types import UnionType
from typing import Any, Final, Union, cast, get_args, get_origin, get_type_hints, is_typeddict

from ringraft.api.server.visibility.viewer import WHY, WITHHELD, Viewer
from ringraft.responses.cluster import Event, RunningAttempt
from ringraft.responses.files import FileFault, SyncPlan
from ringraft.responses.scheduling import Campaign, ScheduledItem
from ringraft.responses.work import AttemptRow, FailureGroup, FoundRow, Reason, WorkItem
from ringraft.state.model import RUN_TYPE
from ringraft.state.records import Item

Filter = Callable[[Any, Viewer], Any]

PUBLIC_FIELDS: Final = frozenset(
    {
        *("work_id", "work_type", "priority", "state", "attempt", "max_attempts", "timeout_s", "grace_s"),
        *("depends_on", "on_dependency_failure", "not_before", "unique_key", "group", "parent", "campaign"),
        *("requirements", "target_node", "excluded_nodes", "gang", "lease", "copy_lease", "rerun_of"),
        *("created_at", "started_at", "finished_at", "author", "added_by", "traceparent", "runs_code"),
        *("attempts_given_back", "is_suspect", "releases_without_progress"),
    }
)
"""The fields of a job that everybody sees. A new field is withheld until it is listed."""
EVENT_TEXTS: Final = ("error", "reason", "why")
QUOTING_REASONS: Final = ("Deactivated", "WorkerWait")
"""The reasons of ``/work/why`` that quote an item's error, or what its worker has said about it."""


def _without(response: Mapping[str, Any], *names: str) -> Any:
    """Replace those of the named texts that the response has."""
    return {**response, **{name: WITHHELD for name in names if response.get(name)}}


def _is_held_by(item: WorkItem, node_id: str | None) -> bool:
    """An expired lease counts until the item is granted again, because its worker can reclaim it."""
    holders = [lease["node_id"] for lease in (item["lease"], item.get("copy_lease")) if lease is not None]
    if item["gang"] is not None:
        holders += [member["node_id"] for member in item["gang"]["members"]]
    elif item["state"] == "PENDING":
        holders += [attempt["node_id"] for attempt in item["history"][-1:] if attempt["outcome"] == "expired"]
    return any(holder.lower() == node_id for holder in holders)


def _item(item: WorkItem, viewer: Viewer) -> WorkItem:
    if item["work_type"] != RUN_TYPE or _is_held_by(item, viewer.node_id):
        return item
    public = {name: value for name, value in item.items() if name in PUBLIC_FIELDS}
    withheld: dict[str, Any] = {
        "config": {},
        "progress": None,
        "result": None,
        "artifacts": None,
        "error": WITHHELD if item["error"] else None,
        "history": [_without(attempt, "reason") for attempt in item["history"]],
        "withheld": WHY,
    }
    return cast(WorkItem, public | withheld)


def _attempt(row: AttemptRow, viewer: Viewer) -> AttemptRow:
    return _without(row, "reason") if viewer.is_about_job else row


def _reason(reason: Reason, viewer: Viewer) -> Reason:
    return _without(reason, "detail") if viewer.is_about_job and reason["code"] in QUOTING_REASONS else reason


def _found_row(row: FoundRow, viewer: Viewer) -> FoundRow:
    if RUN_TYPE not in (row.get("work_type"), *row.get("work_types", ())):
        return row
    shown: FoundRow = _without(row, "summary", "error")
    if "progress" in shown:
        shown["progress"] = None
    return shown


def _failure_group(group: FailureGroup, viewer: Viewer) -> FailureGroup:
    return _without(group, "error") if RUN_TYPE in group["work_types"] else group


def _campaign(campaign: Campaign, viewer: Viewer) -> Campaign:
    if campaign["work_type"] != RUN_TYPE:
        return campaign
    texts = ("error",) if campaign["state"] == "ACTIVE" else ("error", "why")
    return cast(Campaign, _without(campaign, *texts) | {"config": {}})


def _scheduled_item(item: ScheduledItem, viewer: Viewer) -> ScheduledItem:
    return {**item, "config": {}} if item["work_type"] == RUN_TYPE else item


def _event(event: Event, viewer: Viewer) -> Event:
    data = event["data"]
    is_of_job = data.get("work_type") == RUN_TYPE
    if "campaign_id" in data and viewer.tables is not None:
        campaign = viewer.tables.campaigns.get(data["campaign_id"].lower())
        is_of_job = is_of_job or campaign is None or campaign.order.work_type == RUN_TYPE
    return {**event, "data": _without(data, *EVENT_TEXTS)} if is_of_job else event


def _running_attempt(attempt: RunningAttempt, viewer: Viewer) -> RunningAttempt:
    return {**attempt, "progress": None} if attempt["work_type"] == RUN_TYPE else attempt


def _sync_plan(plan: SyncPlan, viewer: Viewer) -> SyncPlan:
    return {**plan, "copies": [], "removals": []}


def _file_fault(fault: FileFault, viewer: Viewer) -> FileFault:
    return cast(FileFault, _without(fault, "sha256", "detail"))


RULES: Final[Mapping[Any, Filter]] = {
    WorkItem: _item,
    AttemptRow: _attempt,
    Reason: _reason,
    FoundRow: _found_row,
    FailureGroup: _failure_group,
    Campaign: _campaign,
    ScheduledItem: _scheduled_item,
    Event: _event,
    RunningAttempt: _running_attempt,
    SyncPlan: _sync_plan,
    FileFault: _file_fault,
}


def withhold(shape: Any, response: Any, viewer: Viewer) -> Any:
    """Return a response of the type ``shape`` as the viewer may see it."""
    apply = _filter_of(shape)
    return response if apply is None else apply(response, viewer)


def without_content(item: Item) -> Item:
    """Return a job without its config, result and error, for a response that is computed from those."""
    spec = item.spec
    if spec.new.work_type != RUN_TYPE:
        return item
    return item._replace(
        spec=replace(spec, new=replace(spec.new, config=b"")),
        end=item.end and item.end._replace(result=None),
        error=item.error and WITHHELD,
    )


@cache
def _filter_of(shape: Any) -> Filter | None:
    """Return None for a type that holds no type with a rule."""
    if shape in RULES:
        return RULES[shape]
    origin, arguments = get_origin(shape), get_args(shape)
    if is_typeddict(origin or shape):
        return _filter_of_fields(origin or shape, arguments)
    filters = [apply for argument in arguments if (apply := _filter_of(argument)) is not None]
    if not filters:
        return None
    (apply,) = filters
    if origin is list:
        return lambda rows, viewer: [apply(row, viewer) for row in rows]
    if origin is dict:
        return lambda rows, viewer: {key: apply(row, viewer) for key, row in rows.items()}
    if origin in (Union, UnionType) and len(arguments) == 2 and type(None) in arguments:
        return lambda value, viewer: None if value is None else apply(value, viewer)
    raise TypeError(f"the content of jobs cannot be found in a {shape}; declare a list, a dict or an optional value")


def _filter_of_fields(shape: Any, arguments: tuple[Any, ...]) -> Filter | None:
    """``arguments`` are those of a generic type, such as ``Page[WorkItem]``."""
    filters = {}
    for name, field in get_type_hints(shape).items():
        is_generic = arguments and getattr(field, "__parameters__", ())
        if (apply := _filter_of(field[arguments] if is_generic else field)) is not None:
            filters[name] = apply
    if not filters:
        return None

    def apply_to_fields(response: Mapping[str, Any], viewer: Viewer) -> dict[str, Any]:
        return {name: filters[name](value, viewer) if name in filters else value for name, value in response.items()}

    return apply_to_fields
