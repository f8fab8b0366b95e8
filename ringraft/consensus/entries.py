"""How a leader makes entries: what waits travels together, stamped with the log's time."""

from __future__ import annotations

import logging
from collections.abc import Callable
from dataclasses import dataclass

from ringraft.base.clock import Clock
from ringraft.consensus.base import Replicated
from ringraft.consensus.core.log import CHANGE, ENTRY, RaftLog
from ringraft.consensus.meter import Meter
from ringraft.consensus.proposals import Made, Proposal, Proposals
from ringraft.state.commands import VOTER_CHANGES, Begin
from ringraft.state.decide.voter import try_again
from ringraft.state.encoding.codec import encode_entry
from ringraft.state.model import Command, Entry, Epoch, Rejected

logger = logging.getLogger(__name__)

ENTRIES_IN_FLIGHT_MAX = 1
"""Entries under way at once. What waits meanwhile travels together in the next, and an entry costs three
nodes more than the commands in it: one at a time takes a sixth less CPU a command at 16 in flight than four."""


@dataclass(frozen=True, slots=True)
class EpochBase:
    """Where log time stood when this node's epoch began in a term, on its own monotonic clock."""

    term: int
    number: int
    """Of the epoch."""
    generation: int
    log_ms: int
    monotonic_ms: int


class EntryMaker:
    """Puts proposals into the log while this node leads; its first entry in a term and epoch is Begin."""

    def __init__(
        self,
        *,
        log: RaftLog,
        proposals: Proposals,
        replicated: Replicated,
        clock: Clock,
        commands_max: int,
        bytes_max: int,
        refusal: Callable[[Command], Rejected | None],
        meter: Meter,
        number: Callable[[int], int | None],
    ) -> None:
        """``refusal`` says why a change of the voters may not be proposed now, ``number`` which epoch this node may
        make entries under in a term, if any."""
        self._log = log
        self._proposals = proposals
        self._replicated = replicated
        self._clock = clock
        self._commands_max = commands_max
        self._bytes_max = bytes_max
        self._refusal = refusal
        self._meter = meter
        self._number = number
        self._base: EpochBase | None = None
        self._begin_index = 0

    def has_begun(self) -> bool:
        """This node's epoch has begun in the log: its Begin is applied, and it may make entries under it."""
        base, term = self._base, self._log.term()
        if base is None or base.term != term or self._log.applied_index() < self._begin_index:
            return False
        is_newest = self._replicated.epoch == (base.generation, base.number)
        return is_newest and self._number(term) == base.number

    def make(self) -> None:
        """Put what waits into entries, as long as few are under way, and send them."""
        log = self._log
        number = self._number(log.term())
        if number is None:
            return
        base, here = self._base, (log.term(), number, self._replicated.generation)
        made = False
        if base is None or (base.term, base.number, base.generation) != here:
            # Log time goes on from what earlier entries reached, so all of them are applied first.
            if not log.is_level():
                return
            self._base = base = EpochBase(*here, self._replicated.log_ms, self._clock.monotonic_ms())
            self._append(base, [Command(Begin(log.node_id))])
            self._begin_index = log.last_index()
            made = True
        while len(self._proposals) and log.last_index() - log.applied_index() < ENTRIES_IN_FLIGHT_MAX:
            self._append(base, [])
            made = True
        if made:
            log.replicate()

    def _append(self, base: EpochBase, own: list[Command]) -> None:
        count_max = self._commands_max - len(own)
        while True:
            taken = self._proposable(self._proposals.take(count_max))
            if not taken and not own:
                return
            entry = Entry(
                log_ms=base.log_ms + self._clock.monotonic_ms() - base.monotonic_ms,
                wall_ms=self._clock.wall_ms(),
                epoch=Epoch(base.generation, base.number),
                commands=(*own, *(proposal.command for proposal in taken)),
            )
            encoded = self._encoded(entry)
            if not isinstance(encoded, Rejected):
                break
            assert taken, f"this node's own command does not fit into the log: {encoded.detail}"
            if len(taken) == 1:
                taken[0].end(encoded)
            else:
                self._proposals.put_back(taken)
            count_max = max(len(taken) // 2, 1)
        # Noted first: what a failing disk has taken of it may yet be found there and committed.
        self._proposals.made(self._log.last_index() + 1, Made(base.term, entry, tuple(taken), len(own)))
        self._meter.appended(self._log.append(encoded))

    def _proposable(self, taken: list[Proposal]) -> list[Proposal]:
        """Those that may be proposed now, at most one change of the voters among them; the others end here."""
        allowed, has_change = [], False
        for proposal in taken:
            refused = None
            if isinstance(proposal.command.op, VOTER_CHANGES):
                if has_change:
                    refused = try_again("another change of the voters goes first")
                else:
                    refused = self._refusal(proposal.command)
                has_change = has_change or refused is None
            if refused is None:
                allowed.append(proposal)
            else:
                proposal.end(refused)
        return allowed

    def _encoded(self, entry: Entry) -> bytes | Rejected:
        """The entry as it stands in the log, or why it cannot stand there.

        The encoder writes nothing that the decoder would refuse or read otherwise: an entry that cannot
        be read would stop every replica.
        """
        try:
            has_change = any(isinstance(command.op, VOTER_CHANGES) for command in entry.commands)
            command = (CHANGE if has_change else ENTRY) + encode_entry(entry)
        except ValueError as error:
            logger.error("a command cannot be encoded action=encode_failed node=%s: %r", self._log.node_id, error)
            return Rejected("internal", f"the command cannot be encoded: {error}")
        if len(command) > self._bytes_max:
            detail = f"the command takes {len(command)} bytes in the log; raft.entry_bytes_max is {self._bytes_max}"
            return Rejected("too_large", detail)
        return command
