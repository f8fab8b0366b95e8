"""Read-your-writes: a node's answers include every write that it has acknowledged.

A follower acknowledges a forwarded write when the leader has applied it, which is before it applies the write
itself. So it remembers the leader's log index, and reads wait for that index. A node without a log remembers the
index too and sends it with each read that it forwards.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING

from ringraft.api.server.partition import is_cut_off
from ringraft.api.server.route import Consistency
from ringraft.auth.problems import Problem
from ringraft.replica.replica import WaitersFull

if TYPE_CHECKING:
    from ringraft.api.server.call import Call, Reply
    from ringraft.api.server.context import ServedNode
    from ringraft.api.server.forward import Passed

INDEX_HEADER = "X-Ringraft-Index"
MIN_INDEX_HEADER = "X-Ringraft-Min-Index"
"""On a read: the answer must include this log index."""
STREAM_INDEX_HEADER = "X-Ringraft-Stream-Index"
"""On a stream that a node opens: send the log index as a text message before each frame of answers."""
INDEX_DIGITS_MAX = 18

CATCH_UP_S = 0.1
"""How long a request waits for this node's own copy. A healthy follower needs a few milliseconds."""
ASK_LEADER_S = 1.0
"""How long a read asks the leader before it looks at this node's own copy again."""
OWN_VIEWS = frozenset(
    {"/status", "/peers", "/events", "/work/local", "/elo/sync/status"}
    | {"/raft/status", "/raft/digest", "/raft/log", "/raft/members"}
)
"""Reads that describe the node asked. No other node can answer them, and an outage must not take them away."""


def parse_index(text: str | None) -> int:
    """The log index in a header or message; 0 if there is none."""
    return int(text) if text and len(text) <= INDEX_DIGITS_MAX and text.isdecimal() else 0


class Acknowledged:
    """The highest log index behind a write that this node has forwarded and answered."""

    def __init__(self, node: ServedNode) -> None:
        self.index = 0
        self._node = node
        self._missed = 0
        """An index that a request has waited for in vain. Until it is applied, this node lags and nobody waits."""

    def note(self, index: str | None) -> None:
        """Remember the index that came with the answer to a write."""
        self.index = max(self.index, parse_index(index))

    def needed_by(self, call: Call) -> int:
        """The index that the answer to this read must include."""
        return max(self.index, parse_index(call.request.headers.get(MIN_INDEX_HEADER)))

    async def wait_applied(self, index: int) -> bool:
        """Whether this node has applied ``index``, after a short wait unless it is known to lag."""
        replica = self._node.replica
        if self._missed <= replica.machine.index < index:
            with suppress(WaitersFull):
                # Only an index that the leader gave shows a lag; a caller may name any number.
                if not await replica.wait_index(index, timeout_s=CATCH_UP_S) and index <= self.index:
                    self._missed = index
        return bool(replica.machine.index >= index)


async def read_own_writes(call: Call, passed: Passed, *, may_be_old: bool) -> Reply | None:
    """None once this node's copy may answer a stale read; the leader's answer if this node lags. Raises Problem.

    ``passed`` is the same read as a linearizable one. ``may_be_old``: the caller asked for ``consistency=stale``, and
    gets this node's copy when no leader answers.
    """
    service = call.service
    index = service.acknowledged.needed_by(call)
    while not await service.acknowledged.wait_applied(index) and passed.path not in OWN_VIEWS:
        if not is_cut_off(service.status(), call.node.membership.members()):
            with suppress(TimeoutError, Problem):
                async with asyncio.timeout(ASK_LEADER_S):
                    return await service.fresh(call, Consistency.LINEARIZABLE, passed)
            if not may_be_old and call.left_s() > CATCH_UP_S:
                await asyncio.sleep(CATCH_UP_S)
                continue
        if may_be_old or call.node.replica.machine.index >= index:
            break
        refusal = service.no_leader()
        raise Problem(
            refusal.code,
            f"{service.node_id} has not applied the acknowledged write at index {index}, and {refusal.detail}; "
            "ask another node, or add consistency=stale for this node's older copy",
        )
    call.is_stale = True
    return None
