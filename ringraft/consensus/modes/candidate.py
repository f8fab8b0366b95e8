"""One node's way to the lease: ask the higher ones, ask the voters, hold, renew, give back.

- It stands when it is able to lead, the log has a leader, and nobody above it leads. Below it
  somebody may lead: then it stands once it has been able for a while, so that a node that comes and
  goes does not take the lease each time.
- It asks every voter it reaches whether somebody higher is able, and waits a moment for those who do
  not answer. A higher one that is able stands itself. Unless it leads the log it goes on only when a
  majority has answered, and who has no grant to give does not: an ask that cannot win still takes grants
  from the holder.
- Then it asks all voters for their grant. It holds the lease once a majority of the configured
  voters has agreed to one and the same epoch: the highest that a majority has granted. Those who
  granted an older one are asked again with that epoch, so that none of them can give it to another.
- The holder counts each grant from before it asked, shortened by how far clocks may drift apart.
- When the voters change, a majority of those before renews it until a majority of the new ones has: a voter
  that was just admitted grants nothing for a whole lease. No epoch is ever won so.
- A holder that does not lead the log for as long as an election may take gives the lease back.
"""

from __future__ import annotations

from collections.abc import Set
from dataclasses import dataclass, field
from enum import StrEnum

from ringraft.consensus.core.safety import agreed, quorum_size
from ringraft.consensus.modes.lease_voter import LogView, Voter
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
    """How long things take, in milliseconds; ``drift_max`` is the largest error of a clock's rate (0.01: 1 %)."""

    lease_ms: int = 10_000
    renew_ms: int = 2_000
    election_ms: int = 1_000
    settle_ms: int = 5_000
    """A candidate that is above who leads has been able for so long."""
    drift_max: float = 0.01

    def shortened(self, duration_ms: int) -> int:
        """What one clock may count so that no other has counted ``duration_ms`` meanwhile."""
        return int(duration_ms * (1 - self.drift_max) / (1 + self.drift_max))

    @property
    def answer_ms(self) -> int:
        """How long a higher one may take to answer."""
        return self.election_ms // 5

    @property
    def heartbeat_ms(self) -> int:
        """How often voters tell each other that they are there."""
        return self.election_ms // 4


class Stage(StrEnum):
    """Where a contender stands."""

    IDLE = "idle"
    INQUIRING = "inquiring"
    ASKING = "asking"
    HOLDING = "holding"


@dataclass(slots=True)
class Grants:
    """What voters have granted this candidate since it began to ask."""

    epoch: int = 0
    """The one that a majority is to agree to."""
    first_number: int = 0
    asked_ms: dict[int, int] = field(default_factory=dict)
    """When each ask was sent."""
    granted: dict[str, tuple[int, int]] = field(default_factory=dict)
    """Voter to (epoch, when the ask was sent that it granted last)."""
    refused: set[str] = field(default_factory=set)
    """Voters that refused the newest ask."""
    voters: tuple[str, ...] = ()
    """Those of whom a majority has granted the lease as it runs now."""

    def since_ms(self, voters: tuple[str, ...]) -> int | None:
        """When the ask was sent since which a majority agrees to ``epoch``; None: none does."""
        quorum = quorum_size(voters)
        agreeing = [ms + 1 for voter, (epoch, ms) in self.granted.items() if voter in voters and epoch == self.epoch]
        return agreed(agreeing, quorum) - 1 if self.epoch and len(agreeing) >= quorum else None

    def is_refused_by(self, voters: tuple[str, ...]) -> bool:
        """So many of these have refused the newest ask that the rest is no majority."""
        return len(set(voters) - self.refused) < quorum_size(voters)


class Contender:
    """One node's part as a candidate and holder. Instants are of its own monotonic clock, in milliseconds."""

    def __init__(self, node_id: str, *, priority: int, times: Times, voter: Voter, first_number: int) -> None:
        """``first_number`` is above every number that an earlier life of this node has used."""
        self.node_id = node_id
        self.rank = Rank.of(priority, node_id)
        self.stage = Stage.IDLE
        self.sent: list[tuple[str, Message]] = []
        """What is to be sent, in order; the caller takes it."""
        self.rival: tuple[str, Victory] | None = None
        """Who said last that it holds the lease."""
        self.spoken: set[str] = set()
        """Who has said whether it holds the lease since this node is able."""
        self.why = ""
        """Why the stage was left last; for the log."""
        self._times = times
        self._voter = voter
        self._number = first_number
        self._grants = Grants()
        self._end_ms = 0
        """While holding: when the lease ends here."""
        self._until_ms = FOREVER
        """When the present stage has taken too long."""
        self._rests_until_ms = 0
        """It gave a lease back, or found somebody higher: until then it does not stand."""
        self._is_given_back = False
        """It rests because it could not lead: others need not wait for it."""
        self._able_since_ms: int | None = None
        self._leads_log = False
        self._not_leading_since_ms: int | None = None
        self._renew_at_ms = 0
        self._ask_again_at_ms = 0
        self._announce_at_ms = 0
        self._unanswered: set[str] = set()
        self._answered: set[str] = set()
        self._inquired_ms = 0

    # What is so

    def epoch(self, now_ms: int) -> int | None:
        """The epoch under which this node holds the lease now."""
        return self._grants.epoch if self.stage is Stage.HOLDING and now_ms < self._end_ms else None

    def left_ms(self, now_ms: int) -> int:
        """How long this node still holds the lease without another renewal."""
        return max(0, self._end_ms - now_ms) if self.stage is Stage.HOLDING else 0

    def counts_on(self, now_ms: int, voter: str) -> bool:
        """Whether this voter has granted the epoch and, as far as this node knows, not to another since."""
        epoch, asked_ms = self._grants.granted.get(voter, (0, 0))
        return epoch == self._grants.epoch > 0 and now_ms < asked_ms + self._times.shortened(self._times.lease_ms)

    def next_ms(self) -> int:
        """When ``tick`` has something to do though nothing arrives."""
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
                ends.append(self._not_leading_since_ms + self._patience_ms)
        return min(ends)

    @property
    def _patience_ms(self) -> int:
        return self._times.shortened(self._times.election_ms)

    def _is_ready(self, now_ms: int, view: LogView) -> bool:
        is_rested = now_ms >= self._rests_until_ms or not self._is_given_back
        return view.is_able and is_rested and self._may_win(now_ms, view, view.linked)

    def _may_win(self, now_ms: int, view: LogView, others: Set[str]) -> bool:
        """With the grants of these and its own. Who leads the log may always try: nobody else leads meanwhile."""
        count = len(others & set(view.voters)) + self._voter.may_grant(now_ms, view, self.node_id)
        return view.leader_id == self.node_id or count >= quorum_size(view.voters)

    # What time and the log bring

    def tick(self, now_ms: int, view: LogView) -> None:
        if not view.is_able:
            self._able_since_ms = None
            self.spoken.clear()
        elif self._able_since_ms is None:
            self._able_since_ms = now_ms
        match self.stage:
            case Stage.IDLE if self._should_stand(now_ms, view):
                self._inquire(now_ms, view)
            case Stage.INQUIRING:
                self._go_on_inquiring(now_ms, view)
            case Stage.ASKING if now_ms >= self._until_ms:
                self._give_back(now_ms, view, "no majority has granted it in time")
            case Stage.ASKING if now_ms >= self._ask_again_at_ms:
                # Whoever refused may have learned of the log's new leader meanwhile.
                self._send_ask(now_ms, tuple(v for v in view.voters if v not in self._grants.granted), 0)
            case Stage.HOLDING:
                self._hold(now_ms, view)
        leads_log, self._leads_log = self._leads_log, view.leader_id == self.node_id
        if now_ms >= self._announce_at_ms or (self._leads_log and not leads_log):
            # Others wait for the word of whoever has come to lead the log.
            self._announce(now_ms, view)

    def _should_stand(self, now_ms: int, view: LogView) -> bool:
        if not view.is_able or now_ms < self._rests_until_ms:
            return False
        assert self._able_since_ms is not None
        able_ms = now_ms - self._able_since_ms
        if view.leader_id not in (self.node_id, *self.spoken) and able_ms < 2 * self._times.heartbeat_ms:
            return False  # It may hold the lease and not have said so yet.
        others = [Rank.of(message.priority, name) for name, message in self._leading_rival(view)]
        if self._voter.kept.holder != self.node_id and self._voter.standing(now_ms, view) is None:
            others.append(self._voter.rank)
        if not others:
            return True
        return self.rank > max(others) and able_ms >= self._times.settle_ms

    def _leading_rival(self, view: LogView) -> list[tuple[str, Victory]]:
        """Who says that it holds the lease, if it also leads the log."""
        rival = self.rival
        return [rival] if rival is not None and rival[0] == view.leader_id and rival[0] != self.node_id else []

    def _hold(self, now_ms: int, view: LogView) -> None:
        if now_ms >= self._end_ms:
            self._leave("the lease ran out")
            return
        if view.begun > self._grants.epoch:
            self._leave("a newer epoch has begun")
            return
        if view.leader_id == self.node_id:
            self._not_leading_since_ms = None
        elif self._not_leading_since_ms is None:
            self._not_leading_since_ms = now_ms
        elif now_ms - self._not_leading_since_ms >= self._patience_ms:
            self._give_back(now_ms, view, "did not come to lead the log")
            return
        if now_ms >= self._renew_at_ms:
            self._send_ask(now_ms, view.voters, self._grants.epoch)
            self._grants.refused.clear()
            self._renew_at_ms = now_ms + self._times.renew_ms

    # Standing

    def _inquire(self, now_ms: int, view: LogView) -> None:
        self._number += 1
        self.stage, self.why = Stage.INQUIRING, ""
        self._unanswered = {voter for voter in view.voters if voter in view.linked and voter != self.node_id}
        self._answered, self._inquired_ms = set(), now_ms
        for voter in sorted(self._unanswered):
            self._send(voter, Inquiry(self._number, self.rank.priority))
        self._go_on_inquiring(now_ms, view)

    def _go_on_inquiring(self, now_ms: int, view: LogView) -> None:
        """All get a moment to answer, a majority as long as an election may take."""
        may_win = self._may_win(now_ms, view, self._answered)
        self._until_ms = self._inquired_ms + (self._times.answer_ms if may_win else self._times.election_ms)
        if may_win and (not self._unanswered or now_ms >= self._until_ms):
            self._ask(now_ms, view)
        elif now_ms >= self._until_ms:
            self._give_back(now_ms, view, "no majority that could grant it has answered")

    def inquired(self, now_ms: int, view: LogView, peer_id: str, inquiry: Inquiry) -> None:
        """A candidate asks whether somebody higher is able."""
        stands = self.rank > Rank.of(inquiry.priority, peer_id) and self._is_ready(now_ms, view)
        if stands or peer_id == view.leader_id or self._voter.may_grant(now_ms, view, peer_id):
            self._send(peer_id, Response(inquiry.number, stands))
        if stands and self.stage is Stage.IDLE and not self._leading_rival(view):
            self._inquire(now_ms, view)

    def responded(self, now_ms: int, view: LogView, peer_id: str, response: Response) -> None:
        """One that was asked answers."""
        if self.stage is not Stage.INQUIRING or response.number != self._number:
            return
        self._unanswered.discard(peer_id)
        self._answered.add(peer_id)
        if response.stands:
            self._leave(f"{peer_id} is higher and stands itself")
            self._rests_until_ms, self._is_given_back = now_ms + self._times.election_ms, False
        else:
            self._go_on_inquiring(now_ms, view)

    def _ask(self, now_ms: int, view: LogView) -> None:
        if not view.is_able:
            self._leave("is not able any more")
            return
        self.stage = Stage.ASKING
        self._until_ms = now_ms + self._times.election_ms
        self._grants = Grants(first_number=self._number + 1)
        self._send_ask(now_ms, view.voters, 0)

    def _send_ask(self, now_ms: int, voters: tuple[str, ...], epoch: int) -> None:
        self._number += 1
        self._ask_again_at_ms = now_ms + self._times.answer_ms
        # Asks older than a lease prove nothing any more.
        asked = self._grants.asked_ms
        self._grants.asked_ms = {n: ms for n, ms in asked.items() if now_ms - ms < self._times.lease_ms}
        self._grants.asked_ms[self._number] = now_ms
        ask = Ask(self._number, self.rank.priority, epoch, self._times.lease_ms, self._voter.kept.epoch)
        for voter in voters:
            self._send(voter, ask)

    def granted(self, now_ms: int, view: LogView, peer_id: str, answer: Granted) -> None:
        """A voter grants what was asked."""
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
        """A majority has granted: let it agree to the highest of its epochs."""
        grants = self._grants
        highest = max(epoch for voter, (epoch, _) in grants.granted.items() if voter in view.voters)
        if highest > grants.epoch:
            grants.epoch = highest
            behind = [voter for voter, (epoch, _) in grants.granted.items() if epoch < highest]
            if behind:
                self._send_ask(now_ms, tuple(sorted(behind)), highest)
        if grants.since_ms(view.voters) is None:
            return
        self.stage, self.why = Stage.HOLDING, ""
        self._end_ms, grants.voters = self._ends_ms(view.voters), view.voters
        self._not_leading_since_ms = None if view.leader_id == self.node_id else now_ms
        self._renew_at_ms = now_ms + self._times.renew_ms
        self.rival = None
        self._announce(now_ms, view)

    def _renewed(self, view: LogView) -> None:
        self._end_ms = self._ends_ms(self._grants.voters)
        if (end_ms := self._ends_ms(view.voters)) >= self._end_ms:
            self._end_ms, self._grants.voters = end_ms, view.voters

    def _ends_ms(self, voters: tuple[str, ...]) -> int:
        since_ms = self._grants.since_ms(voters)
        return 0 if since_ms is None else since_ms + self._times.shortened(self._times.lease_ms)

    def refused(self, now_ms: int, view: LogView, peer_id: str, answer: Refused) -> None:
        """A voter refuses what was asked."""
        grants = self._grants
        # A candidate asks again until its time is over; a holder that a majority refuses is one no more.
        if self.stage is not Stage.HOLDING or answer.number != self._number:
            return
        grants.refused.add(peer_id)
        if grants.is_refused_by(view.voters) and grants.is_refused_by(grants.voters):
            self._give_back(now_ms, view, f"{', '.join(sorted(grants.refused))} refused it")

    # Ends

    def give_back(self, now_ms: int, view: LogView, reason: str, rest_ms: int) -> None:
        """Hold and ask for nothing any more, and do not stand for so long."""
        self._give_back(now_ms, view, reason)
        self._rests_until_ms = now_ms + rest_ms

    def stand_again(self) -> None:
        """Rest no longer."""
        self._rests_until_ms = 0

    def _give_back(self, now_ms: int, view: LogView, reason: str) -> None:
        for voter in view.voters:
            self._send(voter, Release(self._number))
        self._leave(reason)
        # Each voter another time, so that two do not go on splitting the voters between them.
        place = view.voters.index(self.node_id) if self.node_id in view.voters else 0
        rest_ms = self._times.election_ms * (len(view.voters) + place) // max(1, len(view.voters))
        self._rests_until_ms, self._is_given_back = now_ms + rest_ms, True
        self._able_since_ms = now_ms if view.is_able else None

    def _leave(self, reason: str) -> None:
        self.stage, self.why = Stage.IDLE, reason
        self._grants = Grants()
        self._end_ms, self._until_ms, self._not_leading_since_ms = 0, FOREVER, None

    # Who is there

    def lost_to(self, now_ms: int, view: LogView, peer_id: str, message: Victory) -> bool:
        """Another holds the lease. True: it may be handed the log, if this node leads that."""
        own = self._grants.epoch if self.stage is Stage.HOLDING else 0
        if message.epoch < max(own, view.begun):
            return False
        self.spoken.add(peer_id)
        self.rival = (peer_id, message)
        if own:
            self._leave(f"{peer_id} holds a newer one")
        return True

    def heard_without(self, peer_id: str) -> None:
        """Another says that it holds no lease."""
        self.spoken.add(peer_id)
        if self.rival is not None and self.rival[0] == peer_id:
            self.rival = None

    def _announce(self, now_ms: int, view: LogView) -> None:
        self._announce_at_ms = now_ms + self._times.heartbeat_ms
        epoch = self.epoch(now_ms)
        said = Heartbeat(self.rank.priority) if epoch is None else Victory(epoch, self.rank.priority)
        for voter in view.voters:
            if voter != self.node_id:
                self._send(voter, said)

    def _send(self, to: str, message: Message) -> None:
        self.sent.append((to, message))
