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
"""The limit on uncommitted entries.

Proposals that arrive meanwhile share the next entry. An entry costs more CPU than its commands: with 16 clients, a
limit of one uses a sixth less CPU per command than a limit of four.
"""


@dataclass(frozen=True, slots=True)
class EpochBase:
    """The log time and the local monotonic time at which this leader's epoch began."""

    term: int
    number: int
    """The epoch number."""
    generation: int
    log_ms: int
    monotonic_ms: int


class EntryMaker:
    """Batches proposals into log entries on the leader. The first entry of each term and epoch holds ``Begin``.

    Each entry is stamped with log time: the last applied log time when the epoch began, plus the leader's monotonic
    time since. Wall clocks can jump, and time without a leader must not expire leases.
    """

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
        """``refusal`` returns the reason why a membership change cannot be proposed now, if any.

        ``number`` returns the epoch under which this node may append in a term, or None.
        """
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
        """Whether this node's ``Begin`` entry is applied and it may still append under that epoch."""
        base, term = self._base, self._log.term()
        if base is None or base.term != term or self._log.applied_index() < self._begin_index:
            return False
        is_newest = self._replicated.epoch == (base.generation, base.number)
        return is_newest and self._number(term) == base.number

    def make(self) -> None:
        """Batch the waiting proposals into entries and replicate them, up to the limit on entries in flight."""
        log = self._log
        number = self._number(log.term())
        if number is None:
            return
        base, here = self._base, (log.term(), number, self._replicated.generation)
        made = False
        if base is None or (base.term, base.number, base.generation) != here:
            # Log time continues from the earlier entries, so they must all be applied first.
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
        # Register the entry first. Even if the append fails, the entry may reach the disk and be committed.
        self._proposals.made(self._log.last_index() + 1, Made(base.term, entry, tuple(taken), len(own)))
        self._meter.appended(self._log.append(encoded))

    def _proposable(self, taken: list[Proposal]) -> list[Proposal]:
        """Return the proposals that may be appended now, with at most one membership change. Reject the others."""
        allowed, has_change = [], False
        for proposal in taken:
            refused = None
            if isinstance(proposal.command.op, VOTER_CHANGES):
                if has_change:
                    refused = try_again("another membership change is in progress")
                else:
                    refused = self._refusal(proposal.command)
                has_change = has_change or refused is None
            if refused is None:
                allowed.append(proposal)
            else:
                proposal.end(refused)
        return allowed

    def _encoded(self, entry: Entry) -> bytes | Rejected:
        """Encode the entry for the log, or return why that is impossible.

        The encoder checks types as strictly as the decoder, because an unreadable entry would stop every replica.
        Decoding each entry again as a check would cost a twelfth of the leader's CPU.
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
