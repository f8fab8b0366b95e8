"""Decides when a node may start an election, and when it stays with its current leader.

- *Pre-vote* (Raft dissertation, 9.6). Before a node raises its term, it asks whether a majority would vote for it. A
  node that was partitioned therefore returns in its old term and does not depose the leader.
- *Leader stickiness* (4.2.3). A node that has heard the leader within the minimum election timeout grants no pre-vote,
  and drops vote requests without adopting their term. Leadership transfers are exempt.
- *Refused connections.* A node whose connection to the leader is refused treats the leader as dead. This only allows an
  election sooner; votes still decide it.
- *Slow disks.* A node neither campaigns nor grants a pre-vote while its current vote is unsynced. Disks that are slower
  than the timeout thus delay an election but cannot prevent it.

A pre-vote changes no state, so it waits for no sync. A pre-vote that was refused only because of a live leader is
answered again when that leader times out. Two followers rarely notice a failure at the same instant, and the candidate
would otherwise wait for another full timeout.
"""

from __future__ import annotations

import math
from typing import Protocol

from ringraft.base.clock import Clock
from ringraft.consensus.core.messages import PreVote, PreVoted, encode
from ringraft.consensus.core.pysyncobj_adapter import Configuration, LogHost
from ringraft.consensus.core.safety import Votes, quorum_size
from ringraft.consensus.core.timing import Timing
from ringraft.consensus.storage.vote_floor import Position


class Candidate(Protocol):
    """The parts of the log that ``Election`` uses."""

    node_id: str

    def term(self) -> int: ...

    def last_entry(self) -> tuple[int, int]:
        """The (term, index) of the last log entry."""
        ...

    def vote_floor(self) -> Position | None: ...

    def is_up_to_date(self, last_term: int, last_index: int) -> bool: ...

    def leader_id(self) -> str | None: ...

    def is_leader(self) -> bool: ...

    def is_behind(self) -> bool: ...

    def has_any_link(self) -> bool: ...

    def is_vote_durable(self) -> bool: ...

    def has_live_leader(self) -> bool: ...

    def campaign_now(self) -> None: ...

    def reset_election_timer(self) -> None: ...

    def step_down(self, term: int) -> None: ...


class Election:
    """Pre-vote and leader stickiness for one node. PySyncObj runs the election itself."""

    def __init__(
        self, *, log: Candidate, configuration: Configuration, host: LogHost, clock: Clock, timing: Timing
    ) -> None:
        self.heard_s: float | None = None
        """The time of the last message from a leader."""
        self._log = log
        self._configuration = configuration
        self._host = host
        self._clock = clock
        self._timing = timing
        self._dead_leader_id: str | None = None
        self._refused: dict[str, PreVote] = {}
        """Each peer's latest pre-vote that was refused only because the leader was alive."""
        self._term = 0
        """The term of the pre-vote in progress."""
        self._granted: set[str] = set()
        self._votes = Votes()
        self._campaign_term = 0
        self._transfer_term = 0
        """The term in which this node is the target of a leadership transfer."""

    # Leader liveness

    def on_leader_message(self) -> None:
        """Record a message from the leader, and abandon any pre-vote in progress."""
        self.heard_s = self._clock.monotonic_s()
        self._dead_leader_id = None
        self._term = 0
        # The target of a leadership transfer continues, even while the old leader still sends heartbeats.
        self._campaign_term = self._transfer_term
        self._refused.clear()

    def on_leader_refused(self, leader_id: str) -> None:
        """Treat the leader as dead, because its port refused a connection."""
        self._dead_leader_id = leader_id

    def is_live(self, leader_id: str | None) -> bool:
        """Whether ``leader_id`` sent a message recently and has not refused a connection since."""
        return leader_id not in (None, self._dead_leader_id) and self._clock.monotonic_s() < self._live_until_s()

    def next_deadline_s(self) -> float:
        """The time at which to answer the refused pre-votes again; infinity if there are none."""
        return self._live_until_s() if self._refused else math.inf

    def _live_until_s(self) -> float:
        return 0.0 if self.heard_s is None else self.heard_s + self._timing.election_min_s

    # Campaigning

    def may_campaign(self, term: int) -> bool:
        """Whether this node won the pre-vote for ``term``, or is the target of a leadership transfer in that term."""
        return term == self._campaign_term

    def take_over(self, term: int) -> None:
        """Allow a campaign in ``term`` without a pre-vote, for a leadership transfer."""
        self._campaign_term = self._transfer_term = term

    def is_transfer(self, term: int) -> bool:
        """Whether the election in ``term`` is a leadership transfer to this node."""
        return term == self._transfer_term

    def time_out(self) -> bool:
        """Handle an election timeout. Returns True if a new pre-vote was started."""
        log = self._log
        if log.is_behind() or not self._configuration.may_campaign() or not log.is_vote_durable():
            # The voter table may be stale, this node is not a voter, or its last vote is not synced yet.
            log.reset_election_timer()
        elif log.vote_floor() is not None:
            log.reset_election_timer()  # The log may lack entries that this node has acknowledged.
        elif not self.may_campaign(log.term() + 1) or not log.has_any_link():
            log.reset_election_timer()
            self.start_pre_vote()
            return True
        return False

    def start_pre_vote(self) -> None:
        """Start a pre-vote."""
        log = self._log
        # Earlier pre-votes and transfer requests have expired.
        self._campaign_term = self._transfer_term = 0
        self._term, self._granted = log.term() + 1, set()
        last_term, last_index = log.last_entry()
        frame = encode(PreVote(self._term, last_index, last_term))
        for voter in self._configuration.voters():
            if voter != log.node_id:
                self._host.send(voter, frame)
        self._count()

    def on_pre_vote_response(self, peer_id: str, answer: PreVoted) -> None:
        """Handle the response to a pre-vote."""
        log = self._log
        if answer.term > log.term():
            # Adopt the newer term. The others may need this node's log, so it must be able to win next time.
            log.step_down(answer.term)
        elif answer.granted and answer.asked_term == self._term == log.term() + 1 and not log.is_leader():
            if self._configuration.counts(peer_id) and not log.has_live_leader():
                self._granted.add(peer_id)
                self._count()

    def _count(self) -> None:
        if len(self._granted) + 1 >= quorum_size(self._configuration.voters()):
            self._campaign_term = self._term
            self._log.campaign_now()

    def is_new_vote(self, peer_id: str, term: int) -> bool:
        """Record a vote. Returns True if it is of the current term, from a voter, and not a duplicate."""
        return term == self._log.term() and self._configuration.counts(peer_id) and self._votes.is_new(peer_id, term)

    # Answering pre-votes

    def on_pre_vote(self, peer_id: str, asked: PreVote) -> None:
        """Answer a peer's pre-vote."""
        log = self._log
        granted = asked.term > log.term() and log.is_up_to_date(asked.last_term, asked.last_index)
        # An unsynced vote may still decide the current election, so do not encourage another one.
        granted = granted and log.is_vote_durable()
        if granted and log.has_live_leader():
            granted = False
            if not log.is_leader():
                self._refused[peer_id] = asked
        self._host.send(peer_id, encode(PreVoted(log.term(), asked.term, granted)))

    def answer_refused(self) -> None:
        """Answer the refused pre-votes again once the leader is no longer alive."""
        if not self._refused or self._log.has_live_leader():
            return
        refused = sorted(self._refused.items())
        self._refused.clear()
        for peer_id, asked in refused:
            self.on_pre_vote(peer_id, asked)


class TransferCheck:
    """Checks that the target of a leadership transfer can reach a majority before it campaigns.

    The target raises its term without a pre-vote, which deposes the leader. If the target cannot reach a majority, the
    cluster has no leader until the next election. So it first sends a pre-vote to every voter. They refuse it, because
    they have a leader, but any response shows that the link works both ways. Voters of every version respond.
    """

    def __init__(
        self, *, node_id: str, configuration: Configuration, host: LogHost, clock: Clock, timing: Timing
    ) -> None:
        """Responses after an election timeout are ignored, because the leader has abandoned the transfer by then."""
        self._node_id = node_id
        self._configuration = configuration
        self._host = host
        self._clock = clock
        self._timing = timing
        self._term = 0
        self._until_s = 0.0
        self._reached: set[str] = set()

    def begin(self, request: PreVote) -> None:
        """Send ``request`` to the other voters."""
        self._term, self._reached = request.term, set()
        self._until_s = self._clock.monotonic_s() + self._timing.election_min_s
        for voter in self._configuration.voters():
            if voter != self._node_id:
                self._host.send(voter, encode(request))

    def completes_majority(self, peer_id: str, answer: PreVoted) -> bool:
        """Handle a response. Returns True once per check, when a majority has responded in time."""
        if answer.asked_term != self._term or self._clock.monotonic_s() >= self._until_s:
            return False
        if self._configuration.counts(peer_id):
            self._reached.add(peer_id)
        if len(self._reached) + 1 < quorum_size(self._configuration.voters()):
            return False
        self._until_s = 0.0
        return True
