"""Keeps elections safe after the tail of a voter's write-ahead log was truncated at startup.

A torn write and a corrupted acknowledged write can leave the same bytes. Telling them apart locally would take a second
sync per write, so the voter asks its peers (as in Protocol-Aware Recovery, Alagappan et al., FAST 2018).

The rule
--------
Startup sets a *vote floor* (``storage/vote_floor.py``): a log position at or after everything that this voter may have
acknowledged. A voter with a floor does not campaign, and gives no vote or pre-vote to a candidate whose log ends below
the floor. It follows a leader and acknowledges entries as usual. The floor survives restarts.

Raft preserves a committed entry because each voter that acknowledged it rejects candidates whose logs end before it.
So the rule is safe under this invariant: *the floor is at or after every lost entry that is ever committed with this
voter's acknowledgement.* Let T be the floor's term at startup. All lost entries were acknowledged in T or earlier.

Lowering the floor
------------------
The voter asks its peers where their logs end (``AskLogEnd``). Every response is newer than the lost acknowledgements.

1. *A peer has been the leader of T or a later term since its process started.* Its log contains everything that is
   ever committed in those terms. The floor drops to the end of that log. This is the usual case.
2. *All other voters have responded from terms after T.* They acknowledge nothing more in T or earlier. A committed
   entry was stored by a majority, so some response covers it unless every copy is corrupt. The floor drops to the most
   up-to-date log, this voter's included. That log's voter then has no floor and can win every vote. So a cluster
   recovers even if every voter has a floor, and a sole voter recovers at once.
3. *This voter applies the entry that announces its current incarnation.* That entry is committed and newer than the
   lost ones, so the log contains all of them that are ever committed. The floor drops to the end of the log.

The floor is removed when the voter's log reaches it. Only the removal is stored, so after a restart it asks again.

Details of case 2
-----------------
- The responses must come from terms after T. Otherwise a peer could respond, then store the entry, and let the old
  leader commit it with the lost acknowledgement. So once all peers have responded and there is no leader, this voter
  moves to term T + 1, and its next request moves the others. Moving earlier would depose a healthy leader.
- The lost entries may have changed the membership. Each response lists the voters in that peer's table, plus a learner
  whose promotion is in its log. The newest table decides which peers must respond.
- A peer whose directory has no vote, such as a wiped one, holds no acknowledged copy and need not respond.

The cost is availability. If a voter that may hold the only intact copy is down and case 1 does not apply, there is no
leader unless the voters without a floor are a majority.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable

from ringraft.consensus.core.log import RaftLog
from ringraft.consensus.core.messages import AskLogEnd, LogEnd, encode
from ringraft.consensus.storage.vote_floor import Position
from ringraft.consensus.storage.voter_status import VoterState
from ringraft.consensus.voters import VoterSet
from ringraft.state.commands import AdmitVoter
from ringraft.state.encoding.codec import decode_entry

logger = logging.getLogger(__name__)

WARN_EVERY_S = 10.0
"""The interval between warnings that name the voters that have not responded."""


class TailRecovery:
    """Asks peers where their logs end after this voter has lost its log's tail, and answers the same from peers.

    The responses narrow down which entries this voter may have lost, so that it can vote and campaign again.
    """

    def __init__(
        self, *, log: RaftLog, voter_set: VoterSet, ask_every_s: float, send: Callable[[str, bytes], None]
    ) -> None:
        self._log = log
        self._voter_set = voter_set
        self._ask_every_s = ask_every_s
        self._send = send
        floor = log.vote_floor()
        self._lost_term = 0 if floor is None else floor[0]
        self._answers: dict[str, LogEnd] = {}
        self._ask_at_s = 0.0
        self._warn_at_s: float | None = None

    def on_request(self, peer_id: str, question: AskLogEnd) -> None:
        """Tell a peer where this node's log ends, once the term and log position in the response are durable."""
        log = self._log
        if question.term > log.term() and not log.has_live_leader():
            log.step_down(question.term)
        if not log.is_behind():
            log.send_when_durable(peer_id, self._own_end())

    def on_response(self, peer_id: str, answer: LogEnd) -> None:
        """Record where a peer says that its log ends."""
        if self._log.vote_floor() is not None:
            self._answers[peer_id] = answer

    def next_deadline_s(self) -> float:
        """The time at which ``drive`` must next be called."""
        return math.inf if self._log.vote_floor() is None else self._ask_at_s

    def drive(self, now_s: float) -> None:
        """Use the peers' responses to narrow down which entries this voter may have lost, and ask again when due."""
        log = self._log
        if log.vote_floor() is None:
            return
        answers = {peer_id: answer for peer_id, answer in self._answers.items() if not self._has_no_vote(peer_id)}
        bounds = [_position(answer) for answer in answers.values() if answer.led_term >= max(1, self._lost_term)]
        if self._voter_set.lists_current_incarnation():
            bounds.append(log.last_entry())
        if not log.is_behind() and not log.has_live_leader():
            bounds += self._bound_by_all_voters(answers, now_s)
        log.lower_vote_floor(min(bounds, default=None))
        if log.vote_floor() is not None and now_s >= self._ask_at_s:
            self._ask_at_s = now_s + self._ask_every_s
            for peer_id in sorted(log.linked):
                self._send(peer_id, encode(AskLogEnd(log.term())))

    def _bound_by_all_voters(self, answers: dict[str, LogEnd], now_s: float) -> list[Position]:
        """The end of the most up-to-date log once all voters have responded from later terms; otherwise empty."""
        log, own = self._log, self._own_end()
        voters = max(
            [own, *answers.values()], key=lambda end: (end.table_index, bool(end.voters), _position(end))
        ).voters
        if log.node_id not in voters:
            return []
        others = [voter for voter in voters if voter != log.node_id and not self._has_no_vote(voter)]
        if silent := [voter for voter in others if voter not in answers]:
            self._warn(silent, now_s)
            return []
        if all(answers[voter].term > self._lost_term for voter in others):
            return [max([log.last_entry(), *(_position(answers[voter]) for voter in others)])]
        if log.term() <= self._lost_term:
            log.step_down(self._lost_term + 1)
            self._ask_at_s = now_s
        return []

    def _own_end(self) -> LogEnd:
        log, voters = self._log, set(self._voter_set.voters())
        if (change := log.unapplied_change()) is not None:
            ops = (command.op for command in decode_entry(change[1:]).commands)
            voters.update(op.node_id for op in ops if isinstance(op, AdmitVoter))
        last_term, last_index = log.last_entry()
        table_index = self._voter_set.table.changed_index
        return LogEnd(log.term(), last_index, last_term, log.led_term, table_index, tuple(sorted(voters)))

    def _has_no_vote(self, peer_id: str) -> bool:
        """Whether a connected peer reports that it is not a voter. A disconnected peer may have been promoted since."""
        intro = self._voter_set.introduction_from(peer_id)
        if intro is None or not self._log.is_linked(peer_id):
            return False
        return intro.standing != VoterState.MEMBER or self._voter_set.is_foreign(peer_id)

    def _warn(self, silent: list[str], now_s: float) -> None:
        if self._warn_at_s is not None and now_s < self._warn_at_s:
            return
        if self._warn_at_s is not None:
            logger.warning(
                "no leader, and this voter may have lost acknowledged entries action=vote_floor_waits node=%s "
                "waits_for=%s: start those voters; if they are gone for good, see ringraft recover",
                self._log.node_id, ",".join(silent),
            )  # fmt: skip
        self._warn_at_s = now_s + WARN_EVERY_S


def _position(end: LogEnd) -> Position:
    return (end.last_term, end.last_index)
