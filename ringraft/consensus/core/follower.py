"""The follower's side of replication: handles AppendEntries, and holds acknowledgements until data is synced."""

from __future__ import annotations

import logging
from collections.abc import Iterable
from typing import Protocol

from ringraft.consensus.core.messages import Append, Appended, Message, encode
from ringraft.consensus.core.pysyncobj_adapter import LogHost, LogStore
from ringraft.consensus.core.safety import LogRecord, Mismatch, place

logger = logging.getLogger(__name__)


class Following(Protocol):
    """The parts of the follower's log that ``AppendHandler`` uses."""

    node_id: str

    def last_index(self) -> int: ...

    def commit_index(self) -> int: ...

    def durable_index(self) -> int: ...

    def cut_from(self, index: int) -> None:
        """Delete the entries from ``index`` on."""
        ...

    def commit_to(self, index: int) -> None:
        """Advance the commit index to ``index``."""
        ...

    def note_changes(self, records: Iterable[LogRecord]) -> None:
        """Record any membership changes among these newly appended entries."""
        ...

    def promise(self, peer_id: str, message: Message) -> None:
        """Send the message once everything now in the log is durable."""
        ...


class Intake:
    """Handles AppendEntries messages from the leader of the current term."""

    def __init__(self, *, log: Following, journal: LogStore, host: LogHost) -> None:
        self.leader_last_index = 0
        """The leader's last log index, as of its last message."""
        self._log = log
        self._journal = journal
        self._host = host
        self._answered_round = 0
        """The last read-index round that this node has answered."""

    def take(self, leader_id: str, message: Append) -> None:
        """Append the entries that match the log, and respond. Raises SafetyViolation."""
        log = self._log
        self.leader_last_index = max(message.commit_index, message.prev_index + len(message.entries))
        placement = place(self._journal, log.commit_index(), message)
        if isinstance(placement, Mismatch):
            refusal = Appended(
                message.term, message.prev_index, False, placement.log_index, placement.log_term, message.round
            )
            self._host.send(leader_id, encode(refusal))
            return
        if placement.cut_from is not None:
            logger.info(
                "deleted conflicting uncommitted entries action=log_cut node=%s from=%d to=%d term=%d",
                log.node_id, placement.cut_from, log.last_index(), message.term,
            )  # fmt: skip
            log.cut_from(placement.cut_from)
        for record in placement.entries:
            self._journal.add(*record)
        log.commit_to(min(message.commit_index, placement.matched))
        log.note_changes(placement.entries)
        if message.entries:
            answer = Appended(message.term, message.prev_index, True, placement.matched, 0, message.round)
            log.promise(leader_id, answer)
        if not message.entries or message.round > self._answered_round:
            # Answer heartbeats at once, however slow the disk is. The response covers only durable entries.
            durable = min(placement.matched, log.durable_index())
            answer = Appended(message.term, message.prev_index, True, durable, 0, message.round)
            self._host.send(leader_id, encode(answer))
            self._answered_round = message.round
