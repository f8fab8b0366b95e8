"""``ringraft import``: copies the unfinished work of a legacy SQLite queue into the cluster.

The table ``work_items`` is only read. Ids are kept, so repeating the import adds nothing twice. Finished rows are not
imported.
"""

from __future__ import annotations

import json
import math
import re
import sqlite3
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import CommandFailed, ExitCode, require_path
from ringraft.cli.support.output import echo_err, plural, render
from ringraft.cli.support.tables import print_table
from ringraft.client import ApiError
from ringraft.client.items import Items

if TYPE_CHECKING:
    from ringraft.client import Client

WAITING = frozenset({"pending", "blocked", "queued", "waiting", "ready", "scheduled", "retry", "retrying"})
IN_PROGRESS = frozenset({"claimed", "assigned", "running", "started", "in_progress", "inprogress"})
DONE = frozenset({"completed", "complete", "done", "succeeded", "success", "finished"})
ENDED = DONE | {"failed", "error", "timeout", "timed_out", "timedout", "cancelled", "canceled"}
IDS_SHOWN = 100
"""The most ids of finished rows that the text output lists per status. ``--json`` lists all of them."""
PRIORITY, PRIORITY_MAX = 50, 100
BATCH_ITEMS = 500
BATCH_BYTES = 4 * 1024 * 1024
"""Half the size limit of ``add_batch``, which leaves room for JSON escapes."""
ROWS_MAX = 2_000_000


@dataclass(slots=True)
class LegacyQueue:
    """The rows of a legacy queue, sorted by what the import does with them. ``items`` is in dependency order."""

    by_status: dict[str, int] = field(default_factory=dict)
    items: list[dict[str, Any]] = field(default_factory=list)
    skipped: dict[str, str] = field(default_factory=dict)
    """The reason for each row that cannot be imported, by id."""
    ended: dict[str, str] = field(default_factory=dict)
    """The status of each row that needs no more work, by id."""
    changed: list[str] = field(default_factory=list)
    """Messages about items that were adjusted on import."""


@click.command("import")
@click.argument("database", type=click.Path(path_type=Path))
@click.option("--dry-run", is_flag=True, help="Show what would be added, and add nothing.")
@cluster_command
async def import_queue(target: Target, database: Path, dry_run: bool) -> int:
    """Import a legacy SQLite work queue.

    Stop the legacy orchestrator first: items that are running there start again here. Finished items are not imported.
    The command can be repeated safely. Exit 1 if an item could not be imported.

    \b
    Examples:
      ringraft import work_queue.db --dry-run
    """
    queue = read_queue(database)
    count: Counter[str] = Counter()
    if not dry_run:
        for batch in batches(queue.items):
            count += await _add(target.client, batch, queue)
    added, existing = count["added"], count["exists"]
    summary = {
        "found": queue.by_status, "to_add": len(queue.items), "added": added, "existing": existing,
        "skipped": queue.skipped, "ended": queue.ended, "changed": queue.changed,
    }  # fmt: skip
    render(summary, lambda _: _print(queue, added, existing, dry_run=dry_run))
    return ExitCode.ERROR if queue.skipped else ExitCode.OK


def _print(queue: LegacyQueue, added: int, existing: int, *, dry_run: bool) -> None:
    print_table(("^STATUS", "ITEMS#"), sorted(queue.by_status.items()))
    for sentence in queue.changed:
        echo_err(sentence)
    for status in sorted(set(queue.ended.values())):
        names = [work_id for work_id, its in queue.ended.items() if its == status]
        more = f" and {len(names) - IDS_SHOWN} more (--json names all)" if len(names) > IDS_SHOWN else ""
        echo_err(f"not imported, already {status}: {', '.join(names[:IDS_SHOWN])}{more}")
    for work_id, reason in queue.skipped.items():
        echo_err(f"{work_id} is not imported: {reason}")
    ended = f", {len(queue.ended)} already finished" if queue.ended else ""
    verb = "would be added" if dry_run else f"to add: {added} added, {existing} already present"
    echo_err(f"{plural(len(queue.items), 'item')} {verb}; {len(queue.skipped)} skipped{ended}")


def read_queue(path: Path) -> LegacyQueue:
    """Read a queue's file. Raises CommandFailed if it is missing or not a legacy queue."""
    require_path(path, code=ExitCode.ERROR)
    try:
        with closing(sqlite3.connect(f"{path.absolute().as_uri()}?mode=ro", uri=True)) as database:
            (count,) = database.execute("SELECT count(*) FROM work_items").fetchone()
            if count > ROWS_MAX:
                raise CommandFailed(ExitCode.ERROR, f"{path}: {count} rows, and the limit is {ROWS_MAX}")
            cursor = database.execute("SELECT * FROM work_items ORDER BY created_at, work_id")
            columns = [column[0].lower() for column in cursor.description]
            rows = [dict(zip(columns, map(_decoded, row), strict=True)) for row in cursor]
    except sqlite3.Error as error:
        raise CommandFailed(ExitCode.ERROR, f"{path} is not a legacy work queue: {error}") from None
    missing = [name for name in ("work_id", "work_type", "status") if rows and name not in rows[0]]
    if missing:
        raise CommandFailed(ExitCode.ERROR, f"{path}: the table work_items has no column {', '.join(missing)}")
    return classify_rows(rows)


def _decoded(value: Any) -> Any:
    return value.decode("utf-8", "replace") if isinstance(value, bytes) else value


def _status(row: Mapping[str, Any]) -> str:
    """A row's status in lower case, also where Python stored an enum as ``WorkStatus.PENDING``."""
    return re.sub(r"[\s-]+", "_", str(row["status"] or "").strip().rpartition(".")[2].lower()) or "(empty)"


def classify_rows(rows: Sequence[Mapping[str, Any]]) -> LegacyQueue:
    """Convert rows of ``work_items``, oldest first. Each row ends up in ``items``, ``skipped`` or ``ended``."""
    queue = LegacyQueue(dict(Counter(map(_status, rows))))
    status = {str(row["work_id"]): _status(row) for row in rows}
    waiting: dict[str, dict[str, Any]] = {}
    taken: dict[str, str] = {}
    for number, row in enumerate(rows, 1):
        work_id = str(row["work_id"])
        if _status(row) in ENDED:
            queue.ended[work_id] = _status(row)
        elif row["work_id"] in (None, ""):
            queue.skipped[f"row {number}"] = "it has no work_id"
        elif work_id.lower() in taken:
            queue.skipped[f"{work_id} (row {number})"] = f"{taken[work_id.lower()]} has the same id; case is ignored"
        else:
            taken[work_id.lower()] = work_id
            try:
                item = _item(row, queue)
            except ValueError as error:
                queue.skipped[work_id] = str(error)
                continue
            item["depends_on"] = [other for other in item["depends_on"] if status.get(other) not in DONE]
            waiting[work_id] = item
    _order(waiting, status, queue)
    return queue


def _order(waiting: dict[str, dict[str, Any]], status: Mapping[str, str], queue: LegacyQueue) -> None:
    """Move items from ``waiting`` to ``found.items`` in dependency order. Items that could never run are skipped."""
    placed: set[str] = set()
    dependents: dict[str, list[str]] = {}
    open_count: dict[str, int] = {}
    for work_id, item in waiting.items():
        item["depends_on"] = list(dict.fromkeys(item["depends_on"]))
        open_count[work_id] = len(item["depends_on"])
        for other in item["depends_on"]:
            dependents.setdefault(other, []).append(work_id)
    ready = [work_id for work_id in waiting if not open_count[work_id]]
    for work_id in ready:  # The list grows during the loop.
        placed.add(work_id)
        item = waiting[work_id]
        if not item["depends_on"]:
            del item["depends_on"]
        queue.items.append(item)
        for dependent in dependents.get(work_id, ()):
            open_count[dependent] -= 1
            if not open_count[dependent]:
                ready.append(dependent)
    for work_id in waiting.keys() - placed:
        others = [other for other in waiting[work_id]["depends_on"] if other not in placed]
        names = ", ".join(f"{other} ({status.get(other, 'missing')})" for other in sorted(others))
        queue.skipped[work_id] = f"it depends on {names}"


def _item(row: Mapping[str, Any], queue: LegacyQueue) -> dict[str, Any]:
    """Convert a legacy row to a ``/work/add`` request body. Raises ValueError with the reason if that is impossible."""
    work_id = str(row["work_id"])
    if _status(row) not in WAITING | IN_PROGRESS:
        raise ValueError(f"its status {row['status']!r} is unknown; set it to pending, or to cancelled")
    if not row["work_type"]:
        raise ValueError("it has no work_type")
    config = _parsed(row, "config", dict, {})
    priority = int(_number(row, "priority", PRIORITY))
    if not 0 <= priority <= PRIORITY_MAX:
        queue.changed.append(f"{work_id}: priority {priority} becomes {min(max(priority, 0), PRIORITY_MAX)}")
        priority = min(max(priority, 0), PRIORITY_MAX)
    item: dict[str, Any] = {
        "work_id": work_id,
        "work_type": str(row["work_type"]),
        "config": config,
        "priority": priority,
        "depends_on": [str(other) for other in _parsed(row, "depends_on", list, [])],
    }
    excluded = config.pop("_excluded_nodes", None)
    if excluded:
        item["excluded_nodes"] = [str(node) for node in (excluded if isinstance(excluded, list) else [excluded])]
    if config.pop("requires_gpu", False):
        item["requirements"] = {"gpu": {"count": 1}}
    if timeout_s := _number(row, "timeout_seconds", 0):
        item["timeout_s"] = timeout_s
    # The legacy queue counts an attempt when it is claimed. An attempt that this import interrupts is not counted.
    spent = int(_number(row, "attempts", 0)) - (_status(row) in IN_PROGRESS)
    item["max_attempts"] = max(1, int(_number(row, "max_attempts", 0) or 3) - max(0, spent))
    return item


def _number(row: Mapping[str, Any], name: str, default: float) -> float:
    raw = row.get(name)
    with suppress(ValueError):
        if math.isfinite(value := default if raw is None or raw == "" else float(raw)):
            return value
    raise ValueError(f"its {name} {raw!r} is not a number")


def _refuse_constant(name: str) -> None:
    raise ValueError(name)


def _parsed(row: Mapping[str, Any], name: str, kind: type, default: Any) -> Any:
    raw = row.get(name)
    if raw in (None, ""):
        return default
    try:
        value = json.loads(raw, parse_constant=_refuse_constant) if isinstance(raw, str | bytes) else raw
    except ValueError:
        raise ValueError(f"its {name} is not valid JSON") from None
    if value is None:
        return default
    if not isinstance(value, kind):
        raise ValueError(f"its {name} is not a JSON {'object' if kind is dict else 'array'}")
    return value


def batches(items: Sequence[dict[str, Any]]) -> Iterator[list[dict[str, Any]]]:
    """Split the items, in order, into batches that each fit one ``/work/add_batch`` request."""
    batch: list[dict[str, Any]] = []
    size = 0
    for item in items:
        weight = len(json.dumps(item))
        if batch and (len(batch) == BATCH_ITEMS or size + weight > BATCH_BYTES):
            yield batch
            batch, size = [], 0
        batch.append(item)
        size += weight
    if batch:
        yield batch


async def _add(client: Client, batch: Sequence[dict[str, Any]], queue: LegacyQueue) -> Counter[str]:
    """Add a batch, and count the statuses ``added`` and ``exists``. Refused items are recorded as skipped.

    One invalid item makes the cluster refuse the whole batch, so a refused batch is sent again item by item.
    """
    sendable = []
    for item in batch:
        lost = sorted(set(item.get("depends_on", ())) & queue.skipped.keys())
        if lost:
            queue.skipped[item["work_id"]] = f"it depends on {', '.join(lost)}"
        else:
            sendable.append(item)
    if not sendable:
        return Counter()
    try:
        answer = await Items(client).add_batch(sendable)
    except ApiError as error:
        if error.status not in (409, 413, 422):
            raise
        if len(sendable) == 1:
            queue.skipped[sendable[0]["work_id"]] = str(error)
            return Counter()
    else:
        return Counter(one["status"] for one in answer["items"])
    count: Counter[str] = Counter()
    for item in sendable:
        count += await _add(client, [item], queue)
    return count
