"""The follower's side of replication: handles AppendEntries, and holds acknowledgements until data is synced."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Iterable
from typing import Protocol

from ringraft.consensus.core.messages import Append, Appended, Message, encode
from ringraft.consensus.core.pysyncobj_adapter import LogHost, LogStore
from ringraft.consensus.core.safety import LogRecord, Mismatch, place

logger = logging.getLogger(__name__)


class FollowerLog(Protocol):
    """The parts of the follower's log that ``AppendReceiver`` uses."""

    node_id: str

    def last_index(self) -> int: ...

    def commit_index(self) -> int: ...

    def durable_index(self) -> int: ...

    def truncate_from(self, index: int) -> None:
        """Delete the entries from ``index`` on."""
        ...

    def commit_to(self, index: int) -> None:
        """Advance the commit index to ``index``."""
        ...

    def note_changes(self, records: Iterable[LogRecord]) -> None:
        """Record any membership changes among these newly appended entries."""
        ...

    def send_when_durable(self, peer_id: str, message: Message) -> None:
        """Send the message once everything now in the log is durable."""
        ...


class AppendReceiver:
    """Handles AppendEntries messages from the leader of the current term."""

    def __init__(self, *, log: FollowerLog, wal: LogStore, host: LogHost) -> None:
        self.leader_last_index = 0
        """The leader's last log index, as of its last message."""
        self._log = log
        self._wal = wal
        self._host = host
        self._answered_round = 0
        """The last read-index round that this node has answered."""

    def on_append(self, leader_id: str, message: Append) -> None:
        """Append the entries that match the log, and respond. Raises SafetyViolation."""
        log = self._log
        self.leader_last_index = max(message.commit_index, message.prev_index + len(message.entries))
        placement = place(self._wal, log.commit_index(), message)
        if isinstance(placement, Mismatch):
            refusal = Appended(
                message.term, message.prev_index, False, placement.log_index, placement.log_term, message.round
            )
            self._host.send(leader_id, encode(refusal))
            return
        if placement.truncate_from is not None:
            logger.info(
                "deleted conflicting uncommitted entries action=log_cut node=%s from=%d to=%d term=%d",
                log.node_id, placement.truncate_from, log.last_index(), message.term,
            )  # fmt: skip
            log.truncate_from(placement.truncate_from)
        for record in placement.entries:
            self._wal.add(*record)
        log.commit_to(min(message.commit_index, placement.matched))
        log.note_changes(placement.entries)
        if message.entries:
            answer = Appended(message.term, message.prev_index, True, placement.matched, 0, message.round)
            log.send_when_durable(leader_id, answer)
        if not message.entries or message.round > self._answered_round:
            # Answer heartbeats at once, however slow the disk is. The response covers only durable entries.
            durable = min(placement.matched, log.durable_index())
            answer = Appended(message.term, message.prev_index, True, durable, 0, message.round)
            self._host.send(leader_id, encode(answer))
            self._answered_round = message.round


class HeldAcks:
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
        """For each held callback: (the value that ``LogStore.synced`` must reach first, the callback)."""

    def send(self, peer_id: str, message: Message) -> None:
        """Send ``message`` once all log changes so far are durable."""
        frame = encode(message)
        self.when_durable(lambda: self._host.send(peer_id, frame))

    def when_durable(self, act: Callable[[], None]) -> None:
        """Call ``act`` once all log changes so far are durable, or at once if they already are."""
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
