"""The leader's side of replication: sends entries and heartbeats, and tracks each follower's progress.

Each message is encoded once for all followers. Both the size of a message and the unacknowledged bytes per follower are
limited.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from typing import Protocol

from ringraft.consensus.core.messages import Append, Appended, encode
from ringraft.consensus.core.pysyncobj_adapter import Configuration, LogHost, LogStore
from ringraft.consensus.core.safety import LogRecord, Mode, Progress, Value, quorum_size, quorum_value

APPEND_BYTES_MAX = 1024 * 1024
"""The target size of an AppendEntries message. A larger entry is sent alone."""
APPEND_BYTES_IN_FLIGHT_MAX = 8 * APPEND_BYTES_MAX
"""The limit on unacknowledged bytes per follower. More would overflow the link's send queue."""
COMMIT_NOTICE_S = 0.005
"""How long the leader waits for a new entry to carry a new commit index, before it sends the index alone."""
ENTRY_OVERHEAD_BYTES = 16
"""The most that an entry's term and length fields add to a message."""


class Leader(Protocol):
    """The parts of the leader's log that ``Followers`` uses."""

    def term(self) -> int: ...

    def first_index(self) -> int: ...

    def last_index(self) -> int: ...

    def commit_index(self) -> int: ...

    def is_linked(self, peer_id: str) -> bool: ...


class Followers:
    """The replication state of all followers. Meaningful only while this node is the leader."""

    def __init__(self, *, leader: Leader, configuration: Configuration, wal: LogStore, host: LogHost) -> None:
        self.progress: dict[str, Progress] = {}
        self.round = 0
        """The number of read-index rounds that the leader has started in this term."""
        self.notice_s = math.inf
        """The time at which to send the new commit index to the followers, unless an entry carries it first."""
        self._leader = leader
        self._configuration = configuration
        self._quorum = quorum_size(configuration.voters())
        self._wal = wal
        self._host = host
        self._frames: dict[tuple[int, int, int, int, int], bytes] = {}

    def begin(self, peer_ids: Iterable[str]) -> None:
        """Reset the progress of all followers, because this node has just become the leader."""
        next_index = self._leader.last_index() + 1
        self.round = 0
        self.notice_s = math.inf
        self.progress = {peer_id: Progress(next_index) for peer_id in peer_ids}

    def add(self, peer_id: str) -> None:
        """Start tracking a new follower, or reset one whose data directory was replaced."""
        self.progress[peer_id] = Progress(self._leader.last_index() + 1)

    def adopt_configuration(self, peer_ids: Iterable[str], *, leads: bool) -> None:
        """Adopt a new configuration: replicate to ``peer_ids`` and recompute the quorum."""
        self._quorum = quorum_size(self._configuration.voters())
        for peer_id in sorted(self.progress.keys() - set(peer_ids)):
            if leads:
                self.remove_follower(peer_id)
            else:
                # Left over from an earlier term as leader. This node must not send as the leader of this term.
                del self.progress[peer_id]
        if leads:
            for peer_id in sorted(set(peer_ids) - self.progress.keys()):
                self.add(peer_id)

    def majority_value(self, own: Value, of: Callable[[Progress], Value]) -> Value:
        """The highest value that a majority of voters has reached.

        ``own`` is this node's value, and ``of`` reads a follower's value from its progress.
        """
        counts = self._configuration.counts
        values = [of(progress) for peer_id, progress in self.progress.items() if counts(peer_id)]
        if self._configuration.may_campaign():
            values.append(own)
        return quorum_value(values, self._quorum)

    def may_exceed(self, index: int) -> bool:
        """A cheap pre-check of whether a majority may have entries after ``index``.

        True if any follower has such entries, or if this node is the only voter.
        """
        for progress in self.progress.values():
            if progress.match_index > index:
                return True
        return self._quorum == 1

    def remove_follower(self, peer_id: str) -> None:
        """Stop replicating to a removed follower, after sending it the commit index that covers its removal."""
        progress = self.progress.pop(peer_id, None)
        if progress is None or progress.next_index <= self._leader.first_index():
            return  # the follower is behind the start of the log
        if progress.mode is Mode.STREAM and self._leader.is_linked(peer_id):
            self._send_entries(peer_id, progress, progress.next_index, limit=0)
            self._frames.clear()

    def link_up(self, peer_id: str) -> None:
        self.progress[peer_id].link_changed()
        self._send_to(peer_id, heartbeat=True)

    def link_down(self, peer_id: str) -> None:
        self.progress[peer_id].link_changed()

    def answered(self, peer_id: str, answer: Appended) -> None:
        """Handle a response of the current term, and send the entries that the follower still lacks."""
        progress = self.progress[peer_id]
        progress.round = max(progress.round, answer.round)
        was_probe = progress.mode is Mode.PROBE
        progress.answered(answer, self._wal)
        if was_probe or progress.mode is not Mode.STREAM or progress.next_index <= self._wal.last_index:
            self._send_to(peer_id, heartbeat=False)

    def installed(self, peer_id: str, index: int) -> None:
        """Record that a follower has installed the snapshot at ``index``."""
        progress = self.progress.get(peer_id)
        if progress is None:
            return  # the follower was removed during the transfer
        progress.match_index = max(progress.match_index, index)
        progress.probe_from(progress.match_index + 1)
        self._send_to(peer_id, heartbeat=False)

    def note_commit(self, now_s: float) -> None:
        """Schedule a message with the current commit index if a follower has not been sent that index yet."""
        if self.notice_s > now_s + COMMIT_NOTICE_S:
            sent_index = min([p.commit_sent for p in self.progress.values() if p.mode is Mode.STREAM], default=math.inf)
            if self._leader.commit_index() > sent_index:
                self.notice_s = now_s + COMMIT_NOTICE_S

    def send(self, *, heartbeat: bool) -> None:
        """Send each follower the entries that it lacks. With ``heartbeat``, send a message even if there are none."""
        # Every message carries the commit index, and a follower that lacks only that is sent it below.
        self.notice_s = math.inf
        for peer_id in self.progress:
            self._send_to(peer_id, heartbeat=heartbeat)
        self._frames.clear()

    def _send_to(self, peer_id: str, *, heartbeat: bool) -> None:
        leader, progress = self._leader, self.progress[peer_id]
        if not leader.is_linked(peer_id):
            return
        is_compacted, last_index = progress.next_index <= self._wal.first_index, self._wal.last_index
        if is_compacted and progress.mode is not Mode.SNAPSHOT and self._host.send_snapshot(peer_id):
            progress.mode = Mode.SNAPSHOT
        if is_compacted or progress.mode is Mode.SNAPSHOT:
            if heartbeat:
                self._send_entries(peer_id, progress, last_index + 1, limit=0)
            return
        if progress.mode is Mode.PROBE:
            if heartbeat or not progress.is_asked:
                progress.is_asked = True
                self._send_entries(peer_id, progress, progress.next_index, limit=0)
            return
        sent = False
        while progress.next_index <= last_index and progress.bytes_in_flight < APPEND_BYTES_IN_FLIGHT_MAX:
            progress.next_index += self._send_entries(peer_id, progress, progress.next_index, limit=APPEND_BYTES_MAX)
            sent = True
        if not sent and (heartbeat or progress.commit_sent < min(leader.commit_index(), progress.next_index - 1)):
            self._send_entries(peer_id, progress, progress.next_index, limit=0)

    def _send_entries(self, peer_id: str, progress: Progress, next_index: int, *, limit: int) -> int:
        """Send entries from ``next_index`` on, up to ``limit`` bytes. Returns the number sent."""
        term, commit_index = self._leader.term(), self._leader.commit_index()
        first = self._wal.first_index
        count = 0
        if limit:
            size, position, length = 0, next_index - first, self._wal.last_index + 1 - first
            while position + count < length:
                size += len(self._wal[position + count][0]) + ENTRY_OVERHEAD_BYTES
                if count and size > limit:
                    break
                count += 1
        # A leader only appends during its term, so these five values determine the message.
        key = (term, next_index, count, commit_index, self.round)
        frame = self._frames.get(key)
        if frame is None:
            position = next_index - first
            records: list[LogRecord] = self._wal[position : position + count]
            entries = tuple([(entry_term, command) for command, _, entry_term in records])
            prev_term = self._wal[position - 1][2]
            frame = encode(Append(term, next_index - 1, prev_term, commit_index, entries, self.round))
            self._frames[key] = frame
        progress.commit_sent = commit_index
        if count:
            progress.sent(next_index + count - 1, len(frame))
        self._host.send(peer_id, frame)
        return count
