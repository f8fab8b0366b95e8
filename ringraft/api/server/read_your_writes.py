"""Read-your-writes: a node's answers include every write that it has acknowledged.

A follower acknowledges a forwarded write when the leader has applied it, which is before it applies the write
itself. So it remembers the leader's log index, and reads wait for that index. A node without a log remembers the
index too and sends it with each read that it forwards.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

from ringraft.api.server.context import ServedNode
from ringraft.replica.replica import WaitersFull

INDEX_HEADER = "X-Ringraft-Index"
MIN_INDEX_HEADER = "X-Ringraft-Min-Index"
"""On a read: the answer must include this log index."""
STREAM_INDEX_HEADER = "X-Ringraft-Stream-Index"
"""On a stream that a node opens: send the log index as a text message before each frame of answers."""
INDEX_DIGITS_MAX = 18

CATCH_UP_S = 0.1
"""How long a request waits for this node's own copy. A healthy follower needs a few milliseconds."""


def parse_index(text: str | None) -> int:
    """The log index in a header or message; 0 if there is none."""
    return int(text) if text and len(text) <= INDEX_DIGITS_MAX and text.isdecimal() else 0


class AcknowledgedIndex:
    """The highest log index behind a write that this node has forwarded and answered."""

    def __init__(self, node: ServedNode) -> None:
        self.index = 0
        self._node = node
        self._missed = 0
        """An index that a request has waited for in vain. Until it is applied, this node lags and nobody waits."""

    def note(self, index: str | None) -> None:
        """Remember the index that came with the answer to a write."""
        self.index = max(self.index, parse_index(index))

    def needed_by(self, headers: Mapping[str, str]) -> int:
        """The index that the answer to this read must include."""
        return max(self.index, parse_index(headers.get(MIN_INDEX_HEADER)))

    async def wait_applied(self, index: int) -> bool:
        """Whether this node has applied ``index``, after a short wait unless it is known to lag."""
        replica = self._node.replica
        if self._missed <= replica.machine.index < index:
            with suppress(WaitersFull):
                # Only an index that the leader gave shows a lag; a caller may name any number.
                if not await replica.wait_index(index, timeout_s=CATCH_UP_S) and index <= self.index:
                    self._missed = index
        return bool(replica.machine.index >= index)
