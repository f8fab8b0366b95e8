"""Renders the state for the API: plain dictionaries, times as RFC 3339 UTC, and durations in seconds."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Literal, NamedTuple, cast

import msgpack

from ringraft.responses import parts, ratings, training
from ringraft.responses.parts import GitCommit
from ringraft.responses.work import (
    Attempt,
    AttemptOutcome,
    GangMember,
    ItemCheckpoint,
    ItemDataset,
    ItemGang,
    ItemOrigin,
    ItemRequirements,
    Lease,
    QueueCounts,
    QueueStatus,
    SavedFiles,
    WorkItem,
)
from ringraft.state.legacy.ids import OLDER_PURPOSES
from ringraft.state.model import (
    FINAL,
    LEASED,
    PENDING,
    RUN_TYPE,
    RUNNING,
    STATE_NAMES,
    HistoryEntry,
    NewItem,
    Origin,
    Traffic,
    WorkState,
)
from ringraft.state.queue.decide.restarts import restarts_of
from ringraft.state.queue.storage.indexes import NOT_BEFORE, READY, RETRY_BACKOFF
from ringraft.state.queue.storage.item_codec import unpack_untouched
from ringraft.state.records import (
    FOR_LEADER_WALL_MS,
    CampaignRef,
    Checkpoint,
    CopyRecord,
    Cost,
    Item,
    Save,
    SavedOutput,
    member_on,
    needs_code,
)
from ringraft.state.tables import Tables
from ringraft.state.times import rfc3339 as rfc3339
from ringraft.state.training.datasets import Window, fixed_window, key_of
from ringraft.state.training.totals import Totals

PAGE_SCAN_MAX = 10_000
"""The most items examined for one page."""
DECODE_COST = 4
"""An item that has to be decoded counts as this many more toward ``PAGE_SCAN_MAX``."""


def seconds(duration_ms: int) -> float | int:
    return duration_ms // 1000 if duration_ms % 1000 == 0 else duration_ms / 1000


def dollars(billionths: int) -> float:
    return round(billionths / 10**9, 6)


def cost_view(cost: Cost) -> ratings.Cost:
    """``dollars`` is None if no machine had a price. It leaves out ``unpriced_share`` of the items' time."""
    billionths, priced_ms, unpriced_ms = cost
    return {
        "dollars": dollars(billionths) if priced_ms else None,
        "unpriced_share": round(unpriced_ms / max(1, priced_ms + unpriced_ms), 4),
    }


def traffic_view(traffic: Traffic) -> parts.Traffic:
    cost = None
    if traffic.priced_bytes:
        cost = dollars(traffic.billionths)
    return {"in_bytes": traffic.in_bytes, "out_bytes": traffic.out_bytes, "dollars": cost}


def unpacked(packed: bytes | None) -> Any:
    return None if not packed else msgpack.unpackb(packed, strict_map_key=False)


def git_view(git: tuple[str, bool]) -> GitCommit:
    return {"commit": git[0], "has_changes": git[1]}


def stored_requirements(packed: bytes) -> ItemRequirements:
    """Requirements with the keys that the API adds to them, which the type does not name."""
    requirements: ItemRequirements = unpacked(packed) if packed else {}
    return requirements


def requirements_view(packed: bytes) -> ItemRequirements:
    """Requirements as submitted, without the keys that the API adds to a ``ringraft run`` item."""
    requirements = stored_requirements(packed)
    for name in ("code", "secrets", "new_worker"):
        _take_added(requirements, name)
    return requirements


def _take_added(requirements: Any, name: str) -> Any:
    """Remove a key that the API has added, and return its value or None."""
    return requirements.pop(name, None)


def item(record: Item, token: int | None = None) -> WorkItem:
    """A work item as GET /work/item shows it. With a token, the lease is that of the matching gang member."""
    # This runs for every claimed item, so fields that are usually empty are tested before any call.
    spec, state, grant, end = record.spec, record.state, record.grant, record.end
    new = spec.new
    lease: Lease | None = None
    started_at = None
    if grant is not None:
        if state in LEASED:
            expires_at = rfc3339(grant.expires_wall_ms)
            lease = {"node_id": grant.node_id, "token": grant.token, "expires_at": expires_at}
            if record.shared_gpus:
                lease["shared_gpu"] = record.shared_gpus[0]
            if record.gpu_name is not None and record.gpu_name[0] == grant.token:
                lease["gpu_name"] = record.gpu_name[1]
        if grant.started_wall_ms is not None and (state is RUNNING or state in FINAL):
            started_at = rfc3339(grant.started_wall_ms)
    not_before_ms = new.not_before_wall_ms if record.wake_wall_ms in (None, FOR_LEADER_WALL_MS) else record.wake_wall_ms
    shown: WorkItem = {
        "work_id": spec.work_id,
        "work_type": new.work_type,
        "config": unpacked(new.config) or {},
        "priority": new.priority if record.set_priority is None else record.set_priority,
        "state": STATE_NAMES[state],
        "attempt": record.attempt,
        "max_attempts": new.max_attempts,
        "timeout_s": None if new.timeout_ms is None else seconds(new.timeout_ms),
        "depends_on": list(new.depends_on),
        "on_dependency_failure": new.on_dependency_failure,  # type: ignore[typeddict-item]
        "not_before": None if not_before_ms is None else rfc3339(not_before_ms),
        "requirements": stored_requirements(new.requirements) if new.requirements else {},
        "target_node": new.target_node,
        "excluded_nodes": list(new.excluded_nodes),
        "unique_key": new.unique_key,
        "group": new.group,
        "parent": spec.parent,
        "gang": _gang(record, lease, token) if new.gang_size else None,
        "created_at": rfc3339(spec.created_wall_ms),
        "started_at": started_at,
        "finished_at": None if end is None else rfc3339(end.wall_ms),
        "lease": lease,
        "progress": None if record.progress is None else unpacked(record.progress),
        "result": None if end is None else unpacked(end.result),
        "error": record.error,
        "artifacts": None if end is None else unpacked(end.artifacts),
        "history": [_attempt(entry) for entry in record.history] if record.history else [],
    }
    _add_optional_fields(shown, record)
    return shown


def _add_optional_fields(shown: WorkItem, record: Item) -> None:
    spec, new = record.spec, record.spec.new
    if (origin := new.origin) is not None:
        shown["origin"] = _origin(origin)
    if spec.submitter or spec.author:
        shown["author"] = spec.submitter or spec.author
    if spec.added_by:
        shown["added_by"] = spec.added_by
    if new.work_type == RUN_TYPE and needs_code(new.requirements):
        shown["requirements"], shown["runs_code"] = requirements_view(new.requirements), True
    if new.game is not None:
        shown["game"] = {"name": new.game[0], "version": new.game[1], "bundle": new.game[2].hex()}
        if (secrets := _take_added(shown["requirements"], "secrets")) is not None:
            shown["secrets"] = secrets
    if new.experiment or new.span is not None or new.has_state:
        shown["game_dataset"] = _dataset(new)
    if new.grace_ms is not None:
        shown["grace_s"] = seconds(new.grace_ms)
    if new.git is not None:
        shown["workdir_git"] = git_view(new.git)
    if new.rerun_of:
        shown["rerun_of"] = {"work_id": new.rerun_of, "resume": new.resumes}
    if (saved := record.checkpoint) is not None:
        shown["checkpoint"] = _checkpoint(saved)
    if record.partial_artifacts is not None:
        shown["partial_artifacts"] = unpacked(record.partial_artifacts)
    if record.wait is not None and record.waiting:
        shown["waiting"] = record.waiting
    if spec.retries is not None:
        _add_retries(shown, record, spec.retries.given_back)
    if spec.minted is not None:
        shown["campaign"] = CampaignRef(*spec.minted).name
    if spec.trace:
        shown["traceparent"] = f"00-{spec.trace}"


def _origin(origin: Origin) -> ItemOrigin:
    """Programs rely on the purposes of release 0.7, so a milestone has a field of its own."""
    purpose = OLDER_PURPOSES.get(origin.purpose, origin.purpose).value
    shown = cast(ItemOrigin, {"loop": origin.loop or None, "generation": origin.generation or None, "purpose": purpose})
    if origin.purpose in OLDER_PURPOSES:
        shown["is_milestone"] = True
    return shown


def _dataset(new: NewItem) -> ItemDataset:
    fixed = fixed_window(new)
    window = None if fixed is None else window_view(fixed)
    shown: ItemDataset = {"dataset": key_of(new), "name": new.experiment or None, "window": window}
    if new.has_state:
        shown["has_state"] = True
    games, _, files = new.window or (0, 0, 0)
    if new.origin is not None and games and files:  # A user's window has one measure.
        shown["is_default_window"] = True
    return shown


def _add_retries(shown: WorkItem, one: Item, given_back: int) -> None:
    if given_back:
        shown["attempts_given_back"] = given_back
    if not one.is_final and one.spec.retries is not None and one.spec.retries.suspect_ms:
        shown["is_suspect"] = True
    if restarts := restarts_of(one):
        shown["releases_without_progress"] = restarts


def _checkpoint(saved: Checkpoint) -> ItemCheckpoint:
    shown = cast(ItemCheckpoint, _save(saved.kept[0]))
    if len(saved.saves) > 1 or saved.kept[0].rank:
        shown["saves"] = [
            {**_save(save), "rank": save.rank, "written_ms": save.written_ms, "is_last": save.is_last}
            for save in saved.saves
        ]
    if saved.output is not None:
        shown["output"] = _save(saved.output)
    return shown


def _save(save: Save | SavedOutput) -> SavedFiles:
    files, saved_at = [sha256.hex() for sha256 in save.files], rfc3339(save.wall_ms)
    return {"token": save.token, "serial": save.serial, "bytes": save.size_bytes, "files": files, "saved_at": saved_at}


def totals_view(totals: Totals) -> training.Totals:
    items, games, rows, files, size = totals
    return {"items": items, "games": games, "rows": rows, "files": files, "bytes": size}


def window_view(window: Window) -> training.Window:
    """A window: its size, its positions in the dataset, and the dataset's totals at its end."""
    born, start, end = window.span
    shown: training.Window = {
        **totals_view(window.totals),  # type: ignore[typeddict-item]
        "born": born,
        "first": start.items,
        "end": end.items,
        "total_games": end.games - window.abandoned.games,
        "total_rows": end.rows - window.abandoned.rows,
    }
    if window.abandoned.games:
        shown["abandoned_games"] = window.abandoned.games
    return shown


def item_with_copy(one: Item, copy: CopyRecord, token: int | None) -> WorkItem:
    """Render an item that runs twice. The copy's worker, which has its token, sees an item like any other."""
    grant = copy.grant
    if token == grant.token:
        return item(copy.holding(one))
    shown = item(one)
    shown["copy_lease"] = {"node_id": grant.node_id, "token": grant.token, "expires_at": rfc3339(grant.expires_wall_ms)}
    return shown


def item_on(one: Item, node_id: str) -> WorkItem:
    """Render a work item for the API, showing the lease that this node (lower-case id) holds."""
    member = member_on(one, node_id)
    return item(one, None if member is None else member.token)


def _gang(record: Item, lease: Lease | None, token: int | None) -> ItemGang:
    """The gang's size and members. Updates ``lease`` to that of the member with ``token``."""
    new, rank = record.spec.new, None
    if lease is not None:
        for number, member in enumerate(record.members):
            if member.token == token:
                rank, expires_at = number, rfc3339(member.expires_wall_ms)
                lease |= {"node_id": member.node_id, "token": member.token, "expires_at": expires_at}
                if record.shared_gpus:
                    lease["shared_gpu"] = record.shared_gpus[number]
    members: list[GangMember] = [
        {"rank": number, "node_id": member.node_id, "has_exited": member.has_exited, "is_done": member.is_done}
        for number, member in enumerate(record.members)
    ]
    timeout_s = seconds(new.gang_timeout_ms)
    return {"size": new.gang_size, "timeout_s": timeout_s, "rank": rank, "members": members if lease else []}


def _attempt(entry: HistoryEntry) -> Attempt:
    return {
        "attempt": entry.attempt,
        "node_id": entry.node_id,
        "token": entry.token,
        "outcome": cast(AttemptOutcome, entry.outcome),
        "reason": entry.reason,
        "at": rfc3339(entry.at_wall_ms),
    }


class Filter(NamedTuple):
    """The conditions of an item listing. None matches everything."""

    state: str | None
    work_type: str | None
    group: str | None
    node_id: str | None
    prefix: str | None = None
    """A prefix of the work id."""
    grouped: bool | None = None
    arrays: bool | None = None
    """True selects only items in groups that are listed as one row (``Group.is_array``); False only the others."""

    def takes(self, record: Item) -> bool:
        if self.state is not None and record.state.value != self.state:
            return False
        if self.work_type is not None and record.spec.new.work_type != self.work_type:
            return False
        if self.group is not None and record.spec.new.group != self.group:
            return False
        if self.grouped is not None and self.grouped == (record.spec.new.group is None):
            return False
        if self.prefix is not None and not record.spec.id.startswith(self.prefix.lower()):
            return False
        if self.node_id is None:
            return True
        return self.node_id.lower() in record.holders()


def page(tables: Tables, wanted: Filter, cursor: str | None, limit: int) -> tuple[list[Item], str | None]:
    """Up to ``limit`` items, oldest first, and the next cursor. Raises ValueError for an invalid cursor."""
    after = -1
    if cursor is not None:
        if not cursor.isascii() or not cursor.isdigit():
            raise ValueError(f"{cursor!r} is not a valid cursor: use next_cursor from the previous page")
        after = int(cursor)
    items: list[Item] = []
    examined = 0
    for seq, record in _candidates(tables, wanted, after):
        if len(items) >= limit or examined >= PAGE_SCAN_MAX:
            return items, str(after)
        after, examined = seq, examined + 1
        if isinstance(record, bytes):
            # An encoded item is PENDING and in no group (see ``items``).
            if wanted.state not in (None, PENDING) or wanted.grouped or wanted.arrays:
                continue
            record, examined = unpack_untouched(record), examined + DECODE_COST
        if wanted.takes(record) and (wanted.arrays is None or wanted.arrays == _is_in_array(tables, record)):
            items.append(record)
    return items, None


def _is_in_array(tables: Tables, one: Item) -> bool:
    group = one.spec.new.group
    return group is not None and tables.indexes.group_counts.by_name[group].is_array


def _candidates(tables: Tables, wanted: Filter, after: int) -> Iterator[tuple[int, Item | bytes]]:
    """The items to examine, oldest first, narrowed by an index where possible."""
    indexes = tables.indexes
    names: dict[str, None] | None = None
    if wanted.node_id is not None:
        names = indexes.leases.get(wanted.node_id.lower(), {})
    elif wanted.state in LEASED:
        names = {name: None for held in indexes.leases.values() for name in held}
    elif wanted.state not in (None, PENDING) and all(state != wanted.state for _, state in indexes.counts):
        names = {}
    elif wanted.group is not None:
        names = indexes.groups.get(wanted.group, {})
    if names is None:
        return tables.items.stored_after(after)
    found = sorted((tables.items[name] for name in names), key=lambda one: one.spec.seq)
    return ((one.spec.seq, one) for one in found if one.spec.seq > after)


QUEUE_OF: dict[str, Literal["ready", "delayed", "blocked", "leased", "failed"]] = {
    READY: "ready", NOT_BEFORE: "delayed", RETRY_BACKOFF: "delayed", WorkState.BLOCKED.value: "blocked",
    WorkState.ASSIGNED.value: "leased", WorkState.RUNNING.value: "leased", WorkState.FAILED.value: "failed",
}  # fmt: skip
"""The column of a queue's row in which each substate is counted."""


def work_status(tables: Tables) -> QueueStatus:
    """The body of GET /work/status, without the rates."""
    by_status = {state.value: 0 for state in WorkState}
    by_type: dict[str, int] = {}
    queues: dict[str, QueueCounts] = {}
    for (work_type, substate), count in sorted(tables.indexes.counts.items()):
        state = WorkState.PENDING.value if substate in (READY, NOT_BEFORE, RETRY_BACKOFF) else substate
        by_status[state] += count
        by_type[work_type] = by_type.get(work_type, 0) + count
        if work_type not in queues:
            queues[work_type] = _empty_queue(tables, work_type)
        if substate in QUEUE_OF:
            queues[work_type][QUEUE_OF[substate]] += count
    oldest_ages = [age for queue in queues.values() if (age := queue["oldest_age_s"]) is not None]
    total, items_max = len(tables.items), tables.limits.items_max
    return {
        "total_items": total,
        "by_status": by_status,
        "by_type": by_type,
        "queues": queues,
        "pending": by_status["PENDING"],
        "running": by_status["RUNNING"],
        "oldest_pending_age_s": max(oldest_ages, default=None),
        "backpressure": {"active": total >= items_max, "items": total, "items_max": items_max},
        "leases_by_node": {
            _original_id(tables, node_id): len(held) for node_id, held in sorted(tables.indexes.leases.items())
        },
        "paused_types": sorted(tables.paused),
        "paused_because": {name: one.why for name, one in sorted(tables.paused.items()) if one.why},
    }


def _empty_queue(tables: Tables, work_type: str) -> QueueCounts:
    """A work type's initial row in GET /work/status: zero counts, and the age of its oldest PENDING item."""
    pending = tables.indexes.pending.get(work_type)
    oldest = pending.top() if pending is not None else None
    age_s = None
    if oldest is not None:
        age_s = max(0, tables.wall_ms - tables.items[oldest[-1]].spec.created_wall_ms) / 1000
    return {"ready": 0, "delayed": 0, "blocked": 0, "leased": 0, "failed": 0, "oldest_age_s": age_s}


def _original_id(tables: Tables, node_id: str) -> str:
    """A node id in its original letter case."""
    record = tables.nodes.get(node_id)
    if record is not None:
        return record.node_id
    held = tables.items[next(iter(tables.indexes.leases[node_id]))]
    member = member_on(held, node_id)
    return member.node_id if member is not None else node_id if held.grant is None else held.grant.node_id
