"""PySyncObj's ``SyncObj``, driven by events, with the parts of it replaced that lose or repeat entries.

What stays the library's: roles, terms, the election time-out, granting votes, committing only by an
entry of the own term, falling back when no majority answers. What is replaced, whole, because filtering around
it would need more rules than writing it:

- *Taking entries* (``intake.py``). The library cuts its log after ``prevLogIdx`` on every
  append, also where the entries match, and answers without saying what it answers. Here only a
  conflict cuts, never at or below the commit index, and an answer names its question. The library
  still sees each append as a bare heartbeat, so terms, roles and time-outs stay its business.
- *Sending entries* (``_SyncObj__sendAppendEntries``). The library resends from a guess, splits
  entries near a multiple of its batch size wrongly, and sends a commit notice after every commit.
  Here ``followers.py`` decides: an entry is encoded once for all followers, and a commit is told
  by the next message or a short while later.
- *Counting copies* (``_count``): only what survives a power cut, and this node's own like any other.
- *Applying* (``_SyncObj__applyLogEntries``): in bounded slices, through one door that cannot be
  skipped or repeated.
- *Compaction, dump files, the command queue*: not the library's at all (``BareSyncObj``).

Time enters through one clock: the library reads its module's ``monotonicTime``, which is pointed
at the clock of whichever node is being driven. All of it runs in one thread.
"""

from __future__ import annotations

import logging
import random
from collections.abc import Callable, Iterable
from typing import Any

from pysyncobj.node import Node

from ringraft.base.clock import Clock
from ringraft.consensus.base import Role
from ringraft.consensus.core.config_changes import Changes, CommitGate
from ringraft.consensus.core.follower import Intake
from ringraft.consensus.core.held_acks import Promises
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
from ringraft.consensus.core.prevote import Election
from ringraft.consensus.core.pysyncobj_adapter import Ambient, BareSyncObj, Electorate, LogHost, LogStore, Peer, Timing
from ringraft.consensus.core.safety import LogRecord, Progress, SafetyViolation
from ringraft.consensus.core.takeover import Takeover
from ringraft.consensus.snapshot.store import Base

logger = logging.getLogger(__name__)

ENTRY = b"\x00"
"""First byte of a command that is an Entry of ours; the library's own commands begin otherwise."""
CHANGE = b"\x10"
"""The same, of an Entry that may change the voters: found in the log without reading the entry."""

APPLY_SLICE_MS = 10
"""How long applying may hold the loop before others get their turn."""
APPLY_CHUNK = 32

TURN_SPREAD = 0.25
"""The share of a voter's part of the election time-outs that it draws from: the rest keeps the next one waiting."""


class RaftLog(BareSyncObj):
    """One node's replicated log. Not safe to call from more than one thread."""

    def __init__(
        self,
        *,
        node_id: str,
        electorate: Electorate,
        journal: LogStore,
        timing: Timing,
        clock: Clock,
        rng: random.Random,
        host: LogHost,
    ) -> None:
        self.node_id = node_id
        self.led_term = 0
        """The newest term that this process has led."""
        self._clock = clock
        self._rng = rng
        self._host = host
        self._timing = timing
        self._election = Election(log=self, electorate=electorate, host=host, clock=clock, live_s=timing.election_min_s)
        self._takeover = Takeover(
            node_id=node_id, electorate=electorate, host=host, clock=clock, patience_s=timing.election_min_s
        )
        self._intake = Intake(log=self, journal=journal, host=host)
        self._electorate = electorate
        self._nodes = {peer_id: Peer(peer_id) for peer_id in electorate.addresses()}
        self._promises = Promises(journal, host)
        self._agreed_index = 0
        """A majority of the voters holds the log up to here durably."""
        self._is_slice_over = False
        """This step has applied for as long as it may."""
        self._followers = Followers(leader=self, electorate=electorate, journal=journal, host=host)
        self._enter()
        super().__init__(self_node=Peer(node_id), others=self._others(), timing=timing, journal=journal)
        # A journal may have lost an unsynced tail that its commit index still counts.
        self._SyncObj__raftCommitIndex: int = min(journal.getRaftCommitIndex(), self.last_index())
        if self.is_alone():
            self._SyncObj__raftElectionDeadline = 0.0
        self._changes = Changes()
        self._gate = CommitGate(self, self._changes, journal, electorate, host, timing)
        self.note_changes(self._journal[:])

    def _enter(self) -> None:
        Ambient.monotonic_s = self._clock.monotonic_s

    # What is so at this instant

    @property
    def progress(self) -> dict[str, Progress]:
        """What this leader believes of each follower's log."""
        return self._followers.progress

    @property
    def leader_last_index(self) -> int:
        """Where the leader's log ended when it was heard last."""
        return self._intake.leader_last_index

    @property
    def last_heard_leader_s(self) -> float | None:
        """When a leader was last heard, on the monotonic clock."""
        return self._election.heard_s

    def hears_majority(self) -> bool:
        """The leader got an answer from a majority within an election time-out."""
        now_s = self._clock.monotonic_s()
        heard_s = self._followers.reached(now_s, lambda progress: progress.last_contact_s or 0.0)
        return heard_s > now_s - self._timing.election_max_s

    def next_deadline_s(self) -> float:
        """When ``tick`` wants to be called again, on the monotonic clock."""
        if not self.is_leader():
            deadline: float = self._SyncObj__raftElectionDeadline
            return min(deadline, self._election.next_deadline_s())
        heartbeat: float = self._SyncObj__newAppendEntriesTime
        return min(heartbeat, self._followers.notice_s)

    def is_alone(self) -> bool:
        """This node is the only voter."""
        return self._electorate.voters() == [self.node_id]

    def has_change_under_way(self) -> bool:
        """The log holds a change of the voters that is not applied."""
        return self._changes.newest > self.applied_index()

    def unapplied_change(self) -> bytes | None:
        """The command of that change, if there is one."""
        return self.entries(self._changes.newest, 1)[0][0] if self.has_change_under_way() else None

    def keep_commit_index(self) -> None:
        """Let the next sync keep how far the log is committed, so that a restart applies as much at once."""
        self._journal.keep_commit_index()

    # Who votes

    def follow(self) -> None:
        """The electorate has changed: who is sent the log, and whose copies make a majority."""
        self._enter()
        peer_ids = self._electorate.addresses().keys()
        # Who goes is told so while it is linked.
        self._followers.follow(peer_ids, leads=self.is_leader())
        for peer_id in sorted(self._nodes.keys() - peer_ids):
            if not self.is_linked(peer_id):
                del self._nodes[peer_id]
        for peer_id in peer_ids:
            self._nodes.setdefault(peer_id, Peer(peer_id))
        if self.vote_with(self._others()) and self.role() is Role.CANDIDATE:
            # A snapshot came while this node stood: votes counted by one table make no majority of another.
            self.resign()
        self._journal.keep_commit_index()
        if self.is_leader() and not self._electorate.may_stand():
            self.resign()

    def _others(self) -> list[Node]:
        return [self._nodes[voter] for voter in self._electorate.voters() if voter != self.node_id]

    def begin_anew_with(self, peer_id: str) -> None:
        """The peer's copy is another one than before: what it had acknowledged is void."""
        if self.is_leader() and peer_id in self.progress:
            self._SyncObj__raftMatchIndex[self._nodes[peer_id]] = 0
            self._followers.add(peer_id)
            self._followers.link_up(peer_id)

    def resign(self) -> None:
        """Neither lead nor stand: this node is no voter any more, or the voters are others."""
        self.follow_nobody()
        self.wait_anew()

    def note_changes(self, records: Iterable[LogRecord]) -> None:
        """A leader proposes a change of the voters after it has applied the one before: that one is committed."""
        for command, index, _ in records:
            if command[:1] == CHANGE:
                self.commit_to(self._changes.add(index))

    def cut_from(self, index: int) -> None:
        """Drop the entries from ``index`` on, of which none is committed."""
        self._journal.deleteEntriesFrom(index - self.first_index())
        self._changes.cut(index)

    # What drives it

    def tick(self) -> None:
        """Let due time-outs fire, commit what a majority holds, apply some of what is committed."""
        now = self._clock.monotonic_s()
        # The library gets the same instant: it would stand unasked at a deadline that passes between two looks.
        Ambient.monotonic_s = lambda: now
        self._is_slice_over = False
        if not self.is_leader() and self._SyncObj__raftElectionDeadline <= now:
            if self.is_behind():
                self._SyncObj__applyLogEntries()
            if self._election.time_out():
                self._SyncObj__transferInProgress = False  # heartbeats put the next time-out off again
        self._election.answer_refused()
        if self._is_tick_due(now):
            if self.is_leader():
                self._count()
            self._onTick(0)
        elif self.is_behind():
            self._SyncObj__applyLogEntries()
        if self.is_leader() and self._followers.notice_s <= now:
            # Told as a heartbeat, so that none has to follow it.
            self._SyncObj__sendAppendEntries()

    def _is_tick_due(self, now: float) -> bool:
        """Whether the library has more to do than to apply: it may commit or stand, has lost its majority, a
        heartbeat or its second's round is due."""
        if now - self._SyncObj__startTime > self._SyncObj__numOneSecondDumps:
            return True
        if self.is_leader():
            return self.may_commit() or self._SyncObj__newAppendEntriesTime <= now or not self.hears_majority()
        return bool(self._SyncObj__raftElectionDeadline <= now)

    def apply_some(self) -> None:
        """Apply some of what is committed, as ``tick`` does; for the replay at start."""
        self._enter()
        self._is_slice_over = False
        self._SyncObj__applyLogEntries()

    def receive(self, peer_id: str, message: Message) -> bool:
        """Take a message of the present connection to ``peer_id``; False if ``tick`` need not be called for it."""
        node = self._nodes.get(peer_id)
        if node is None:
            return False
        self._enter()
        match message:
            case Append():
                return self._take_entries(peer_id, message)
            case Appended():
                return self._take_answer(node, message)
            case _:
                self._take_of_election(node, message)
                return True

    def _take_of_election(self, node: Node, message: Message) -> None:
        peer_id = node.id
        match message:
            case RequestVote() | Vote() | PreVote() | TimeoutNow() if not self._electorate.may_vote():
                logger.info("has no vote action=no_vote node=%s asked_by=%s", self.node_id, peer_id)
            case RequestVote(term, last_index, last_term, is_asked_to):
                if is_asked_to or not self.has_live_leader():
                    self.hear_request(node, term, last_index, last_term)
            case Vote(term):
                if self._election.is_new_vote(peer_id, term):
                    self.hear_vote(node, term)
            case PreVote():
                self._election.asked(peer_id, message)
            case PreVoted():
                self._election.answered(peer_id, message)
                if self._takeover.completes_majority(peer_id, message):
                    self._take_over(message.asked_term)
            case TimeoutNow(term):
                if term == self.term() and self.leader_id() == peer_id:
                    last_term, last_index = self.last_entry()
                    self._takeover.begin(PreVote(term + 1, last_index, last_term))
            case _:
                raise AssertionError(f"{type(message).__name__} is not the log's to take")

    def _take_over(self, term: int) -> None:
        """Stand in ``term`` at once, if the leader that asked for it still leads."""
        leader_id = self.leader_id()
        if term == self.term() + 1 and leader_id is not None and self.vote_floor() is None:
            self._election.take_over(term)
            self.hear_timeout_now(Peer(leader_id), term - 1)

    def link_up(self, peer_id: str) -> None:
        """Messages to ``peer_id`` may leave from now on; what was on the way before may be lost."""
        self._enter()
        # A guest, whom this node's table does not name, may lead or vote by a newer one.
        self.set_link(self._nodes.setdefault(peer_id, Peer(peer_id)), is_up=True)
        if self.is_leader() and peer_id in self.progress:
            self._followers.link_up(peer_id)

    def link_down(self, peer_id: str) -> None:
        if peer_id not in self._nodes:
            return
        self.set_link(self._nodes[peer_id], is_up=False)
        if peer_id not in self._electorate.addresses():
            del self._nodes[peer_id]
        elif self.is_leader():
            self._followers.link_down(peer_id)

    def append(self, command: bytes) -> int:
        """Add a command at the leader; returns its index. ``replicate`` sends it."""
        assert self.is_leader(), "only a leader appends"
        index = self.last_index() + 1
        self._journal.add(command, index, self.term())
        self.note_changes([(command, index, self.term())])
        return index

    def begin_round(self) -> int:
        """Ask every follower whether this node still leads; ``confirmed_round`` tells when a majority says so."""
        self._enter()
        self._followers.round += 1
        self._SyncObj__sendAppendEntries()
        return self._followers.round

    def confirmed_round(self) -> int:
        """The newest round that a majority has answered."""
        return self._followers.reached(self._followers.round, lambda progress: progress.round)

    def replicate(self) -> None:
        """Send every follower what it lacks."""
        self._enter()
        self._followers.send(heartbeat=False)

    def campaign_within(self, delay_s: float) -> None:
        """Stand for election after ``delay_s`` at the latest, unless a leader is heard before."""
        if not self.is_leader() and self._electorate.may_stand():
            # The library compares strictly, so "at once" has to lie in the past.
            due = self._clock.monotonic_s() + delay_s if delay_s > 0 else 0.0
            self._SyncObj__raftElectionDeadline = min(self._SyncObj__raftElectionDeadline, due)

    def wait_anew(self) -> None:
        """Begin the election time-out again: what arrived while this process stood still is heard first."""
        if not self.is_leader():
            self._SyncObj__raftElectionDeadline = self._clock.monotonic_s() + self._SyncObj__generateRaftTimeout()

    def hand_over(self, peer_id: str) -> None:
        """Ask ``peer_id`` to stand for election as soon as it has reached a majority (``takeover.py``)."""
        assert self.is_leader(), "only a leader hands over"
        self._host.send(peer_id, encode(TimeoutNow(self.term())))

    def stand_at(self, base: Base) -> None:
        """The state becomes that of a durable snapshot: keep the entries after it, if they continue it."""
        self._journal.install(base)
        self._changes.cut(self.last_index() + 1)
        self._SyncObj__raftLastApplied = base.index
        self._SyncObj__raftCommitIndex = max(base.index, min(self.commit_index(), self.last_index()))
        self._journal.setRaftCommitIndex(self.commit_index())

    def forget_before(self, index: int) -> list[LogRecord]:
        """Drop entries before ``index`` - 1, which a durable snapshot at or after ``index`` covers; returns them."""
        assert index <= self.applied_index(), f"entry {index} is not applied yet"
        return self._journal.compact_to(index)

    # Who leads

    def leader_gone(self, peer_id: str) -> None:
        """Nobody listens any more where ``peer_id`` did."""
        if peer_id == self.leader_id():
            self._election.gone(peer_id)

    def has_live_leader(self) -> bool:
        """Whether there is a leader that is not to be deserted; this node itself while a majority answers it."""
        return self.hears_majority() if self.is_leader() else self._election.is_live(self.leader_id())

    def hear_leader(self, peer_id: str, term: int) -> bool:
        """Take ``peer_id`` for the leader of ``term``; False if that term is over."""
        self._enter()
        # One that this node's table does not name is heard before the link to it is up.
        node = self._nodes.get(peer_id) or Peer(peer_id)
        if term < self.term():
            return False
        if self.is_leader() and term == self.term():
            raise SafetyViolation(f"{peer_id} and {self.node_id} both lead term {term}")
        # The library sees a bare heartbeat: it settles term, role, leader and election time-out.
        self.hear_heartbeat(node, term)
        self._election.hear()
        return True

    # What waits for the disk

    def promise(self, peer_id: str, message: Message) -> None:
        """Send what promises that something is kept, once it is: a vote, a request for one, an answer to entries."""
        if isinstance(message, RequestVote):
            message = message._replace(is_asked_to=self._election.is_asked_to(message.term))
        self._promises.make(peer_id, message)

    def when_kept(self, act: Callable[[], None]) -> None:
        """Call ``act`` once all that is in the log by now survives a power cut; at once if it does."""
        self._promises.when_kept(act)

    def synced(self) -> None:
        """More of the log survives a power cut than before."""
        self._promises.release()

    # Entries and their answers

    def _take_entries(self, leader_id: str, message: Append) -> bool:
        """As a follower; True if there is something to apply, or this leader was not followed before."""
        was_led = message.term == self.term() and leader_id == self.leader_id() and self.has_live_leader()
        if not self.hear_leader(leader_id, message.term):
            self.promise(leader_id, Appended(self.term(), message.prev_index, False, 0, 0))
            return False
        self._intake.take(leader_id, message)
        return self.is_behind() or not was_led

    def _take_answer(self, node: Node, answer: Appended) -> bool:
        """As the leader; True if a majority has got further, this follower is back, or another leads."""
        if answer.term > self.term():
            self.step_down(answer.term)
            return True
        progress = self.progress.get(node.id)
        if answer.term < self.term() or not self.is_leader() or progress is None:
            return False
        heard_s, asked = progress.last_contact_s, answer.round > progress.round
        confirmed = self.confirmed_round() if asked else 0
        self.contact(node.id)
        self._followers.answered(node.id, answer)
        is_back = heard_s is None or self._clock.monotonic_s() - heard_s > self._timing.election_min_s
        return is_back or self.may_commit() or (asked and self.confirmed_round() > confirmed)

    def installed(self, peer_id: str, index: int) -> None:
        """A follower stands at the snapshot that ends at ``index``."""
        self._followers.installed(peer_id, index)

    def contact(self, peer_id: str) -> None:
        """A follower was heard in this term."""
        now = self._clock.monotonic_s()
        if peer_id in self.progress:
            self.progress[peer_id].last_contact_s = now
            if self._electorate.counts(peer_id):
                self._SyncObj__lastResponseTime[self._nodes[peer_id]] = now

    def may_commit(self) -> bool:
        """As the leader: a majority of the voters holds more than is committed."""
        committed = self.commit_index()
        return committed < self.last_index() and self.is_leader() and self._held_by_majority() > committed

    def _held_by_majority(self) -> int:
        return self._followers.reached(self.durable_index(), lambda progress: progress.match_index)

    def _count(self) -> None:
        """Let the library commit what a majority of the voters holds durably, whoever that is, and nothing else.

        The library counts this node's own copy without asking whether it is durable, and commits at
        once when there is no other voter. So it is told that every follower holds what is agreed, and
        is shown no entry beyond (``_SyncObj__getEntries``). A leader with a slow disk so commits what
        its followers hold. That an entry of this term must be among them stays the library's rule.
        """
        self._agreed_index = self._gate.passable(self._held_by_majority(), self._clock.monotonic_s())
        for node in self._SyncObj__otherNodes:
            self._SyncObj__raftMatchIndex[node] = self._agreed_index

    # The library's private methods, replaced

    def _SyncObj__sendAppendEntries(self) -> None:
        """The library's heartbeat."""
        self._SyncObj__newAppendEntriesTime = self._clock.monotonic_s() + self._timing.heartbeat_s
        self._followers.send(heartbeat=True)

    def _SyncObj__onBecomeLeader(self) -> None:
        self.led_term = self.term()
        self._followers.begin(self._electorate.addresses())
        self._agreed_index = 0
        super()._SyncObj__onBecomeLeader()

    def _SyncObj__getEntries(self, fromIDx: int, count: int | None = None, maxSizeBytes: int | None = None) -> Any:
        """The entry that the library is about to count as committed, if it is agreed."""
        if fromIDx > self._agreed_index:
            return []
        position = fromIDx - self.first_index()
        return self._journal[position : position + 1]

    def _SyncObj__applyLogEntries(self) -> bool:
        """Apply what is committed, for a while; the caller comes back while ``is_behind``.

        Whoever stands for election has applied first, and then the library asks once more: one step applies for
        one slice.
        """
        if self.is_leader():
            self._followers.note_commit(self._clock.monotonic_s())
        until_s = self._clock.monotonic_s() + APPLY_SLICE_MS / 1000
        while self.is_behind() and not self._is_slice_over:
            position = self.applied_index() + 1 - self.first_index()
            count = min(self.commit_index() - self.applied_index(), APPLY_CHUNK)
            for command, index, term in self._journal[position : position + count]:
                assert index == self._SyncObj__raftLastApplied + 1, f"entry {index} is out of order"
                self._host.apply(index, term, command)
                self._SyncObj__raftLastApplied = index
                self._is_slice_over = self._clock.monotonic_s() >= until_s
                if self._is_slice_over:
                    return False
        return False

    def _SyncObj__generateRaftTimeout(self) -> float:
        """Who has lost a leader stands in turn: each voter has a part of the range, and draws from its beginning.

        So the first stands early, and the next only when that came to nothing. Who follows nobody has no turn.
        """
        low_s, high_s = self._timing.election_min_s, self._timing.election_max_s
        voters, leader_id = self._electorate.voters(), self.leader_id()
        if leader_id == self.node_id or leader_id not in voters or self.node_id not in voters:
            return self._rng.uniform(low_s, high_s)
        turn = (voters.index(self.node_id) - voters.index(leader_id) - 1) % len(voters)
        return low_s + (high_s - low_s) * (turn + self._rng.uniform(0.0, TURN_SPREAD)) / (len(voters) - 1)
