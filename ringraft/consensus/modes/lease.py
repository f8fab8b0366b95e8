"""One node's voter and candidate together: what arrives and when goes in, what to keep and to send comes out."""

from __future__ import annotations

from typing import NamedTuple

from ringraft.consensus.modes.candidate import Contender, Stage, Times
from ringraft.consensus.modes.lease_voter import Answer, Ground, Kept, LogView, Voter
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
from ringraft.state.model import record


@record
class Effects:
    """What an input comes to. ``keep`` is durable BEFORE anything of ``send`` leaves, or of later effects."""

    keep: Kept | None
    send: tuple[tuple[str, Message], ...]
    """(to, message) in order; what is for this node itself comes back to it as from any other."""
    hand_over_to: str | None = None
    """This node leads the log, and another holds the lease: let it have the log."""


class Lease(NamedTuple):
    """The lease as this node holds it."""

    epoch: int
    left_ms: int


class ElectionCore:
    """A node's part in the election. Every instant is of its own monotonic clock, in milliseconds."""

    def __init__(
        self, node_id: str, *, priority: int, times: Times, kept: Kept, now_ms: int, first_number: int
    ) -> None:
        self.node_id = node_id
        self.times = times
        self.voter = Voter(kept, now_ms=now_ms, patience_ms=times.election_ms, lease_ms=times.lease_ms)
        self.contender = Contender(
            node_id, priority=priority, times=times, voter=self.voter, first_number=max(first_number, kept.number)
        )
        self.priorities: dict[str, int] = {node_id: priority}
        """Of each voter, as it said last."""
        self.heard_ms: dict[str, int] = {}
        """When each other voter was heard last."""
        self.ground: Ground | None = None
        """Why this voter granted last."""
        self._durable = kept

    def lease(self, now_ms: int) -> Lease | None:
        """The lease, while this node holds it."""
        epoch = self.contender.epoch(now_ms)
        return None if epoch is None else Lease(epoch, self.contender.left_ms(now_ms))

    @property
    def stage(self) -> Stage:
        return self.contender.stage

    def rank_by(self, priority: int) -> None:
        """Stand with another priority from now on."""
        if priority != self.contender.rank.priority:
            self.contender.rank = Rank.of(priority, self.node_id)
        self.priorities[self.node_id] = priority

    def next_ms(self) -> int:
        """When ``tick`` is due at the latest."""
        return self.contender.next_ms()

    def tick(self, now_ms: int, view: LogView) -> Effects:
        """Time has passed, or the log has changed."""
        self.voter.see(now_ms, view)
        self.contender.tick(now_ms, view)
        return self._effects()

    def receive(self, now_ms: int, view: LogView, peer_id: str, message: Message) -> Effects:
        """A message of ``peer_id``, which may be this node."""
        self.voter.see(now_ms, view)
        contender, hand_over_to = self.contender, None
        if peer_id != self.node_id:
            self.heard_ms[peer_id] = now_ms
        match message:
            case Inquiry(_, priority):
                self.priorities[peer_id] = priority
                contender.inquired(now_ms, view, peer_id, message)
            case Response():
                contender.responded(now_ms, view, peer_id, message)
            case Ask(_, priority):
                self.priorities[peer_id] = priority
                contender.sent.append((peer_id, self.ask(now_ms, view, peer_id, message).message))
            case Granted():
                contender.granted(now_ms, view, peer_id, message)
            case Refused():
                contender.refused(now_ms, view, peer_id, message)
            case Release(number):
                self.voter.released(peer_id, number)
            case Victory(_, priority):
                self.priorities[peer_id] = priority
                if contender.lost_to(now_ms, view, peer_id, message) and view.leader_id == self.node_id:
                    hand_over_to = peer_id
            case Heartbeat(priority):
                self.priorities[peer_id] = priority
                contender.heard_without(peer_id)
        contender.tick(now_ms, view)
        return self._effects(hand_over_to)

    def ask(self, now_ms: int, view: LogView, candidate: str, ask: Ask) -> Answer:
        """This voter's answer; ``Effects.keep`` of ``take_effects`` must be durable before it is told."""
        answer = self.voter.asked(now_ms, view, candidate, ask)
        if answer.ground is not None:
            self.ground = answer.ground
        return answer

    def give_back(self, now_ms: int, view: LogView, reason: str, *, rest_ms: int) -> Effects:
        """Let go of the lease, and do not stand for so long."""
        self.contender.give_back(now_ms, view, reason, rest_ms)
        return self._effects()

    def stand_again(self) -> None:
        """Rest no longer."""
        self.contender.stand_again()

    def take_effects(self) -> Effects:
        """What earlier inputs left to do."""
        return self._effects()

    def _effects(self, hand_over_to: str | None = None) -> Effects:
        send, self.contender.sent = tuple(self.contender.sent), []
        keep = None
        if not self.voter.kept.is_renewal_of(self._durable):
            keep = self._durable = self.voter.kept
        return Effects(keep, send, hand_over_to)
