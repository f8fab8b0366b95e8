"""Leadership transfer (Raft dissertation, 3.10), with a result for the caller."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from dataclasses import dataclass

from ringraft.consensus.base import NotLeader, Unavailable
from ringraft.consensus.core.log import RaftLog
from ringraft.consensus.voters import VoterSet

logger = logging.getLogger(__name__)


@dataclass(slots=True)
class Transfer:
    """A leadership transfer in progress."""

    to: str
    until_s: float
    future: asyncio.Future[str]
    is_timeout_now_sent: bool = False
    """The target has caught up and was sent TimeoutNow."""


class LeadershipTransfer:
    """Runs at most one transfer at a time. No entries are appended meanwhile, so that the target can catch up."""

    def __init__(self, *, log: RaftLog, voter_set: VoterSet, is_drained: Callable[[str], bool]) -> None:
        self._log = log
        self._voter_set = voter_set
        self._is_drained = is_drained
        self._transfer: Transfer | None = None

    @property
    def is_in_progress(self) -> bool:
        return self._transfer is not None

    def until_s(self) -> float | None:
        """The deadline of the transfer in progress."""
        return self._transfer.until_s if self._transfer is not None else None

    def begin(self, to: str | None, *, now_s: float, deadline_s: float) -> asyncio.Future[str]:
        """Start a transfer. Raises NotLeader, or Unavailable if there is no suitable target."""
        log = self._log
        if not log.is_leader():
            raise NotLeader(log.leader_id())
        if self._transfer is not None:
            raise Unavailable("conflict", f"a leadership transfer to {self._transfer.to} is in progress")
        voters = self._voter_set.voters()
        if to is not None and to not in voters:
            raise Unavailable("conflict", f"{to} is not one of the voters {', '.join(voters)}")
        linked = [voter for voter in voters if self._voter_set.counts(voter) and log.is_linked(voter)]
        if to is None and linked:
            to = max(linked, key=lambda voter: (not self._is_drained(voter), log.progress[voter].match_index))
        if to is None or to not in linked:
            reason = f"{to} is not connected or has no vote yet" if to else "no other voter is connected"
            raise Unavailable("no_quorum", f"{reason}; this node remains the leader")
        future: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        self._transfer = Transfer(to, now_s + min(deadline_s, log.timing.election_max_s), future)
        return future

    def drive(self, now_s: float) -> None:
        """Advance the transfer, and resolve it once it has succeeded, failed or timed out."""
        transfer, log = self._transfer, self._log
        if transfer is None:
            return
        leader_id = log.leader_id()
        if not log.is_leader():
            if leader_id == transfer.to:
                self._end(None)
            elif leader_id is not None:
                self._end(Unavailable("conflict", f"{leader_id} is the leader now, not {transfer.to}"))
        elif transfer.to not in log.progress:
            self._end(
                Unavailable("conflict", f"{transfer.to} was removed during the transfer; {leader_id} is the leader")
            )
        elif not transfer.is_timeout_now_sent and log.progress[transfer.to].match_index == log.last_index():
            transfer.is_timeout_now_sent = True
            log.transfer_to(transfer.to)
        if self._transfer is not None and now_s >= transfer.until_s:
            current = f"{leader_id} is the leader" if leader_id is not None else "there is no leader yet"
            advice = ""
            if transfer.is_timeout_now_sent and log.is_leader():
                advice = (
                    ": the target campaigns only if it can reach a majority of the voters, so check its connections"
                )
            self._end(Unavailable("conflict", f"{transfer.to} did not take over leadership in time; {current}{advice}"))

    def give_up(self, error: Unavailable) -> None:
        """Fail the transfer because the node is stopping."""
        self._end(error)

    def _end(self, error: Unavailable | None) -> None:
        transfer, self._transfer = self._transfer, None
        if transfer is None or transfer.future.done():
            return
        if error is None:
            logger.info("transferred leadership action=transfer node=%s to=%s", self._log.node_id, transfer.to)
            transfer.future.set_result(transfer.to)
        else:
            transfer.future.set_exception(error)
