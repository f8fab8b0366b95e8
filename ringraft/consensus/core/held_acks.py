"""Messages that promise that something is kept, held until it is.

Nobody may hear of a vote, a term one stands for, an entry held or a snapshot installed before it
survives a power cut. So such a message is held until the sync that covers everything noted when it
was made has returned; with nothing unsynced it leaves at once. They leave in the order they were made.

Why a message may leave late, whatever happened meanwhile (a newer term, entries cut again, a link that
broke and came back): the history in which every change is durable at once and the network is slow is
one that Raft allows, and nobody can tell this one from it. A message leaves only when every change
before it is durable, so a power cut leaves a state at or after the one that anybody was told of. A vote
of an older term that leaves in a newer one is true: this node gave it, and the newer term, which is
durable by then, keeps it from voting again in the older. The receiver drops what is of an older term.
A link that is down drops what is sent on it, as any message.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from ringraft.consensus.core.messages import Message, encode
from ringraft.consensus.core.pysyncobj_adapter import LogHost, LogStore


class Promises:
    """Holds votes and acknowledgements until the data that they cover is synced, then sends them in order.

    No peer may learn of a vote, a candidacy, an appended entry or an installed snapshot before it is durable. If
    nothing is unsynced, the message is sent at once.

    Sending late is safe even if the term has changed, entries were truncated or the link was reopened meanwhile. Peers
    cannot tell this from an instant disk and a slow network, which Raft allows. A message is sent only when all earlier
    changes are durable, so a power failure leaves a state at least as new as any that a peer has seen. Receivers drop
    messages of older terms.
    """

    def __init__(self, store: LogStore, host: LogHost) -> None:
        self._store = store
        self._host = host
        self._held: deque[tuple[int, Callable[[], None]]] = deque()
        """(value of ``written`` that must be synced first, callback)"""

    def make(self, peer_id: str, message: Message) -> None:
        """Send ``message`` once all changes so far are durable."""
        frame = encode(message)
        self.when_kept(lambda: self._host.send(peer_id, frame))

    def when_kept(self, act: Callable[[], None]) -> None:
        """Call ``act`` once all changes so far are durable, or at once if they already are."""
        written = self._store.written
        if not self._held and self._store.synced >= written:
            act()
        else:
            self._held.append((written, act))

    def release(self) -> None:
        """Run the callbacks whose changes are now synced."""
        synced = self._store.synced
        while self._held and self._held[0][0] <= synced:
            self._held.popleft()[1]()
