"""The voter's side of the leader lease: grants it to one holder per epoch, for a limited time.

A voter grants the lease if it has no grant, if its grant has expired, or to a higher priority. A grant is also void
once its holder cannot use it: another node has replaced the holder as the Raft leader, or the holder never became the
Raft leader in time. ``bully.py`` explains why that is safe.

The caller must make ``stored`` durable before it sends a response.
"""

from __future__ import annotations

from enum import StrEnum
from typing import NamedTuple

from ringraft.consensus.modes.messages import Ask, Granted, Rank, Refused
from ringraft.consensus.storage.lease_grant import StoredGrant
from ringraft.state.model import record


class GrantReason(StrEnum):
    """The reason for which a voter grants the lease."""

    NONE = "none"
    """The voter has no grant."""
    EXPIRED = "expired"
    HIGHER = "higher"
    """The candidate ranks higher than the holder."""
    HOLDER = "holder"
    """The candidate is the current holder, renewing or restarted."""
    DEPOSED = "deposed"
    """A node other than the holder is the Raft leader."""


class Answer(NamedTuple):
    """A voter's response to a lease request, and its reason for granting. The reason is None for a refusal."""

    message: Granted | Refused
    reason: GrantReason | None


@record
class LogView:
    """The state of the Raft log that the lease election depends on."""

    voters: tuple[str, ...]
    """The configured voters."""
    linked: frozenset[str]
    """The other voters that are connected."""
    leader_id: str | None
    """The Raft leader, if it is alive."""
    may_vote: bool
    """This node is a voting member."""
    is_eligible: bool
    """This node is eligible: Raft has a leader, and this node has caught up and may campaign."""
    begun: int
    """The number of the latest epoch whose first entry this node has applied."""


class LeaseVoter:
    """One voter's lease state. Times are local monotonic milliseconds."""

    def __init__(self, stored: StoredGrant, *, now_ms: int, takeover_ms: int, lease_ms: int) -> None:
        """``stored`` is the grant found at startup. It is honoured for its full duration from now.

        A holder that does not become the Raft leader releases its lease within ``takeover_ms``. A voter that may have
        lost its grant refuses all requests for ``lease_ms``.
        """
        self.stored = stored
        self.takeover_ms = takeover_ms
        self._lease_ms = lease_ms
        self._granted_ms = now_ms
        self._until_ms = now_ms + stored.lease_ms
        self._has_led = False
        """The holder has been the Raft leader since the grant, or since this process started."""
        self._may_vote = False
        self._had_no_vote = False
        """This node was not a voting member at some time since it started."""
        self._quiet_until_ms = 0

    def observe(self, now_ms: int, view: LogView) -> None:
        """Update this voter with the current state of the Raft log."""
        if view.may_vote and not self._may_vote and view.begun and (self._had_no_vote or not self.stored.epoch):
            # The data directory is new or an old copy, so this voter may have granted an epoch that it does not know.
            self._quiet_until_ms = now_ms + self._lease_ms
        self._may_vote = view.may_vote
        self._had_no_vote = self._had_no_vote or not view.may_vote
        if self.stored.holder and view.leader_id == self.stored.holder:
            self._has_led = True

    def free_reason(self, now_ms: int, view: LogView) -> GrantReason | None:
        """The reason why this voter is free to grant the lease to any candidate; None while its last grant is valid."""
        if not self.stored.holder:
            return GrantReason.NONE
        if now_ms >= self._until_ms:
            return GrantReason.EXPIRED
        if view.leader_id not in (None, self.stored.holder):
            if self._has_led or now_ms - self._granted_ms >= self.takeover_ms:
                return GrantReason.DEPOSED
        return None

    def left_ms(self, now_ms: int) -> int:
        """The time until this voter's current grant of the leader lease expires."""
        return max(0, self._until_ms - now_ms) if self.stored.holder else 0

    @property
    def rank(self) -> Rank:
        """The rank (priority and node id) of the node that holds this voter's grant of the leader lease."""
        return Rank.of(self.stored.priority, self.stored.holder)

    def asked(self, now_ms: int, view: LogView, candidate: str, ask: Ask) -> Answer:
        """Grant or refuse a request for the leader lease, and update ``stored``, which the caller must persist."""
        self.observe(now_ms, view)
        reason = self._grant_reason(now_ms, view, candidate, ask)
        last = self.stored.epoch
        if reason is GrantReason.HOLDER and ask.number == self.stored.number:
            # A duplicate must get the same answer, or the candidate would rely on a stale epoch. It may also be a new
            # request from a holder whose numbers restarted, so the grant is extended too.
            self._until_ms = max(self._until_ms, now_ms + self.stored.lease_ms)
            return Answer(Granted(ask.number, last), reason)
        epoch = ask.epoch or max(last, view.begun, ask.above) + 1
        # Each epoch is granted to one holder only: either it is new, or the same holder asks again.
        if reason is None or epoch < last or (epoch == last and reason is not GrantReason.HOLDER):
            left_ms = max(self.left_ms(now_ms), self._quiet_until_ms - now_ms, 0)
            return Answer(Refused(ask.number, self.stored.holder, last, left_ms), None)
        if reason is not GrantReason.HOLDER:
            self._granted_ms, self._has_led = now_ms, view.leader_id == candidate
        self.stored = StoredGrant(epoch, candidate, ask.priority, ask.lease_ms, ask.number)
        self._until_ms = now_ms + ask.lease_ms
        return Answer(Granted(ask.number, epoch), reason)

    def may_grant(self, now_ms: int, view: LogView, candidate: str) -> bool:
        """Whether this voter may grant to ``candidate`` at all, regardless of the current holder."""
        return view.may_vote and candidate in view.voters and now_ms >= self._quiet_until_ms

    def _grant_reason(self, now_ms: int, view: LogView, candidate: str, ask: Ask) -> GrantReason | None:
        if not self.may_grant(now_ms, view, candidate):
            return None
        is_holder = self.stored.holder == candidate
        if is_holder and ask.number >= self.stored.number:
            return GrantReason.HOLDER
        # A lower number is a stale message, or the holder's data directory was wiped. In both cases it must wait for
        # the grant to end like any other candidate.
        reason = self.free_reason(now_ms, view)
        if reason is None and not is_holder and Rank.of(ask.priority, candidate) > self.rank:
            reason = GrantReason.HIGHER
        return reason

    def renewed(self, now_ms: int, view: LogView, holder: str, epoch: int, lease_ms: int | None) -> bool:
        """Extend a valid grant by ``lease_ms``, or by its original duration.

        Returns False if the grant has expired or belongs to another holder or epoch. This serves the REST API. The
        grant is never shortened and its request number is unchanged, so the holder's own requests are not affected.
        """
        self.observe(now_ms, view)
        is_own = (holder, epoch) == (self.stored.holder, self.stored.epoch)
        if not is_own or not self.left_ms(now_ms) or not view.may_vote or holder not in view.voters:
            return False
        lease_ms = self.stored.lease_ms if lease_ms is None else lease_ms
        self._until_ms = max(self._until_ms, now_ms + lease_ms)
        self.stored = self.stored._replace(lease_ms=max(self.stored.lease_ms, lease_ms))
        return True

    def released(self, candidate: str, number: int) -> None:
        """Clear this voter's lease grant to ``candidate``, unless it answered a request later than ``number``."""
        if candidate == self.stored.holder and number >= self.stored.number:
            self.stored = StoredGrant(self.stored.epoch)
