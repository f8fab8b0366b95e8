"""Drives membership: exchanges introductions, bootstraps the cluster and proposes membership changes.

An *introduction* is the message in which a node tells a peer its identity and voter state (``voters.py``).

The leader records each voter's current identity in the log, and promotes learners that have caught up. It has at most
one such proposal in flight. The leader checks a removal when it creates the entry. An earlier check could be overtaken
by another change, and ``apply`` cannot see which peers are connected.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Callable

from ringraft.base.clock import Clock
from ringraft.consensus.base import ProposalError
from ringraft.consensus.core.log import RaftLog
from ringraft.consensus.core.messages import Introduce, encode
from ringraft.consensus.core.safety import quorum_size
from ringraft.consensus.storage.voter_status import VoterState
from ringraft.consensus.voters import VoterSet
from ringraft.state.cluster.decide.voter import try_again
from ringraft.state.commands import AdmitVoter, AnnounceVoter, FormVoters, RemoveVoter
from ringraft.state.model import Command, Outcome, Rejected
from ringraft.state.records import VoterRecord

logger = logging.getLogger(__name__)

PROPOSE_S = 5.0
"""The deadline of a membership proposal."""
RETRY_S = 0.2
"""The pause after a proposal was rejected or failed."""
FIRST_ELECTION_STAGGER_S = 0.04
"""In a new cluster, each voter in order of node id campaigns this much later than the one before."""
NEAR_ENTRIES = 64
"""A learner within this many entries of the leader has caught up, however long its last round took."""

Propose = Callable[[Command, float], "asyncio.Future[Outcome]"]


class CatchUp:
    """Decides when a learner has caught up (Raft dissertation, 4.2.1).

    A round ends when the learner reaches the index that was the leader's last when the round began.
    """

    def __init__(self, round_s: float) -> None:
        self._round_s = round_s
        self._rounds: dict[str, tuple[int, float]] = {}
        """For each learner: (target index, start time) of its current round."""

    def has_caught_up(self, peer_id: str, match_index: int, last_index: int, now_s: float) -> bool:
        """Whether the learner has finished a round within an election timeout, or is close to the end of the log."""
        goal, began_s = self._rounds.setdefault(peer_id, (last_index, now_s))
        if match_index < goal:
            return False
        self._rounds[peer_id] = (last_index, now_s)
        return now_s - began_s <= self._round_s or last_index - match_index <= NEAR_ENTRIES

    def forget(self, peer_id: str) -> None:
        """Forget how far the learner has got in its current round of catching up."""
        self._rounds.pop(peer_id, None)


class MembershipDriver:
    """Handles one node's side of cluster membership: bootstrap, the peers' identities, and promotions of learners."""

    def __init__(
        self,
        *,
        voter_set: VoterSet,
        log: RaftLog,
        clock: Clock,
        rng: random.Random,
        election_s: float,
        send: Callable[[str, bytes], None],
        propose: Propose,
        has_begun: Callable[[], bool],
        stop_sending: Callable[[str], None],
        on_removed: Callable[[], None],
        founding_prefix: str = "",
    ) -> None:
        """``on_removed`` is called once when this node is removed from the cluster."""
        self._founding_prefix = founding_prefix
        self._voter_set = voter_set
        self._log = log
        self._clock = clock
        self._rng = rng
        self._send = send
        self._propose = propose
        self._has_begun = has_begun
        self._stop_sending = stop_sending
        self._on_removed = on_removed
        self._is_removed = False
        self._catch_up = CatchUp(election_s)
        self._has_campaigned = False
        self._pending_change: asyncio.Future[Outcome] | None = None
        self._pause_until_s = 0.0
        self._announced: tuple[object, ...] = ()
        self._announced_to: set[str] = set()
        """The voters and learners at the time when this node last sent its introduction to all of them."""
        self._is_settled = False
        """On the leader: there is nothing to propose until an introduction arrives or the voter set changes."""

    # Introductions

    def introduce(self, peer_id: str, *, asks: bool = False) -> None:
        """Send this node's identity and voter state to a peer. With ``asks``, request the peer's in return."""
        self._is_settled = False
        self._send(peer_id, encode(self._voter_set.introduction(peer_id, has_log=self._has_log(), asks=asks)))

    def _has_log(self) -> bool:
        # A term starts only after a majority has granted a pre-vote, so a majority has already bootstrapped.
        return self._log.last_index() > 1 or self._log.term() > 0

    def on_introduction(self, peer_id: str, intro: Introduce) -> None:
        """Handle the message with a peer's identity and voter state."""
        self._is_settled = False
        if self._voter_set.on_introduction(peer_id, intro):
            self._catch_up.forget(peer_id)
            self._stop_sending(peer_id)
            self._log.reset_progress(peer_id)
        if intro.asks:
            self.introduce(peer_id)
        if self._log.is_leader() and not self._voter_set.may_campaign():
            self._log.resign()

    def accepts_from(self, peer_id: str) -> bool:
        """Whether to accept a peer's messages. It must have introduced itself and belong to this cluster."""
        if self._voter_set.introduction_from(peer_id) is None:
            self.introduce(peer_id, asks=True)
            return False
        return not self._voter_set.is_foreign(peer_id)

    # Timers

    def drive(self, now_s: float) -> None:
        """Bootstrap if due, announce changes to the peers, and on the leader propose the next membership change."""
        voter_set, log = self._voter_set, self._log
        if voter_set.bootstrap_if_due(log.is_linked):
            log.reset_election_timer()
        self._announce_changes()
        if voter_set.status.state == VoterState.REMOVED and not self._is_removed:
            self._is_removed = True
            logger.warning("this node was removed from the cluster action=removed node=%s", voter_set.own.node_id)
            self._on_removed()
        if not self._has_campaigned and log.last_index() <= 1 and voter_set.may_campaign():
            self._start_first_election()
        if not log.is_leader():
            self._is_settled = False
        elif not self._is_settled and self._pending_change is None and now_s >= self._pause_until_s:
            op = self._next_change(now_s)
            if op is not None:
                self._pending_change = self._propose(Command(op), PROPOSE_S)
                self._pending_change.add_done_callback(self._proposal_done)

    def _announce_changes(self) -> None:
        current = (self._voter_set.status, self._voter_set.table, self._has_log())
        if current != self._announced:
            self._announced = current
            self._is_settled = False
            peer_ids = self._voter_set.addresses().keys()
            # Include removed peers, since the log may no longer reach them.
            for peer_id in sorted(peer_ids | self._announced_to):
                if self._log.is_linked(peer_id):
                    self.introduce(peer_id)
            self._announced_to = set(peer_ids)

    def _start_first_election(self) -> None:
        """Start a new cluster's first election without waiting for the election timeout.

        The election waits, for at most that timeout, for connected initial voters that are about to bootstrap. Once a
        term has begun they could join only as learners, and the cluster could not survive the loss of its leader until
        they were promoted.
        """
        voters, own = self._voter_set.voters(), self._voter_set.own.node_id
        ready = sum(1 for peer_id in voters if peer_id == own or self._voter_set.counts(peer_id))
        is_any_voter_late = any(
            self._log.is_linked(peer_id) and not self._voter_set.counts(peer_id) for peer_id in voters
        )
        if ready * 2 > len(voters) and not is_any_voter_late:
            self._has_campaigned = True
            self._log.campaign_within(voters.index(own) * FIRST_ELECTION_STAGGER_S)

    def next_deadline_s(self) -> float | None:
        """The time at which ``drive`` must next be called."""
        if self._log.is_leader() and self._pause_until_s > self._clock.monotonic_s():
            return self._pause_until_s
        return self._voter_set.bootstrap_at_s()

    # The leader's proposals

    def refusal(self, change: Command) -> Rejected | None:
        """The reason why the leader cannot append this membership change now, or None."""
        if self._log.has_pending_change() or not self._has_begun():
            return try_again("the leader was just elected, or another membership change is in progress")
        return self._check_removal(change.op.node_id) if isinstance(change.op, RemoveVoter) else None

    def _check_removal(self, node_id: str) -> Rejected | None:
        """Reject a removal that would leave no working quorum, because no further change could then be committed."""
        voter_set = self._voter_set
        left = [voter for voter in voter_set.voters() if voter.lower() != node_id.lower()]
        if not left or left == voter_set.voters():
            return None
        others = [voter for voter in left if voter != voter_set.own.node_id]
        silent = [voter for voter in others if not self._log.is_linked(voter)]
        # A wiped voter is connected, but promoting it needs a majority without it.
        without_vote = [voter for voter in others if voter not in silent and not voter_set.counts(voter)]
        needed = quorum_size(left)
        detail = f"without {node_id} the voters are {', '.join(left)}: a quorum needs {needed} of them"
        if len(left) - len(silent) < needed:
            away = f"{', '.join(silent)} cannot be reached now"
            return Rejected("conflict", f"{detail}, but {away}; start or remove those first")
        if len(left) - len(silent) - len(without_vote) < needed:
            return try_again(f"{detail}, so {', '.join(without_vote)} must catch up and be promoted to voter first")
        return None

    def _next_change(self, now_s: float) -> FormVoters | AnnounceVoter | AdmitVoter | None:
        voter_set, log = self._voter_set, self._log
        if not self._has_begun():
            return None
        if not voter_set.is_formed:
            founders = voter_set.initial_voters(log.is_linked)
            return FormVoters(f"{self._founding_prefix}{self._rng.getrandbits(64):016x}", founders)
        is_settled = True
        for record in sorted(voter_set.table.voters.values(), key=lambda one: one.node_id):
            intro = self._introduction_of(record)
            if intro is None:
                continue
            is_member = (
                voter_set.may_vote() if record.node_id == voter_set.own.node_id else intro.standing == VoterState.MEMBER
            )
            if is_member and record.is_voter:
                if record.data_id in ("", intro.data_id) and self._differs(record, intro):
                    return AnnounceVoter(
                        record.node_id, intro.data_id, intro.incarnation, intro.command_version, intro.address
                    )
            elif not is_member:
                is_settled = False
                if not self._has_caught_up(record.node_id, now_s):
                    continue
                basis = voter_set.table.changed_index
                parts = (intro.data_id, intro.incarnation, intro.command_version, intro.address)
                return AdmitVoter(record.node_id, *parts, basis)
        self._is_settled = is_settled
        return None

    def _introduction_of(self, record: VoterRecord) -> Introduce | None:
        """The node's reported identity and voter state; None if it is disconnected, removed or in another cluster."""
        voter_set = self._voter_set
        if record.node_id == voter_set.own.node_id:
            return voter_set.introduction(record.node_id, has_log=True)
        is_here = self._log.is_linked(record.node_id) and not voter_set.is_foreign(record.node_id)
        intro = voter_set.introduction_from(record.node_id) if is_here else None
        return None if intro is None or intro.standing == VoterState.REMOVED else intro

    def _differs(self, record: VoterRecord, intro: Introduce) -> bool:
        if intro.data_id == record.data_id and intro.incarnation < record.incarnation:
            return False
        known = (record.data_id, record.incarnation, record.command_version, record.address)
        return known != (intro.data_id, intro.incarnation, intro.command_version, intro.address)

    def _has_caught_up(self, peer_id: str, now_s: float) -> bool:
        progress = self._log.progress.get(peer_id)
        if progress is None:
            return False
        return self._catch_up.has_caught_up(peer_id, progress.match_index, self._log.last_index(), now_s)

    def _proposal_done(self, future: asyncio.Future[Outcome]) -> None:
        self._pending_change = None
        error = None if future.cancelled() else future.exception()
        if error is None and not future.cancelled() and not isinstance(future.result(), Rejected):
            return
        self._pause_until_s = self._clock.monotonic_s() + RETRY_S
        if error is not None and not isinstance(error, ProposalError):
            raise error
        detail = error if error is not None else "cancelled" if future.cancelled() else future.result()
        logger.info("membership change failed action=roll_unchanged node=%s: %s", self._voter_set.own.node_id, detail)
