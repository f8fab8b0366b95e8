"""The candidate's side of the leader lease: inquire, request grants, hold, renew and release.

- A node becomes a candidate when it is eligible, Raft has a leader, and no higher-ranked node leads. To replace a
  lower-ranked leader it must have been eligible for ``settle_ms``, so that a flapping node does not keep taking the
  lease.
- The candidate first asks the reachable voters whether a higher-ranked node is eligible. Such a node becomes the
  candidate instead. The inquiry is also a pre-vote, because a request that cannot win would still take grants from the
  holder. Only voters that could grant respond, and only the Raft leader continues without a majority.
- The candidate then requests a grant from every voter. It holds the lease once a majority has granted the *same* epoch.
  Voters that granted a lower epoch are asked again with the highest. Otherwise two candidates could reach the same
  epoch through different majorities.
- The holder measures each grant from the time of its request, shortened by the maximum clock drift.
- After a membership change, the old configuration renews the lease until a majority of the new one has. A new voter
  grants nothing for a full lease, so a growing cluster would otherwise have no leader. This only extends an epoch that
  is already won.
- A holder that does not become the Raft leader within ``timeout_ms`` releases the lease.
"""

from __future__ import annotations

from collections.abc import Set
from dataclasses import dataclass, field
from enum import StrEnum

from ringraft.consensus.core.safety import quorum_size, quorum_value
from ringraft.consensus.modes.lease_voter import LeaseVoter, LogView
from ringraft.consensus.modes.messages import (
    Ask,
    Granted,
    Heartbeat,
    Inquiry,
    Message,
    Rank,
    Refused,
    Release,
    Response,
    Victory,
)

FOREVER = 1 << 62


@dataclass(frozen=True, slots=True)
class Times:
    """The lease timers in milliseconds. ``drift_max`` is the largest error in a clock's rate (0.01 is 1%)."""

    lease_ms: int = 10_000
    renew_ms: int = 2_000
    election_ms: int = 1_000
    election_bound_ms: int = 0
    """``election_ms`` grows with Raft's election timeouts, up to this. With 0 it is fixed."""
    multiple: int = 1
    """Raft's election timeouts in force, as a multiple of their configured values."""
    settle_ms: int = 5_000
    """How long a node must be eligible before it replaces a lower-ranked leader."""
    drift_max: float = 0.01

    def shortened(self, duration_ms: int) -> int:
        """Shorten ``duration_ms`` by the maximum clock drift, so that it ends here before it ends on any other node."""
        return int(duration_ms * (1 - self.drift_max) / (1 + self.drift_max))

    @property
    def timeout_ms(self) -> int:
        """The value of ``election_ms`` that is in force."""
        return max(self.election_ms, min(self.multiple * self.election_ms, self.election_bound_ms))

    @property
    def answer_ms(self) -> int:
        """How long a candidate waits for a higher-ranked node to respond."""
        return self.timeout_ms // 5

    @property
    def heartbeat_ms(self) -> int:
        """The interval between the heartbeats that the leadership policy sends, in addition to Raft's."""
        return self.election_ms // 4


class Stage(StrEnum):
    """The stage that a candidate has reached in getting the leader lease."""

    IDLE = "idle"
    INQUIRING = "inquiring"
    ASKING = "asking"
    HOLDING = "holding"


@dataclass(slots=True)
class Grants:
    """The voters' grants of the leader lease that a candidate has collected in its current attempt."""

    epoch: int = 0
    """The epoch that a majority must agree on."""
    first_number: int = 0
    asked_ms: dict[int, int] = field(default_factory=dict)
    """The send time of each request, by request number."""
    granted: dict[str, tuple[int, int]] = field(default_factory=dict)
    """For each voter: (epoch, send time of the last request that it granted)."""
    refused: set[str] = field(default_factory=set)
    """The voters that refused the latest request."""
    voters: tuple[str, ...] = ()
    """The configuration in which a majority granted the current lease."""

    def since_ms(self, voters: tuple[str, ...]) -> int | None:
        """The start of the lease; None unless a majority has granted ``epoch``.

        This is the latest time such that a majority granted a request that was sent at or after it.
        """
        quorum = quorum_size(voters)
        agreeing = [ms + 1 for voter, (epoch, ms) in self.granted.items() if voter in voters and epoch == self.epoch]
        return quorum_value(agreeing, quorum) - 1 if self.epoch and len(agreeing) >= quorum else None

    def is_refused_by(self, voters: tuple[str, ...]) -> bool:
        """Whether so many of ``voters`` refused the latest request that the rest are no majority."""
        return len(set(voters) - self.refused) < quorum_size(voters)


class LeaseCandidate:
    """One node's state as a lease candidate and holder. Times are local monotonic milliseconds."""

    def __init__(self, node_id: str, *, priority: int, times: Times, voter: LeaseVoter, first_number: int) -> None:
        """``first_number`` must exceed every request number of this node's earlier incarnations."""
        self.node_id = node_id
        self.rank = Rank.of(priority, node_id)
        self.stage = Stage.IDLE
        self.sent: list[tuple[str, Message]] = []
        """Outgoing messages in order. The caller drains the list."""
        self.rival: tuple[str, Victory] | None = None
        """The last other node that announced that it holds the lease."""
        self.reported: set[str] = set()
        """The voters that have reported whether they hold the lease since this node became eligible."""
        self.stage_reason = ""
        """The reason for the last change of stage, for logging."""
        self.times = times
        self._voter = voter
        self._number = first_number
        self._grants = Grants()
        self._end_ms = 0
        """While holding: the local time at which the lease expires."""
        self._until_ms = FOREVER
        """The timeout of the current stage."""
        self._backoff_until_ms = 0
        """The end of the backoff after releasing the lease or yielding to a higher-ranked node."""
        self._has_released = False
        """The backoff follows a release, so other candidates need not wait for this node."""
        self._eligible_since_ms: int | None = None
        self._leads_log = False
        self._not_leading_since_ms: int | None = None
        self._renew_at_ms = 0
        self._ask_again_at_ms = 0
        self._announce_at_ms = 0
        self._unanswered: set[str] = set()
        self._answered: set[str] = set()
        self._inquired_ms = 0

    # State

    def epoch(self, now_ms: int) -> int | None:
        """The epoch (sequence number) of the leader lease, if this node holds it."""
        return self._grants.epoch if self.stage is Stage.HOLDING and now_ms < self._end_ms else None

    def left_ms(self, now_ms: int) -> int:
        """The time until the lease expires without a renewal."""
        return max(0, self._end_ms - now_ms) if self.stage is Stage.HOLDING else 0

    def counts_on(self, now_ms: int, voter: str) -> bool:
        """Whether ``voter`` has granted this node's current leader lease and that grant has not expired."""
        epoch, asked_ms = self._grants.granted.get(voter, (0, 0))
        return epoch == self._grants.epoch > 0 and now_ms < asked_ms + self.times.shortened(self.times.lease_ms)

    def next_ms(self) -> int:
        """The time at which ``tick`` must next be called."""
        if self.stage is Stage.IDLE:
            return self._announce_at_ms
        ends = [self._announce_at_ms]
        if self.stage in (Stage.INQUIRING, Stage.ASKING):
            ends.append(self._until_ms)
        if self.stage is Stage.ASKING:
            ends.append(self._ask_again_at_ms)
        if self.stage is Stage.HOLDING:
            ends += [self._end_ms, self._renew_at_ms]
            if self._not_leading_since_ms is not None:
                ends.append(self._not_leading_since_ms + self._takeover_ms)
        return min(ends)

    @property
    def _takeover_ms(self) -> int:
        return self.times.shortened(self.times.timeout_ms)

    def _is_ready(self, now_ms: int, view: LogView) -> bool:
        is_backoff_over = now_ms >= self._backoff_until_ms or not self._has_released
        return view.is_eligible and is_backoff_over and self._may_win(now_ms, view, view.linked)

    def _may_win(self, now_ms: int, view: LogView, others: Set[str]) -> bool:
        """Whether ``others`` and this node are a majority of the voters.

        Always True on the Raft leader, because its attempt to get the lease cannot displace another leader.
        """
        count = len(others & set(view.voters)) + self._voter.may_grant(now_ms, view, self.node_id)
        return view.leader_id == self.node_id or count >= quorum_size(view.voters)

    # Timers

    def tick(self, now_ms: int, view: LogView) -> None:
        if not view.is_eligible:
            self._eligible_since_ms = None
            self.reported.clear()
        elif self._eligible_since_ms is None:
            self._eligible_since_ms = now_ms
        if any(Rank.of(victory.priority, name) > self.rank for name, victory in self._leading_rival(view)):
            # The contest is decided. A backoff that went on would delay the failover if the winner died now.
            self.end_backoff()
        match self.stage:
            case Stage.IDLE if self._should_campaign(now_ms, view):
                self._inquire(now_ms, view)
            case Stage.INQUIRING:
                self._continue_inquiry(now_ms, view)
            case Stage.ASKING if now_ms >= self._until_ms:
                self._release(now_ms, view, "no majority granted the lease in time")
            case Stage.ASKING if now_ms >= self._ask_again_at_ms:
                # Voters that refused may have learned of the new Raft leader since.
                self._send_ask(now_ms, tuple(v for v in view.voters if v not in self._grants.granted), 0)
            case Stage.HOLDING:
                self._hold(now_ms, view)
        leads_log, self._leads_log = self._leads_log, view.leader_id == self.node_id
        if now_ms >= self._announce_at_ms or (self._leads_log and not leads_log):
            # The other voters wait to hear whether a new Raft leader holds the lease.
            self._announce(now_ms, view)

    def _should_campaign(self, now_ms: int, view: LogView) -> bool:
        if not view.is_eligible or now_ms < self._backoff_until_ms:
            return False
        assert self._eligible_since_ms is not None
        eligible_ms = now_ms - self._eligible_since_ms
        if view.leader_id not in (self.node_id, *self.reported) and eligible_ms < 2 * self.times.heartbeat_ms:
            return False  # The Raft leader may hold the lease and not have announced it yet.
        others = [Rank.of(message.priority, name) for name, message in self._leading_rival(view)]
        if self._voter.stored.holder != self.node_id and self._voter.free_reason(now_ms, view) is None:
            others.append(self._voter.rank)
        if not others:
            return True
        return self.rank > max(others) and eligible_ms >= self.times.settle_ms

    def _leading_rival(self, view: LogView) -> list[tuple[str, Victory]]:
        """The node that announced that it holds the leader lease, if it is another node and also the Raft leader."""
        rival = self.rival
        return [rival] if rival is not None and rival[0] == view.leader_id and rival[0] != self.node_id else []

    def _hold(self, now_ms: int, view: LogView) -> None:
        if now_ms >= self._end_ms:
            self._leave("the lease expired")
            return
        if view.begun > self._grants.epoch:
            self._leave("a leader with a newer lease has written to the log")
            return
        if view.leader_id == self.node_id:
            self._not_leading_since_ms = None
        elif self._not_leading_since_ms is None:
            self._not_leading_since_ms = now_ms
        elif now_ms - self._not_leading_since_ms >= self._takeover_ms:
            self._release(now_ms, view, "did not become the Raft leader in time")
            return
        if now_ms >= self._renew_at_ms:
            self._send_ask(now_ms, view.voters, self._grants.epoch)
            self._grants.refused.clear()
            self._renew_at_ms = now_ms + self.times.renew_ms

    # Campaigning

    def _inquire(self, now_ms: int, view: LogView) -> None:
        self._number += 1
        self.stage, self.stage_reason = Stage.INQUIRING, ""
        self._unanswered = {voter for voter in view.voters if voter in view.linked and voter != self.node_id}
        self._answered, self._inquired_ms = set(), now_ms
        for voter in sorted(self._unanswered):
            self._send(voter, Inquiry(self._number, self.rank.priority))
        self._continue_inquiry(now_ms, view)

    def _continue_inquiry(self, now_ms: int, view: LogView) -> None:
        """Wait ``answer_ms`` for all voters to respond, and up to ``timeout_ms`` for a majority."""
        may_win = self._may_win(now_ms, view, self._answered)
        self._until_ms = self._inquired_ms + (self.times.answer_ms if may_win else self.times.timeout_ms)
        if may_win and (not self._unanswered or now_ms >= self._until_ms):
            self._ask(now_ms, view)
        elif now_ms >= self._until_ms:
            self._release(now_ms, view, "no majority answered the pre-vote for the lease")

    def inquired(self, now_ms: int, view: LogView, peer_id: str, inquiry: Inquiry) -> None:
        """Answer another candidate that asks whether a higher-ranked node is eligible for the leader lease."""
        will_campaign = self.rank > Rank.of(inquiry.priority, peer_id) and self._is_ready(now_ms, view)
        if will_campaign or peer_id == view.leader_id or self._voter.may_grant(now_ms, view, peer_id):
            self._send(peer_id, Response(inquiry.number, will_campaign))
        if will_campaign and self.stage is Stage.IDLE and not self._leading_rival(view):
            self._inquire(now_ms, view)

    def responded(self, now_ms: int, view: LogView, peer_id: str, response: Response) -> None:
        """Handle a voter's answer to whether it ranks higher and is eligible for the leader lease."""
        if self.stage is not Stage.INQUIRING or response.number != self._number:
            return
        self._unanswered.discard(peer_id)
        self._answered.add(peer_id)
        if response.stands:
            self._leave(f"{peer_id} ranks higher and is a candidate")
            self._backoff_until_ms, self._has_released = now_ms + self.times.timeout_ms, False
        else:
            self._continue_inquiry(now_ms, view)

    def _ask(self, now_ms: int, view: LogView) -> None:
        if not view.is_eligible:
            self._leave("no longer eligible")
            return
        self.stage = Stage.ASKING
        self._until_ms = now_ms + self.times.timeout_ms
        self._grants = Grants(first_number=self._number + 1)
        self._send_ask(now_ms, view.voters, 0)

    def _send_ask(self, now_ms: int, voters: tuple[str, ...], epoch: int) -> None:
        self._number += 1
        self._ask_again_at_ms = now_ms + self.times.answer_ms
        # Grants of requests older than a lease have already expired.
        asked = self._grants.asked_ms
        self._grants.asked_ms = {n: ms for n, ms in asked.items() if now_ms - ms < self.times.lease_ms}
        self._grants.asked_ms[self._number] = now_ms
        ask = Ask(self._number, self.rank.priority, epoch, self.times.lease_ms, self._voter.stored.epoch)
        for voter in voters:
            self._send(voter, ask)

    def granted(self, now_ms: int, view: LogView, peer_id: str, answer: Granted) -> None:
        """Handle a voter's grant of the leader lease."""
        grants = self._grants
        asked_ms = grants.asked_ms.get(answer.number)
        if self.stage not in (Stage.ASKING, Stage.HOLDING) or asked_ms is None:
            self._send(peer_id, Release(answer.number))
            return
        before = grants.granted.get(peer_id, (0, 0))
        grants.granted[peer_id] = max(before, (answer.epoch, asked_ms))
        grants.refused.discard(peer_id)
        if self.stage is Stage.HOLDING:
            self._renewed(view)
        elif sum(voter in view.voters for voter in grants.granted) >= quorum_size(view.voters):
            self._agree(now_ms, view)

    def _agree(self, now_ms: int, view: LogView) -> None:
        """Take the leader lease once a majority has granted it under the same epoch number.

        Voters that granted a lower number are asked again with the highest.
        """
        grants = self._grants
        highest = max(epoch for voter, (epoch, _) in grants.granted.items() if voter in view.voters)
        if highest > grants.epoch:
            grants.epoch = highest
            behind = [voter for voter, (epoch, _) in grants.granted.items() if epoch < highest]
            if behind:
                self._send_ask(now_ms, tuple(sorted(behind)), highest)
        if grants.since_ms(view.voters) is None:
            return
        self.stage, self.stage_reason = Stage.HOLDING, ""
        self._end_ms, grants.voters = self._ends_ms(view.voters), view.voters
        self._not_leading_since_ms = None if view.leader_id == self.node_id else now_ms
        self._renew_at_ms = now_ms + self.times.renew_ms
        self.rival = None
        self._announce(now_ms, view)

    def _renewed(self, view: LogView) -> None:
        self._end_ms = self._ends_ms(self._grants.voters)
        if (end_ms := self._ends_ms(view.voters)) >= self._end_ms:
            self._end_ms, self._grants.voters = end_ms, view.voters

    def _ends_ms(self, voters: tuple[str, ...]) -> int:
        since_ms = self._grants.since_ms(voters)
        return 0 if since_ms is None else since_ms + self.times.shortened(self.times.lease_ms)

    def refused(self, now_ms: int, view: LogView, peer_id: str, answer: Refused) -> None:
        """Handle a voter's refusal to grant the leader lease."""
        grants = self._grants
        # A candidate retries until its timeout. A holder that a majority refuses loses the lease.
        if self.stage is not Stage.HOLDING or answer.number != self._number:
            return
        grants.refused.add(peer_id)
        if grants.is_refused_by(view.voters) and grants.is_refused_by(grants.voters):
            self._release(now_ms, view, f"{', '.join(sorted(grants.refused))} refused to renew the lease")

    # Releasing

    def release(self, now_ms: int, view: LogView, reason: str, backoff_ms: int) -> None:
        """Stop holding the lease, for a transfer of Raft leadership, and back off for ``backoff_ms``.

        The voters keep their grants, which become void once another node is the Raft leader. If they were freed now, a
        third node could take the lease before the transfer has succeeded or failed.
        """
        self._back_off(now_ms, view, reason, backoff_ms)

    def end_backoff(self) -> None:
        """Allow this node to compete for the lease again at once."""
        self._backoff_until_ms = 0

    def _release(self, now_ms: int, view: LogView, reason: str) -> None:
        for voter in view.voters:
            self._send(voter, Release(self._number))
        # Each voter backs off for a different time, so that two candidates do not keep splitting the grants.
        place = view.voters.index(self.node_id) if self.node_id in view.voters else 0
        backoff_ms = self.times.timeout_ms * (len(view.voters) + place) // max(1, len(view.voters))
        self._back_off(now_ms, view, reason, backoff_ms)

    def _back_off(self, now_ms: int, view: LogView, reason: str, backoff_ms: int) -> None:
        self._leave(reason)
        self._backoff_until_ms, self._has_released = now_ms + backoff_ms, True
        self._eligible_since_ms = now_ms if view.is_eligible else None

    def _leave(self, reason: str) -> None:
        self.stage, self.stage_reason = Stage.IDLE, reason
        self._grants = Grants()
        self._end_ms, self._until_ms, self._not_leading_since_ms = 0, FOREVER, None

    # Announcements

    def note_victory(self, now_ms: int, view: LogView, peer_id: str, message: Victory) -> bool:
        """Handle another node's announcement that it holds the lease. Returns False if its epoch is stale."""
        own = self._grants.epoch if self.stage is Stage.HOLDING else 0
        if message.epoch < max(own, view.begun):
            return False
        self.reported.add(peer_id)
        self.rival = (peer_id, message)
        if own:
            self._leave(f"{peer_id} holds a newer lease")
        return True

    def note_no_lease(self, peer_id: str) -> None:
        """Record that ``peer_id`` does not hold the lease."""
        self.reported.add(peer_id)
        if self.rival is not None and self.rival[0] == peer_id:
            self.rival = None

    def _announce(self, now_ms: int, view: LogView) -> None:
        self._announce_at_ms = now_ms + self.times.heartbeat_ms
        epoch = self.epoch(now_ms)
        announcement = Heartbeat(self.rank.priority) if epoch is None else Victory(epoch, self.rank.priority)
        for voter in view.voters:
            if voter != self.node_id:
                self._send(voter, announcement)

    def _send(self, to: str, message: Message) -> None:
        self.sent.append((to, message))
