"""One node's part in the leader lease election, without I/O.

The inputs are messages and the current time. The outputs are messages to send and state to persist.
"""

from __future__ import annotations

from dataclasses import replace
from typing import NamedTuple

from ringraft.consensus.modes.candidate import LeaseCandidate, Stage, Times
from ringraft.consensus.modes.lease_voter import Answer, GrantReason, LeaseVoter, LogView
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
from ringraft.consensus.storage.lease_grant import StoredGrant
from ringraft.state.model import record


@record
class Effects:
    """The state to persist and the messages to send after the lease election has handled a message or a timer.

    ``persist`` must be durable before ``send`` or any later effect is carried out.
    """

    persist: StoredGrant | None
    send: tuple[tuple[str, Message], ...]
    """(recipient, message) in order. Messages to this node are delivered like any other."""
    transfer_to: str | None = None
    """The lease holder to which this node, as the Raft leader, must transfer leadership; None if there is none."""


class Lease(NamedTuple):
    """A lease that this node holds."""

    epoch: int
    left_ms: int


class ElectionCore:
    """One node's state in the lease election. Times are local monotonic milliseconds."""

    def __init__(
        self, node_id: str, *, priority: int, times: Times, stored: StoredGrant, now_ms: int, first_number: int
    ) -> None:
        self.node_id = node_id
        self.times = times
        self.voter = LeaseVoter(stored, now_ms=now_ms, takeover_ms=times.timeout_ms, lease_ms=times.lease_ms)
        self.candidate = LeaseCandidate(
            node_id, priority=priority, times=times, voter=self.voter, first_number=max(first_number, stored.number)
        )
        self.priorities: dict[str, int] = {node_id: priority}
        """Each voter's last reported priority."""
        self.heard_ms: dict[str, int] = {}
        """The time of the last message from each other voter."""
        self.grant_reason: GrantReason | None = None
        """The reason for this voter's last grant."""
        self._durable = stored

    def lease(self, now_ms: int) -> Lease | None:
        """The lease, if this node holds it."""
        epoch = self.candidate.epoch(now_ms)
        return None if epoch is None else Lease(epoch, self.candidate.left_ms(now_ms))

    @property
    def stage(self) -> Stage:
        return self.candidate.stage

    def set_priority(self, priority: int) -> None:
        """Set this node's priority."""
        if priority != self.candidate.rank.priority:
            self.candidate.rank = Rank.of(priority, self.node_id)
        self.priorities[self.node_id] = priority

    def set_multiple(self, multiple: int) -> None:
        """Follow Raft's election timeouts, which are now ``multiple`` times their configured values."""
        if multiple != self.times.multiple:
            self.times = self.candidate.times = replace(self.times, multiple=multiple)
            self.voter.takeover_ms = self.times.timeout_ms

    def next_ms(self) -> int:
        """The time at which ``tick`` must next be called."""
        return self.candidate.next_ms()

    def tick(self, now_ms: int, view: LogView) -> Effects:
        """Advance the timers, and update the election with the current state of the Raft log."""
        self.voter.observe(now_ms, view)
        self.candidate.tick(now_ms, view)
        return self._effects()

    def receive(self, now_ms: int, view: LogView, peer_id: str, message: Message) -> Effects:
        """Handle a message from ``peer_id``, which may be this node."""
        self.voter.observe(now_ms, view)
        candidate, transfer_to = self.candidate, None
        if peer_id != self.node_id:
            self.heard_ms[peer_id] = now_ms
        match message:
            case Inquiry(_, priority):
                self.priorities[peer_id] = priority
                candidate.inquired(now_ms, view, peer_id, message)
            case Response():
                candidate.responded(now_ms, view, peer_id, message)
            case Ask(_, priority):
                self.priorities[peer_id] = priority
                candidate.sent.append((peer_id, self.ask(now_ms, view, peer_id, message).message))
            case Granted():
                candidate.granted(now_ms, view, peer_id, message)
            case Refused():
                candidate.refused(now_ms, view, peer_id, message)
            case Release(number):
                self.voter.released(peer_id, number)
            case Victory(_, priority):
                self.priorities[peer_id] = priority
                if candidate.note_victory(now_ms, view, peer_id, message) and view.leader_id == self.node_id:
                    transfer_to = peer_id
            case Heartbeat(priority):
                self.priorities[peer_id] = priority
                candidate.note_no_lease(peer_id)
        candidate.tick(now_ms, view)
        return self._effects(transfer_to)

    def ask(self, now_ms: int, view: LogView, candidate: str, ask: Ask) -> Answer:
        """Answer a lease request. ``take_effects().persist`` must be durable before the answer is sent."""
        answer = self.voter.asked(now_ms, view, candidate, ask)
        if answer.reason is not None:
            self.grant_reason = answer.reason
        return answer

    def release(self, now_ms: int, view: LogView, reason: str, *, backoff_ms: int) -> Effects:
        """Stop holding the lease, for a transfer of Raft leadership, and back off for ``backoff_ms``."""
        self.candidate.release(now_ms, view, reason, backoff_ms)
        return self._effects()

    def end_backoff(self) -> None:
        """Allow this node to compete for the lease again at once."""
        self.candidate.end_backoff()

    def take_effects(self) -> Effects:
        """Return the state to persist and the messages to send that are pending from earlier calls."""
        return self._effects()

    def _effects(self, transfer_to: str | None = None) -> Effects:
        send, self.candidate.sent = tuple(self.candidate.sent), []
        persist = None
        if not self.voter.stored.is_renewal_of(self._durable):
            persist = self._durable = self.voter.stored
        return Effects(persist, send, transfer_to)
