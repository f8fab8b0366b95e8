"""The route that shows the space of each run, and the counts behind it, which may outlast a request."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Hashable
from dataclasses import dataclass
from functools import reduce
from typing import Any, Final, Generic, NamedTuple, TypeVar

from aiohttp import web

from ringraft.api.files.sync import leader_replicator
from ringraft.api.server.route import Answer, Call, Consistency, Route
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem
from ringraft.base.schema import Boolean, Field
from ringraft.data.volumes import VolumeFiles
from ringraft.duties.run_files import Ownership, Part, RunFiles, Space
from ringraft.responses import deletion
from ringraft.responses.deletion import DataUsage, RunSpace
from ringraft.state.records import NO_COST
from ringraft.state.training.decide.cost import plus
from ringraft.state.training.deletions import all_runs
from ringraft.state.view import cost_view, rfc3339

T = TypeVar("T")

WAIT_S: Final = 5.0
"""The longest time that a request waits for a count."""
COUNTS_MAX: Final = 4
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


class _Counted(NamedTuple):
    rows: list[RunSpace]
    warnings: list[str]
    wall_ms: int
    due_s: float


@dataclass(slots=True)
class Usage:
    counts: Counts[None]
    last: _Counted | None = None


USAGE: Final = web.AppKey("data_usage", Usage)


def run_files(call: Call) -> RunFiles:
    """Raises Problem if this node is not the leader."""
    node = call.node
    volumes = VolumeFiles(node.transfers, node.objects)
    return RunFiles(node.replica.machine.tables, node.archive, volumes, leader_replicator(call), node.files)


def warnings_of(call: Call, files: RunFiles) -> list[str]:
    """Return why a count may be too low."""
    warnings = [f"some games are not counted: {fault}" for fault in list(files.unread.values())[:1]]
    if not leader_replicator(call).has_settled():
        warnings.append("the nodes are still reporting their files to the leader, so the sizes may be too low")
    return warnings


def space_view(space: Space) -> deletion.Space:
    return {
        "files": space.files,
        "bytes": space.size_bytes,
        "games_bytes": space.by_part[Part.GAMES],
        "models_bytes": space.by_part[Part.MODELS],
        "states_bytes": space.by_part[Part.STATES],
        "records_bytes": space.by_part[Part.RECORDS],
    }


async def _count(call: Call) -> None:
    clock = call.node.clock
    await call.node.replica.wait_archived()
    began_s, wall_ms, files = clock.monotonic_s(), clock.wall_ms(), run_files(call)
    runs = sorted(all_runs(call.node.replica.machine.tables))
    ownership = Ownership([*runs, *files.other_owners()])
    for owner in ownership.owners:
        async for batch in files.of(owner):
            ownership.add(owner, batch, await files.sizes(batch))
    spaces = await asyncio.to_thread(ownership.by_owner)
    rows: list[RunSpace] = [
        {
            "run": run,
            **space_view(spaces[run]),
            "shared_bytes": spaces[run].shared_bytes,
            "freed_bytes": spaces[run].size_bytes - spaces[run].shared_bytes,
        }
        for run in sorted(runs, key=lambda run: -spaces[run].size_bytes)
    ]
    due_s = began_s + REST_FACTOR * (clock.monotonic_s() - began_s)
    call.request.app[USAGE].last = _Counted(rows, warnings_of(call, files), wall_ms, due_s)


async def usage(call: Call) -> DataUsage:
    state, replicator = call.request.app[USAGE], leader_replicator(call)
    is_due = state.last is None or call.query.get("recount") or call.node.clock.monotonic_s() >= state.last.due_s
    before = state.last
    if is_due or None in state.counts:
        await state.counts.result(None, lambda: _count(call), min(WAIT_S, call.left_s() / 2))
    tables, last = call.node.replica.machine.tables, state.last
    runs = all_runs(tables)
    return {
        "items": [] if last is None else [row for row in last.rows if row["run"] in runs],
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
            "Get the space that each run takes",
            "data",
            answers=[Answer(200, "The largest run first. While `is_counting`, ask again for newer sizes.", DataUsage)],
            problems=("conflict", "rate_limited"),
            consistency=Consistency.LEADER,
            query={"recount": Field(Boolean(), "Count again, although the last count is recent.")},
        ),
    ]
