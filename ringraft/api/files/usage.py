"""The route that shows the space of each run and group, and the counts behind it, which may outlast a request."""

from __future__ import annotations

import asyncio
import heapq
from collections import defaultdict
from collections.abc import Callable, Coroutine, Hashable
from dataclasses import dataclass
from functools import reduce
from typing import Any, Final, Generic, NamedTuple, TypeVar

from aiohttp import web

from ringraft.api.files.inventory import Count
from ringraft.api.files.sync import leader_replicator
from ringraft.api.server.route import Answer, Call, Consistency, Route
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem
from ringraft.base.disk_use import disk_bytes
from ringraft.duties.file_replication import FileReplicator
from ringraft.duties.run_files import UNGROUPED, UNUSED, Part, RunFiles, Space, Taken, entry_context
from ringraft.problems.files import lacks_inodes
from ringraft.requests.files import UsageQuery
from ringraft.responses import deletion
from ringraft.responses.deletion import DataUsage, GroupSpace, RunSpace
from ringraft.state.commands import DeleteRuns
from ringraft.state.records import NO_COST
from ringraft.state.tables import Tables
from ringraft.state.training.decide.cost import plus
from ringraft.state.training.decide.deletion import why_not
from ringraft.state.training.runs import all_runs
from ringraft.state.view import cost_view, rfc3339

T = TypeVar("T")

WAIT_S: Final = 5.0
"""The longest time that a request waits for a count."""
COUNTS_MAX: Final = 4
GROUPS_SHOWN: Final = 200
RESULT_KEPT_S: Final = 10.0
"""A count whose request has not come back for this long is made again."""
REST_FACTOR: Final = 20
"""The space is counted again after this many times as long as that took, so a dashboard costs the leader little."""


class Counts(Generic[T]):
    """Counts that go on when their request has ended. Its repeat takes the result."""

    def __init__(self) -> None:
        self._tasks: dict[Hashable, asyncio.Task[T]] = {}

    def __contains__(self, name: Hashable) -> bool:
        return name in self._tasks

    async def result(self, name: Hashable, count: Callable[[], Coroutine[Any, Any, T]], wait_s: float) -> T | None:
        """Return the result, or None if it takes longer. Raises Problem, and what ``count`` raises."""
        if (task := self._tasks.get(name)) is None:
            if len(self._tasks) >= COUNTS_MAX:
                raise Problem("rate_limited", f"{COUNTS_MAX} counts of files are under way; retry later")
            task = self._tasks[name] = asyncio.create_task(count())
            task.add_done_callback(lambda _: task.get_loop().call_later(RESULT_KEPT_S, self._forget, name, task))
        await asyncio.wait([task], timeout=wait_s)
        if not task.done():
            return None
        self._forget(name, task)
        return task.result()

    def _forget(self, name: Hashable, task: asyncio.Task[T]) -> None:
        if self._tasks.get(name) is task:
            del self._tasks[name]

    async def close(self) -> None:
        for task in self._tasks.values():
            task.cancel()


class _Choice(NamedTuple):
    """Something that a person could delete."""

    space: Space
    arguments: str
    """Those of ``ringraft delete``."""
    run: str | None = None
    group: str | None = None


class _UsageCount(NamedTuple):
    rows: list[RunSpace]
    groups: list[GroupSpace]
    unused: Space
    choices: list[_Choice]
    warnings: list[str]
    wall_ms: int
    due_s: float


@dataclass(slots=True)
class Usage:
    counts: Counts[None]
    last: _UsageCount | None = None


USAGE: Final = web.AppKey("data_usage", Usage)


def space_view(space: Space) -> deletion.Space:
    return {
        "files": space.files,
        "bytes": space.size_bytes,
        "disk_bytes": space.disk_bytes,
        "games_bytes": space.by_part[Part.GAMES],
        "models_bytes": space.by_part[Part.MODELS],
        "states_bytes": space.by_part[Part.STATES],
        "records_bytes": space.by_part[Part.RECORDS],
    }


def _sizes(space: Space) -> deletion.OwnSpace:
    freed_bytes = space.size_bytes - space.shared_bytes
    return {
        **space_view(space),
        "shared_bytes": space.shared_bytes,
        "freed_bytes": freed_bytes,
        "freed_disk_bytes": space.freed.disk_bytes,
    }


def _advice(tables: Tables, replicator: FileReplicator, choices: list[_Choice]) -> list[str]:
    """Return the commands that free the most of what the voters lack: inodes, or else bytes."""
    if replicator.freeing_bytes:
        return []
    voters = (node for node in replicator.status()["nodes"] if node["node_id"].lower() in tables.voters)
    counts_files = any(map(lacks_inodes, voters))

    def amount(taken: Taken) -> int:
        return taken.files if counts_files else taken.disk_bytes

    for choice in sorted(choices, key=lambda choice: -amount(choice.space.alone)):
        if choice.space.alone.files and _can_be_deleted(tables, choice):
            commands = [f"ringraft delete {choice.arguments}"]
            if 2 * amount(choice.space.freed) < amount(choice.space.alone):
                commands.append("ringraft delete --unused")
            return commands
    return []


def _can_be_deleted(tables: Tables, choice: _Choice) -> bool:
    if choice.run is not None:
        return choice.run in all_runs(tables) and not why_not(tables, DeleteRuns((choice.run,)), entry_context(tables))
    return choice.group is None or _is_finished(tables, choice.group)


def _is_finished(tables: Tables, group: str) -> bool:
    members = tables.indexes.groups.get(group, ())
    return all(item.end is not None for item in filter(None, map(tables.item, members)))


async def _finished_items(files: RunFiles, group: str) -> _Choice:
    """Return the finished items of a group that cannot be deleted as a whole, because others are unfinished."""
    made = files.finished[group]
    names = list({sha256.hex() for hashes in made.values() for sha256 in hashes})
    sizes = [size for size in await files.sizes(names, is_old=True) if size is not None]
    taken = Taken(len(sizes), sum(map(disk_bytes, sizes)))
    return _Choice(Space(freed=taken, alone=taken), " ".join(f"--item {work_id}" for work_id in made))


async def _count(call: Call) -> None:
    clock, count = call.node.clock, Count(call)
    began_s, wall_ms = clock.monotonic_s(), clock.wall_ms()
    runs, with_outputs = sorted(all_runs(call.node.replica.machine.tables)), set[str]()
    async for batch in count.batches():
        if batch.is_made:
            with_outputs.add(batch.owner)
    await count.add_unused()
    spaces = defaultdict(Space, await asyncio.to_thread(count.ownership.by_owner))
    runs.sort(key=lambda run: -spaces[run].disk_bytes)
    rows: list[RunSpace] = [{"run": run, **_sizes(spaces[run])} for run in runs]
    names: dict[str, str | None] = {UNGROUPED: None, **count.files.groups}
    owners = (owner for owner in names if spaces[owner].alone.files or owner in with_outputs)
    largest = heapq.nlargest(GROUPS_SHOWN, owners, key=lambda owner: spaces[owner].disk_bytes)
    largest = [owner for owner in largest if spaces[owner].files]
    groups: list[GroupSpace] = [{"group": names[owner], **_sizes(spaces[owner])} for owner in largest]
    holds = [f"{owner} holds files: {why}" for owner, why in count.holds.items() if spaces[owner].files]
    due_s = began_s + REST_FACTOR * (clock.monotonic_s() - began_s)
    choices = [_Choice(spaces[UNUSED], "--unused"), *(_Choice(spaces[run], run, run=run) for run in runs)]
    for owner in largest:
        group = names[owner]
        choices.append(_Choice(spaces[owner], "--item ID" if group is None else f"--group {group}", group=group))
        if group and group in count.files.finished and not _is_finished(call.node.replica.machine.tables, group):
            choices.append(await _finished_items(count.files, group))
    warnings = [*count.warnings(), *holds]
    call.request.app[USAGE].last = _UsageCount(rows, groups, spaces[UNUSED], choices, warnings, wall_ms, due_s)


async def usage(call: Call) -> DataUsage:
    state, replicator = call.request.app[USAGE], leader_replicator(call)
    recounts = call.query_as(UsageQuery).recount
    is_due = state.last is None or recounts or call.node.clock.monotonic_s() >= state.last.due_s
    before = state.last
    if is_due or None in state.counts:
        await state.counts.result(None, lambda: _count(call), min(WAIT_S, call.left_s() / 2))
    tables, last = call.node.replica.machine.tables, state.last
    runs = all_runs(tables)
    return {
        "items": [] if last is None else [row for row in last.rows if row["run"] in runs],
        "groups": [] if last is None else last.groups,
        "unused": space_view(Space() if last is None else last.unused),
        "advice": [] if last is None else _advice(tables, replicator, last.choices),
        "counted_at": None if last is None else rfc3339(last.wall_ms),
        "is_counting": last is before and None in state.counts,
        "deleted": {
            "names": len(tables.deleted_runs),
            "deleting": [key for record in tables.deletions.values() for key in record.keys],
            "waiting_bytes": sum(files.stored_bytes for files in replicator.released),
            **cost_view(reduce(plus, (record.cost for record in tables.deleted_runs.values()), NO_COST)),
        },
        "warnings": [] if last is None else last.warnings,
    }


def routes() -> list[Route]:
    return [
        Route(
            "GET",
            "/data/usage",
            usage,
            (Role.READER,),
            "Get the space that each run and group takes",
            "data",
            answers=[Answer(200, "The largest run first. While `is_counting`, ask again for newer sizes.", DataUsage)],
            problems=("conflict", "rate_limited"),
            consistency=Consistency.LEADER,
            query=UsageQuery.schema(),
        ),
    ]
