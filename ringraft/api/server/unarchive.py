"""Hides retirement from writes: the leader first brings the archived items that a command names back into the state.

Most commands are simply tried, and repeated if an item was missing, so other writes pay nothing. A retry prepares
first, because it would silently skip a group's archived items and take archived dependencies as completed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from functools import partial

from ringraft.api.server.context import ServedNode
from ringraft.archive import retired
from ringraft.archive.store import ArchiveBusy
from ringraft.consensus.base import Role
from ringraft.state import commands as ops
from ringraft.state.model import Command, NewItem, Outcome, Rejected
from ringraft.state.queue.decide.add import BROKEN
from ringraft.state.queue.decide.cancel import chosen_items

STEP_ITEMS = 200
STEP_BYTES = 1 << 20
"""One log entry brings back at most this many items, or the first that reach this size."""


def named_items(op: object, outcome: object) -> list[str]:
    """The lower-case ids that a command names, if it was rejected for a missing item."""
    if not isinstance(outcome, Rejected) or outcome.code not in ("not_found", "unknown_dependency"):
        return []
    added: tuple[NewItem, ...] = ()
    match op:
        case ops.Cancel(work_id=str(name)) | ops.SetPriority(work_id=str(name)):
            return [name.lower()]
        case ops.Add():
            added = (op.item,)
        case ops.AddBatch():
            added = op.items
        case ops.Complete() if outcome.code == "unknown_dependency":
            added = op.spawn if op.then is None else (*op.spawn, op.then)
    own = {new.work_id.lower() for new in added if new.work_id is not None}
    earlier = {new.rerun_of.lower() for new in added if new.rerun_of}
    return sorted({name.lower() for new in added for name in new.depends_on}.union(earlier) - own)


async def submit(node: ServedNode, command: Command, deadline_s: float) -> Outcome:
    """Propose a command, with the archived items that it needs. Raises what ``Replica.submit`` raises."""
    replica, op, key = node.replica, command.op, command.key
    loader = _Loader(node, deadline_s)
    try:
        is_repeat = key is not None and (key.principal, key.key) in replica.machine.tables.keys
        if isinstance(op, ops.Retry) and not is_repeat and replica.status().role is Role.LEADER:
            await loader.prepare_retry(op)
        outcome: Outcome = await replica.submit(command, deadline_s=loader.left_s())
        if (names := named_items(op, outcome)) and await loader.load(names):
            outcome = await replica.submit(command, deadline_s=loader.left_s())
    except ArchiveBusy as error:
        return Rejected("rate_limited", str(error))
    except _Refused as error:
        return error.rejection
    return outcome


class _Refused(Exception):
    def __init__(self, rejection: Rejected) -> None:
        self.rejection = rejection


class _Loader:
    """Brings archived items back for one request."""

    def __init__(self, node: ServedNode, deadline_s: float) -> None:
        self._node = node
        self._until_s = asyncio.get_running_loop().time() + deadline_s

    def left_s(self) -> float:
        return max(0.01, self._until_s - asyncio.get_running_loop().time())

    async def prepare_retry(self, op: ops.Retry) -> None:
        """Load the items to retry, as many as a group may have, and their failed dependencies."""
        replica = self._node.replica
        if self._node.archive is None:
            return
        await replica.read_barrier(deadline_s=self.left_s())
        if op.group is None:
            await self.load([(op.work_id or "").lower()])
        else:
            await replica.wait_archived()
            keys = await self._node.archive.read(partial(retired.retryable_keys, group=op.group))
            tables = replica.machine.tables
            room = tables.limits.group_items_max - len(tables.indexes.groups.get(op.group, ()))
            missing = [key for key in keys if key not in tables.items]
            await self.load(missing[: max(0, room)], only_retryable=True)
        chosen = chosen_items(replica.machine.tables, op)
        if not isinstance(chosen, Rejected):
            needed = {name for item in chosen if item.state in BROKEN for name in item.spec.dependencies}
            await self.load(sorted(needed), only_retryable=True)

    async def load(self, names: Iterable[str], *, only_retryable: bool = False) -> bool:
        """Load those of the items that are archived and not in the state. Returns whether another try is worthwhile."""
        replica, archive, tables = self._node.replica, self._node.archive, self._node.replica.machine.tables
        if archive is None:
            return False
        missing = [name for name in names if name not in tables.items]
        is_any = not missing
        while missing:
            read_log_ms = replica.log_now_ms()
            await replica.wait_archived()
            read = partial(
                retired.bodies, keys=missing[:STEP_ITEMS], bytes_max=STEP_BYTES, only_retryable=only_retryable
            )
            bodies, count = await archive.read(read)
            del missing[:count]
            if bodies:
                is_any = True
                op = ops.Unarchive(tuple(bodies), read_log_ms)
                if isinstance(outcome := await replica.submit(Command(op), deadline_s=self.left_s()), Rejected):
                    raise _Refused(outcome)
        return is_any
