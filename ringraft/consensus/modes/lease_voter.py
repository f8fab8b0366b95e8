"""A voter's grant: to whom, under which epoch, and until when.

A voter grants when it has granted nobody, when the grant ran out, or to a higher priority. A grant
is also none when it is of no use to its holder any more: the holder led the log, and this voter now
hears another lead it in a newer term; or the holder never came to lead it in the time within which
it gives such a lease back by itself. DESIGN.md says why neither endangers anything.

``kept`` is what must be durable before an answer leaves; the caller sees to that.
"""

from __future__ import annotations

from enum import StrEnum
from typing import NamedTuple

from ringraft.consensus.modes.messages import Ask, Granted, Rank, Refused
from ringraft.state.model import record


class Kept(NamedTuple):
    """What a voter must not forget. ``holder`` is empty when nobody has its grant."""

    epoch: int = 0
    """The newest it has granted or agreed to."""
    holder: str = ""
    priority: int = 0
    lease_ms: int = 0
    number: int = 0
    """The holder's ask that was granted last. A renewal's need not be durable."""

    def is_renewal_of(self, other: Kept) -> bool:
        """Nothing but ``number`` may differ."""
        return self[:-1] == other[:-1]


class Ground(StrEnum):
    """Why a voter grants."""

    NONE = "none"
    """Nobody has its grant."""
    EXPIRED = "expired"
    HIGHER = "higher"
    """The candidate ranks higher than the holder."""
    HOLDER = "holder"
    """It is the holder itself: a renewal, or its next life."""
    DEPOSED = "deposed"
    """The log is led by another than the holder."""


class Answer(NamedTuple):
    """What a voter says to an Ask; ``ground`` is None when it refuses."""

    message: Granted | Refused
    ground: Ground | None


@record
class LogView:
    """What one node sees of the log at one instant."""

    voters: tuple[str, ...]
    """The configured voters: a majority of these decides."""
    linked: frozenset[str]
    """Other voters to which messages can leave now."""
    leader_id: str | None
    """Who leads the log, as far as this node hears it now."""
    may_vote: bool
    """This directory counts as the voter it belongs to."""
    is_able: bool
    """It has caught up with a log that somebody leads, and may stand for election."""
    begun: int
    """The newest epoch begun in its log."""


class Voter:
    """One voter's part. All instants are of its own monotonic clock, in milliseconds."""

    def __init__(self, kept: Kept, *, now_ms: int, patience_ms: int, lease_ms: int) -> None:
        """``kept`` as it was found at this start: a grant is honoured for its full length from now on.

        ``patience_ms``: within this time a holder that does not come to lead the log gives its lease
        back. ``lease_ms``: how long a voter that may have forgotten a grant grants nothing.
        """
        self.kept = kept
        self._patience_ms = patience_ms
        self._lease_ms = lease_ms
        self._granted_ms = now_ms
        self._until_ms = now_ms + kept.lease_ms
        self._has_led = False
        """The holder has led the log since it was granted, or since this start."""
        self._may_vote = False
        self._had_no_vote = False
        """It was no member in this life."""
        self._quiet_until_ms = 0

    def see(self, now_ms: int, view: LogView) -> None:
        """The log as it is now."""
        if view.may_vote and not self._may_vote and view.begun and (self._had_no_vote or not self.kept.epoch):
            # Epochs have begun, and this directory may not know of the newest that its voter has granted: it is
            # an old copy, or one before it was lost.
            self._quiet_until_ms = now_ms + self._lease_ms
        self._may_vote = view.may_vote
        self._had_no_vote = self._had_no_vote or not view.may_vote
        if self.kept.holder and view.leader_id == self.kept.holder:
            self._has_led = True

    def standing(self, now_ms: int, view: LogView) -> Ground | None:
        """Why anybody might be granted now; None while the grant stands."""
        if not self.kept.holder:
            return Ground.NONE
        if now_ms >= self._until_ms:
            return Ground.EXPIRED
        if view.leader_id not in (None, self.kept.holder):
            if self._has_led or now_ms - self._granted_ms >= self._patience_ms:
                return Ground.DEPOSED
        return None

    def left_ms(self, now_ms: int) -> int:
        """How long the present grant still stands by time."""
        return max(0, self._until_ms - now_ms) if self.kept.holder else 0

    @property
    def rank(self) -> Rank:
        """Of the present holder."""
        return Rank.of(self.kept.priority, self.kept.holder)

    def asked(self, now_ms: int, view: LogView, candidate: str, ask: Ask) -> Answer:
        """Decide, and change ``kept`` accordingly."""
        self.see(now_ms, view)
        ground = self._ground(now_ms, view, candidate, ask)
        last = self.kept.epoch
        if ground is Ground.HOLDER and ask.number == self.kept.number:
            # It came twice: the same answer again, or the candidate would believe an epoch that is over.
            # Or its holder counts anew and has come to this number again: then it counts on a whole lease from now.
            self._until_ms = max(self._until_ms, now_ms + self.kept.lease_ms)
            return Answer(Granted(ask.number, last), ground)
        epoch = ask.epoch or max(last, view.begun, ask.above) + 1
        # An epoch is agreed to for one holder only: a newer one than the last, or the last one again.
        if ground is None or epoch < last or (epoch == last and ground is not Ground.HOLDER):
            left_ms = max(self.left_ms(now_ms), self._quiet_until_ms - now_ms, 0)
            return Answer(Refused(ask.number, self.kept.holder, last, left_ms), None)
        if ground is not Ground.HOLDER:
            self._granted_ms, self._has_led = now_ms, view.leader_id == candidate
        self.kept = Kept(epoch, candidate, ask.priority, ask.lease_ms, ask.number)
        self._until_ms = now_ms + ask.lease_ms
        return Answer(Granted(ask.number, epoch), ground)

    def may_grant(self, now_ms: int, view: LogView, candidate: str) -> bool:
        """Whether it has a grant to give to this candidate at all, whoever has it now."""
        return view.may_vote and candidate in view.voters and now_ms >= self._quiet_until_ms

    def _ground(self, now_ms: int, view: LogView, candidate: str, ask: Ask) -> Ground | None:
        if not self.may_grant(now_ms, view, candidate):
            return None
        is_holder = self.kept.holder == candidate
        if is_holder and ask.number >= self.kept.number:
            return Ground.HOLDER
        # An older number is an old message, or the holder counts anew: that directory was emptied. Then it waits
        # for the end of its grant as anybody does.
        ground = self.standing(now_ms, view)
        if ground is None and not is_holder and Rank.of(ask.priority, candidate) > self.rank:
            ground = Ground.HIGHER
        return ground

    def renewed(self, now_ms: int, view: LogView, holder: str, epoch: int, lease_ms: int | None) -> bool:
        """Let a grant that stands do so for ``lease_ms`` from now, or for as long as it was given; False: it is over,
        or another's.

        For those who ask by another way than the holder's own numbered asks, which go on as if nobody had: so it
        ends no sooner than the holder counts on, and the number stays.
        """
        self.see(now_ms, view)
        is_own = (holder, epoch) == (self.kept.holder, self.kept.epoch)
        if not is_own or not self.left_ms(now_ms) or not view.may_vote or holder not in view.voters:
            return False
        lease_ms = self.kept.lease_ms if lease_ms is None else lease_ms
        self._until_ms = max(self._until_ms, now_ms + lease_ms)
        self.kept = self.kept._replace(lease_ms=max(self.kept.lease_ms, lease_ms))
        return True

    def released(self, candidate: str, number: int) -> None:
        """The holder gives its grant back; one that it was granted since stays."""
        if candidate == self.kept.holder and number >= self.kept.number:
            self.kept = Kept(self.kept.epoch)
