"""One node's Raft log: an event-driven subclass of PySyncObj's ``SyncObj``.

The library keeps roles, terms, the election timeout, granting and counting votes, the rule that only an entry of the
current term advances the commit index, and stepping down without a quorum. These parts are replaced, because they can
lose or repeat entries:

- *Receiving entries* (``follower.py``). The library truncates its log after ``prevLogIdx`` on every append, even where
  the entries match, and its responses do not identify their request. Here only a conflict truncates, and never at or
  below the commit index. The library still sees each append as an empty heartbeat, so it keeps control of terms, roles
  and timeouts.
- *Sending entries* (``leader.py``). The library resends from a guess, splits entries near a multiple of its batch size
  incorrectly, and sends a message after every commit.
- *Counting replicas* (``_count``). Only durable copies count, the leader's included.
- *Applying* (``_SyncObj__applyLogEntries``). Entries are applied exactly once, in time slices.
- *Compaction, dump files and the command queue* are disabled in ``BareSyncObj``.

The library reads the time from a module attribute, which is pointed at the clock of the node being driven. All of this
runs in one thread.
"""

from __future__ import annotations

import logging
import random
from collections.abc import Callable, Iterable
from operator import attrgetter
from typing import Any

from pysyncobj.node import Node

from ringraft.base.clock import Clock
from ringraft.consensus.base import DelayKind, Role
from ringraft.consensus.core.config_changes import CommitGate, ConfigChanges
from ringraft.consensus.core.follower import AppendReceiver, HeldAcks
from ringraft.consensus.core.leader import Followers
from ringraft.consensus.core.messages import (
    Append,
    Appended,
    Message,
    PreVote,
    PreVoted,
    RequestVote,
    TimeoutNow,
    Vote,
    encode,
)
from ringraft.consensus.core.prevote import Election, TransferCheck
from ringraft.consensus.core.pysyncobj_adapter import (
    BareSyncObj,
    Configuration,
    LibraryClock,
    LogHost,
    LogStore,
    Peer,
)
from ringraft.consensus.core.safety import LogRecord, Progress, SafetyViolation
from ringraft.consensus.core.timing import Timing
from ringraft.consensus.storage.snapshot_store import Base

logger = logging.getLogger(__name__)

ENTRY = b"\x00"
"""The first byte of a command that holds an ``Entry``. The library's own commands start with other bytes."""
CHANGE = b"\x10"
"""The first byte of an ``Entry`` with a membership change, so that changes can be found without decoding."""

APPLY_SLICE_MS = 10
"""The longest that applying entries may block the event loop."""
APPLY_CHUNK = 32
MATCH_INDEX = attrgetter("match_index")

SLOT_FRACTION = 0.25
"""The fraction of a voter's slot in the election timeout range from which its timeout is drawn.

The range is divided into one slot per follower. The unused rest of a slot keeps two timeouts apart.
"""


class RaftLog(BareSyncObj):
    """One node's replicated log. Not thread-safe."""

    def __init__(
        self,
        *,
        node_id: str,
        configuration: Configuration,
        wal: LogStore,
        timing: Timing,
        clock: Clock,
        rng: random.Random,
        host: LogHost,
    ) -> None:
        self.node_id = node_id
        self.led_term = 0
        """The latest term in which this process was the leader."""
        self._clock = clock
        self._rng = rng
        self._host = host
        self.timing = timing
        self._election = Election(log=self, configuration=configuration, host=host, clock=clock, timing=timing)
        self._transfer_check = TransferCheck(
            node_id=node_id, configuration=configuration, host=host, clock=clock, timing=timing
        )
        self._appends = AppendReceiver(log=self, wal=wal, host=host)
        self._configuration = configuration
        self._nodes = {peer_id: Peer(peer_id) for peer_id in configuration.addresses()}
        self._held_acks = HeldAcks(wal, host)
        self._quorum_index = 0
        """A majority of voters has the log durably up to this index."""
        self._is_slice_over = False
        """True once the current tick has used up its time for applying entries."""
        self._followers = Followers(leader=self, configuration=configuration, wal=wal, host=host)
        self._enter()
        super().__init__(self_node=Peer(node_id), others=self._others(), timing=timing, wal=wal)
        # A crash may have lost an unsynced tail that the stored commit index still covers.
        self._SyncObj__raftCommitIndex: int = min(wal.getRaftCommitIndex(), self.last_index())
        if self.is_alone():
            self._SyncObj__raftElectionDeadline = 0.0
        self._changes = ConfigChanges()
        self._gate = CommitGate(self, self._changes, wal, configuration, host, timing)
        self.note_changes(self._wal[:])

    def _enter(self) -> None:
        LibraryClock.monotonic_s = self._clock.monotonic_s

    # State

    @property
    def progress(self) -> dict[str, Progress]:
        """The leader's view of each follower's log."""
        return self._followers.progress

    @property
    def leader_last_index(self) -> int:
        """The leader's last log index, as of its last message."""
        return self._appends.leader_last_index

    @property
    def last_heard_leader_s(self) -> float | None:
        """The monotonic time of the last message from a leader."""
        return self._election.heard_s

    def has_quorum(self) -> bool:
        """Whether a majority has responded to this leader within an election timeout."""
        now_s = self._clock.monotonic_s()
        heard_s = self._followers.majority_value(now_s, lambda progress: progress.last_contact_s or 0.0)
        return heard_s > now_s - self.timing.election_max_s

    def next_deadline_s(self) -> float:
        """The monotonic time at which ``tick`` must next be called."""
        if not self.is_leader():
            deadline: float = self._SyncObj__raftElectionDeadline
            return min(deadline, self._election.next_deadline_s())
        heartbeat: float = self._SyncObj__newAppendEntriesTime
        return min(heartbeat, self._followers.notice_s)

    def is_alone(self) -> bool:
        """Whether this node is the only voter."""
        return self._configuration.voters() == [self.node_id]

    def has_pending_change(self) -> bool:
        """Whether the log holds a membership change that is not applied yet."""
        return self._changes.newest > self.applied_index()

    def unapplied_change(self) -> bytes | None:
        """The command of the membership change that is not applied yet, if there is one."""
        return self.entries(self._changes.newest, 1)[0][0] if self.has_pending_change() else None

    def persist_commit_index(self) -> None:
        """Persist the commit index with the next sync, so that a restart applies at least that much."""
        self._wal.persist_commit_index()

    # Membership

    def adopt_configuration(self) -> None:
        """Adopt a changed voter configuration, for both replication and quorums."""
        self._enter()
        peer_ids = self._configuration.addresses().keys()
        # Removed followers are notified before their links close.
        self._followers.adopt_configuration(peer_ids, leads=self.is_leader())
        for peer_id in sorted(self._nodes.keys() - peer_ids):
            if not self.is_linked(peer_id):
                del self._nodes[peer_id]
        for peer_id in peer_ids:
            self._nodes.setdefault(peer_id, Peer(peer_id))
        if self.set_other_voters(self._others()) and self.role() is Role.CANDIDATE:
            # A snapshot arrived during the election. Votes counted under one configuration are void in another.
            self.resign()
        self._wal.persist_commit_index()
        if self.is_leader() and not self._configuration.may_campaign():
            self.resign()

    def _others(self) -> list[Node]:
        return [self._nodes[voter] for voter in self._configuration.voters() if voter != self.node_id]

    def reset_progress(self, peer_id: str) -> None:
        """Forget what a peer has acknowledged, because its data directory or voter state has changed."""
        if self.is_leader() and peer_id in self.progress:
            self._SyncObj__raftMatchIndex[self._nodes[peer_id]] = 0
            self._followers.add(peer_id)
            self._followers.link_up(peer_id)

    def resign(self) -> None:
        """Become a follower without a leader, because this node was removed or the configuration has changed."""
        self.become_follower()
        self.reset_election_timer()

    def note_changes(self, records: Iterable[LogRecord]) -> None:
        """Track the membership changes among ``records``, and commit the change before each of them.

        A leader proposes a change only after the previous change is applied, so the previous change is committed.
        """
        for command, index, _ in records:
            if command[:1] == CHANGE:
                self.commit_to(self._changes.add(index))

    def truncate_from(self, index: int) -> None:
        """Delete the entries from ``index`` on. None of them may be committed."""
        self._wal.deleteEntriesFrom(index - self.first_index())
        self._changes.cut(index)

    # Inputs

    def tick(self) -> None:
        """Fire due timeouts, commit the entries that a majority has synced, and apply entries for one time slice."""
        now = self._clock.monotonic_s()
        # Freeze the library's clock. If the deadline passed between two reads, it would campaign without a pre-vote.
        LibraryClock.monotonic_s = lambda: now
        self._is_slice_over = False
        if not self.is_leader() and self._SyncObj__raftElectionDeadline <= now:
            if self.is_behind():
                self._SyncObj__applyLogEntries()
            if self._election.time_out():
                self._SyncObj__transferInProgress = False  # let heartbeats reset the election timer again
        self._election.answer_refused()
        if self.is_leader():
            self._count()
        if self._is_tick_due(now):
            self.set_quorum_timeout(self.timing.election_max_s)
            self._onTick(0)
        elif self.is_behind():
            self._SyncObj__applyLogEntries()
        if self._followers.notice_s <= now and self.is_leader():
            # Send the commit index as a heartbeat, which also postpones the next one.
            self._SyncObj__sendAppendEntries()

    def _is_tick_due(self, now: float) -> bool:
        """Whether PySyncObj must run: to commit, campaign, step down, send a heartbeat or run its 1 s timer."""
        if now - self._SyncObj__startTime > self._SyncObj__numOneSecondDumps:
            return True
        if self.is_leader():
            may_commit = self._quorum_index > self.commit_index()
            return may_commit or self._SyncObj__newAppendEntriesTime <= now or not self.has_quorum()
        return bool(self._SyncObj__raftElectionDeadline <= now)

    def apply_some(self) -> None:
        """Apply committed entries for one time slice. Used to replay the log at startup."""
        self._enter()
        self._is_slice_over = False
        self._SyncObj__applyLogEntries()

    def receive(self, peer_id: str, message: Message) -> bool:
        """Handle a message from ``peer_id``. Returns whether ``tick`` must be called as a result."""
        node = self._nodes.get(peer_id)
        if node is None:
            return False
        self._enter()
        match message:
            case Append():
                return self._handle_append(peer_id, message)
            case Appended():
                return self._handle_response(node, message)
            case _:
                self._handle_election(node, message)
                return True

    def _handle_election(self, node: Node, message: Message) -> None:
        peer_id = node.id
        match message:
            case RequestVote() | Vote() | PreVote() | TimeoutNow() if not self._configuration.may_vote():
                logger.info(
                    "ignoring an election message: this node is not a voter action=no_vote node=%s asked_by=%s",
                    self.node_id,
                    peer_id,
                )
            case RequestVote(term, last_index, last_term, is_asked_to):
                if is_asked_to or not self.has_live_leader():
                    self.on_vote_request(node, term, last_index, last_term)
            case Vote(term):
                if self._election.is_new_vote(peer_id, term):
                    self.on_vote(node, term)
            case PreVote():
                self._election.on_pre_vote(peer_id, message)
            case PreVoted():
                self._election.on_pre_vote_response(peer_id, message)
                if self._transfer_check.completes_majority(peer_id, message):
                    self._take_over(message.asked_term)
            case TimeoutNow(term):
                if term == self.term() and self.leader_id() == peer_id:
                    last_term, last_index = self.last_entry()
                    self._transfer_check.begin(PreVote(term + 1, last_index, last_term))
            case _:
                raise AssertionError(f"{type(message).__name__} is not a Raft log message")

    def _take_over(self, term: int) -> None:
        """Campaign in ``term`` at once, if the leader that requested the transfer is still the leader."""
        leader_id = self.leader_id()
        if term == self.term() + 1 and leader_id is not None and self.vote_floor() is None:
            self._election.take_over(term)
            self.on_timeout_now(Peer(leader_id), term - 1)

    def link_up(self, peer_id: str) -> None:
        """Record that the link to ``peer_id`` is up. Earlier messages to that peer may have been lost."""
        self._enter()
        # A peer that is missing from this node's voter table may be a leader or voter in a newer table.
        self.set_link(self._nodes.setdefault(peer_id, Peer(peer_id)), is_up=True)
        if self.is_leader() and peer_id in self.progress:
            self._followers.link_up(peer_id)

    def link_down(self, peer_id: str) -> None:
        if peer_id not in self._nodes:
            return
        self.set_link(self._nodes[peer_id], is_up=False)
        if peer_id not in self._configuration.addresses():
            del self._nodes[peer_id]
        elif self.is_leader():
            self._followers.link_down(peer_id)

    def append(self, command: bytes) -> int:
        """Append a command on the leader and return its index. ``replicate`` sends it."""
        assert self.is_leader(), "only the leader may append entries"
        record = command, (index := self._wal.last_index + 1), self.term()
        self._wal.add(*record)
        self.note_changes([record])
        return index

    def begin_round(self) -> int:
        """Start a read-index round: a numbered heartbeat. ``confirmed_round`` reports when a majority has answered."""
        self._enter()
        self._followers.round += 1
        self._SyncObj__sendAppendEntries()
        return self._followers.round

    def confirmed_round(self) -> int:
        """The latest read-index round that a majority has answered."""
        return self._followers.majority_value(self._followers.round, lambda progress: progress.round)

    def replicate(self) -> None:
        """Send each follower the entries that it lacks."""
        self._enter()
        self._followers.send(heartbeat=False)

    def campaign_within(self, delay_s: float) -> None:
        """Start an election within ``delay_s`` seconds, unless a message from a leader arrives first."""
        if not self.is_leader() and self._configuration.may_campaign():
            # The library compares with <, so an immediate deadline must be in the past.
            due = self._clock.monotonic_s() + delay_s if delay_s > 0 else 0.0
            self._SyncObj__raftElectionDeadline = min(self._SyncObj__raftElectionDeadline, due)

    def reset_election_timer(self) -> None:
        """Restart the election timer."""
        if not self.is_leader():
            self._SyncObj__raftElectionDeadline = self._clock.monotonic_s() + self._SyncObj__generateRaftTimeout()

    def transfer_to(self, peer_id: str) -> None:
        """Ask ``peer_id`` to take over leadership, by sending it TimeoutNow.

        The peer first checks that it can reach a majority of voters (``TransferCheck``), and then starts an election.
        """
        assert self.is_leader(), "only the leader may transfer leadership"
        self._host.send(peer_id, encode(TimeoutNow(self.term())))

    def install_snapshot(self, base: Base) -> None:
        """Move the log to a durable snapshot. Later entries are kept if the log matches the snapshot."""
        self._wal.install(base)
        self._changes.cut(self.last_index() + 1)
        self._SyncObj__raftLastApplied = base.index
        self._SyncObj__raftCommitIndex = max(base.index, min(self.commit_index(), self.last_index()))
        self._wal.setRaftCommitIndex(self.commit_index())

    def compact_before(self, index: int) -> list[LogRecord]:
        """Compact the log for a durable snapshot at or after ``index``, and return the dropped entries.

        The log then begins at ``index`` - 1.
        """
        assert index <= self.applied_index(), f"entry {index} is not applied yet"
        return self._wal.compact_to(index)

    # Leader tracking

    def leader_gone(self, peer_id: str) -> None:
        """Record that ``peer_id`` refused a connection, which suggests that its process has exited."""
        if peer_id == self.leader_id():
            self._election.on_leader_refused(peer_id)

    def has_live_leader(self) -> bool:
        """Whether the leader sent a message recently. On the leader: whether a majority is responding."""
        return self.has_quorum() if self.is_leader() else self._election.is_live(self.leader_id())

    def accept_leader(self, peer_id: str, term: int) -> bool:
        """Accept ``peer_id`` as the leader of ``term``. Returns False if the term is stale."""
        self._enter()
        # A leader that is missing from this node's voter table can send messages before the link to it is up.
        node = self._nodes.get(peer_id) or Peer(peer_id)
        if term < self.term():
            return False
        if self.is_leader() and term == self.term():
            raise SafetyViolation(f"{peer_id} and {self.node_id} are both the leader of term {term}")
        if self._election.heard_s is not None and term == self.term() and peer_id == self.leader_id():
            late_s = self._clock.monotonic_s() - self._election.heard_s - self.timing.heartbeat_s
            if late_s > 0:
                self.timing.observe(late_s, DelayKind.LEADER, peer_id)
        # The library sees an empty heartbeat and updates the term, role, leader and election timer.
        self.on_heartbeat(node, term)
        self._election.on_leader_message()
        return True

    # Durability

    def send_when_durable(self, peer_id: str, message: Message) -> None:
        """Send a vote, vote request or acknowledgement once all log changes so far are durable."""
        if isinstance(message, RequestVote):
            message = message._replace(is_asked_to=self._election.is_transfer(message.term))
        self._held_acks.send(peer_id, message)

    def when_durable(self, act: Callable[[], None]) -> None:
        """Call ``act`` once all log changes so far are durable, or at once if they already are."""
        self._held_acks.when_durable(act)

    def synced(self) -> None:
        """Release the messages that waited for the sync that has just finished."""
        self._held_acks.release()

    # AppendEntries and its responses

    def _handle_append(self, leader_id: str, message: Append) -> bool:
        """Handle AppendEntries. Returns True if the leader is new or committed entries should be applied now."""
        is_same_leader = message.term == self.term() and leader_id == self.leader_id() and self.has_live_leader()
        if not self.accept_leader(leader_id, message.term):
            self.send_when_durable(leader_id, Appended(self.term(), message.prev_index, False, 0, 0))
            return False
        self._appends.on_append(leader_id, message)
        # New entries are synced and acknowledged first. The end of that sync schedules the step that applies.
        return not is_same_leader or (
            self.is_behind() and (not message.entries or self.durable_index() == self.last_index())
        )

    def _handle_response(self, node: Node, answer: Appended) -> bool:
        """Handle an AppendEntries response. Returns True if ``tick`` must be called.

        That is the case if a majority has advanced, a silent follower has responded again, or the response has a newer
        term.
        """
        if answer.term > self.term():
            self.step_down(answer.term)
            return True
        progress = self._followers.progress.get(node.id)
        if answer.term < self.term() or not self.is_leader() or progress is None:
            return False
        heard_s, asked = progress.last_contact_s, answer.round > progress.round
        confirmed = self.confirmed_round() if asked else 0
        self.contact(node.id)
        self._followers.answered(node.id, answer)
        is_back = heard_s is None or self._clock.monotonic_s() - heard_s > self.timing.election_min_s
        return is_back or self.may_commit() or (asked and self.confirmed_round() > confirmed)

    def installed(self, peer_id: str, index: int) -> None:
        """Record that a follower has installed the snapshot at ``index``."""
        self._followers.installed(peer_id, index)

    def contact(self, peer_id: str) -> None:
        """Record a response from a follower in the current term."""
        now = self._clock.monotonic_s()
        if (progress := self._followers.progress.get(peer_id)) is not None:
            progress.last_contact_s = now
            if self._configuration.counts(peer_id):
                self._SyncObj__lastResponseTime[self._nodes[peer_id]] = now

    def may_commit(self) -> bool:
        """Whether this node is the leader and a majority has entries beyond the commit index."""
        committed = self.commit_index()
        if committed >= self._wal.last_index or not self.is_leader() or not self._followers.may_exceed(committed):
            return False
        return self._majority_index() > committed

    def _majority_index(self) -> int:
        return self._followers.majority_value(self.durable_index(), MATCH_INDEX)

    def _count(self) -> None:
        """Let the library commit exactly the entries that a majority of voters has synced.

        The library counts the leader's copy whether or not it is durable, and commits at once if there is no other
        voter. So it is told that every follower has the quorum index, and is shown no entry beyond that index
        (``_SyncObj__getEntries``). A leader with a slow disk can thus commit with its followers alone. The library
        still enforces that the entry is of the current term.
        """
        self._quorum_index = self._gate.committable_index(self._majority_index(), self._clock.monotonic_s())
        for node in self._SyncObj__otherNodes:
            self._SyncObj__raftMatchIndex[node] = self._quorum_index

    # Overrides of the library's private methods

    def _SyncObj__sendAppendEntries(self) -> None:
        """Send a heartbeat."""
        self._SyncObj__newAppendEntriesTime = self._clock.monotonic_s() + self.timing.heartbeat_s
        self._followers.send(heartbeat=True)

    def _SyncObj__onBecomeLeader(self) -> None:
        self.led_term = self.term()
        self._followers.begin(self._configuration.addresses())
        self._quorum_index = 0
        super()._SyncObj__onBecomeLeader()

    def _SyncObj__getEntries(self, fromIDx: int, count: int | None = None, maxSizeBytes: int | None = None) -> Any:
        """Return the entry that the library is about to commit, if a majority has synced it."""
        if fromIDx > self._quorum_index:
            return []
        position = fromIDx - self.first_index()
        return self._wal[position : position + 1]

    def _SyncObj__applyLogEntries(self) -> bool:
        """Apply committed entries for one time slice. The caller repeats this while ``is_behind``.

        A step may call this twice, before an election and again from the library. Both calls share one slice.
        """
        if self.is_leader():
            self._followers.note_commit(self._clock.monotonic_s())
        until_s = self._clock.monotonic_s() + APPLY_SLICE_MS / 1000
        while self.is_behind() and not self._is_slice_over:
            position = self.applied_index() + 1 - self.first_index()
            count = min(self.commit_index() - self.applied_index(), APPLY_CHUNK)
            for command, index, term in self._wal[position : position + count]:
                assert index == self._SyncObj__raftLastApplied + 1, f"entry {index} is out of order"
                self._host.apply(index, term, command)
                self._SyncObj__raftLastApplied = index
                self._is_slice_over = self._clock.monotonic_s() >= until_s
                if self._is_slice_over:
                    return False
        return False

    def _SyncObj__generateRaftTimeout(self) -> float:
        """Draw an election timeout, staggered so that followers do not split the vote.

        The timeout range is divided into one slot per follower, in order of node id, starting after the last leader.
        The first follower campaigns early, and the next only if that election fails. A node without a leader draws from
        the whole range.
        """
        low_s, high_s = self.timing.election_min_s, self.timing.election_max_s
        voters, leader_id = self._configuration.voters(), self.leader_id()
        if leader_id == self.node_id or leader_id not in voters or self.node_id not in voters:
            return self._rng.uniform(low_s, high_s)
        turn = (voters.index(self.node_id) - voters.index(leader_id) - 1) % len(voters)
        return low_s + (high_s - low_s) * (turn + self._rng.uniform(0.0, SLOT_FRACTION)) / (len(voters) - 1)
