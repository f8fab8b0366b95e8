"""Read-your-writes: a node's responses include every write that it has acknowledged.

A follower acknowledges a forwarded write when the leader has applied it, which is before the follower applies it. The
follower therefore remembers the leader's log index, and reads wait for that index. This is cheaper than asking the
leader for every list. A node without a log remembers the index too, and sends it with each read that it forwards.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

from ringraft.api.server.context import ServedNode
from ringraft.replica.replica import WaitersFull

INDEX_HEADER = "X-Ringraft-Index"
MIN_INDEX_HEADER = "X-Ringraft-Min-Index"
"""Request header: the response must include this log index."""
STREAM_INDEX_HEADER = "X-Ringraft-Stream-Index"
"""With this request header, a stream sends the log index as a text message before each frame of responses."""
INDEX_DIGITS_MAX = 18

CATCH_UP_S = 0.1
"""The time that a read waits for this node's replica to catch up. A healthy follower needs a few milliseconds."""


def parse_index(text: str | None) -> int:
    """The log index in a header or message; 0 if there is none."""
    return int(text) if text and len(text) <= INDEX_DIGITS_MAX and text.isdecimal() else 0


class AcknowledgedIndex:
    """The highest log index of a write that this node has forwarded and acknowledged."""

    def __init__(self, node: ServedNode) -> None:
        self.index = 0
        self.before_start: int = 0 if node.replica is None else node.replica.status().last_index
        """The end of the log that this process has found. It applies the last entries only once there is a leader."""
        self._node = node
        self._missed = 0
        """The last log index for which a wait timed out.

        Until that index is applied, this node counts as lagging and requests do not wait.
        """

    def note(self, index: str | None) -> None:
        """Record the log index that the leader returned for a forwarded write."""
        self.index = max(self.index, parse_index(index))

    def needed_by(self, headers: Mapping[str, str]) -> int:
        """The index that the response to a read with these headers must include."""
        return max(self.index, parse_index(headers.get(MIN_INDEX_HEADER)))

    async def wait_applied(self, index: int) -> bool:
        """Whether this node has applied ``index``. Waits briefly unless the node is known to lag."""
        replica = self._node.replica
        if self._missed <= replica.machine.index < index:
            with suppress(WaitersFull):
                # A caller can send any number, which proves no lag.
                is_known = index <= max(self.index, self.before_start)
                if not await replica.wait_index(index, timeout_s=CATCH_UP_S) and is_known:
                    self._missed = index
        return bool(replica.machine.index >= index)
