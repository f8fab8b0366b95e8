"""Routes incoming peer messages and link events to the parts of the node.

A *step* (``node.py``) checks all of the node's timers and pending work, so it costs more than most messages do. The log
therefore handles each message at once and reports whether a step is needed. An idle heartbeat needs none, nor does a
response that does not advance the quorum.
"""

from __future__ import annotations

from collections.abc import Callable

from ringraft.consensus.base import DelayKind
from ringraft.consensus.core.log import RaftLog
from ringraft.consensus.core.messages import (
    Append,
    Appended,
    AskIndex,
    AskLogEnd,
    Chunk,
    ChunkAck,
    Introduce,
    LogEnd,
    Message,
    PolicyMessage,
    ReadIndex,
)
from ringraft.consensus.leader_probe import LeaderProbe
from ringraft.consensus.read_index import Reads
from ringraft.consensus.snapshot.coordinator import Snapshots
from ringraft.consensus.status import StatusView
from ringraft.consensus.tail_recovery import TailRecovery
from ringraft.consensus.transfer import LeadershipTransfer
from ringraft.consensus.voter_changes import MembershipDriver
from ringraft.consensus.voters import VoterSet


class Inbox:
    """Receives one node's peer messages and link events, and passes each to the part of the node that handles it."""

    def __init__(
        self,
        *,
        log: RaftLog,
        voter_set: VoterSet,
        membership: MembershipDriver,
        transfers: LeadershipTransfer,
        snapshots: Snapshots,
        reads: Reads,
        leader_probe: LeaderProbe,
        tail_recovery: TailRecovery,
        view: StatusView,
        to_policy: Callable[[str, bytes], None],
        soon: Callable[[], None],
        sync: Callable[[], None],
        on_failure: Callable[[BaseException], None],
    ) -> None:
        """``to_policy`` receives messages for the leadership policy, and ``soon`` schedules a step.

        ``sync`` starts a sync of the write-ahead log when no step is needed. A step starts one itself.
        """
        self._log = log
        self._voter_set = voter_set
        self._membership = membership
        self._transfers = transfers
        self._snapshots = snapshots
        self._reads = reads
        self._leader_probe = leader_probe
        self._tail_recovery = tail_recovery
        self._view = view
        self._to_policy = to_policy
        self._soon = soon
        self._sync = sync
        self._on_failure = on_failure
        self._is_closed = False

    def close(self) -> None:
        """Ignore all further messages and events."""
        self._is_closed = True

    def on_messages(self, peer_id: str, messages: list[Message]) -> None:
        if self._is_closed:
            return
        self._view.heard(peer_id)
        needs_step = False
        try:
            for message in messages:
                if isinstance(message, Introduce):
                    self._membership.on_introduction(peer_id, message)
                    needs_step = True
                elif self._membership.accepts_from(peer_id):
                    needs_step = self._route(peer_id, message) or needs_step
        except Exception as error:  # noqa: BLE001  # top-level handler: the node logs the error and stops
            self._fail(error)
        if needs_step:
            self._soon()
        else:
            self._sync()

    def _fail(self, error: Exception) -> None:
        self._on_failure(error)

    def _route(self, peer_id: str, message: Message) -> bool:
        """Pass one message to its handler. Returns whether the node must now check its timers and pending work."""
        match message:
            case Append() | Appended():
                # During a leadership transfer, a step sends TimeoutNow once the target has caught up.
                return self._log.receive(peer_id, message) or self._transfers.is_in_progress
            case Chunk():
                self._snapshots.on_chunk(peer_id, message)
            case ChunkAck(term):
                if self._log.is_leader() and term == self._log.term():
                    self._log.contact(peer_id)
                    self._snapshots.on_ack(peer_id, message)
            case AskIndex(_, request):
                self._reads.on_request(peer_id, request)
            case ReadIndex(_, request, index):
                self._reads.on_response(request, index)
            case PolicyMessage(body):
                self._to_policy(peer_id, body)
            case AskLogEnd():
                self._tail_recovery.on_request(peer_id, message)
            case LogEnd():
                self._tail_recovery.on_response(peer_id, message)
            case _:
                self._log.receive(peer_id, message)
        return True

    def on_link(self, peer_id: str, is_up: bool) -> None:
        if self._is_closed:
            return
        if is_up:
            self._membership.introduce(peer_id)
            self._log.link_up(peer_id)
            self._snapshots.link_up(peer_id)
        else:
            self._snapshots.stop_sending(peer_id)
            self._log.link_down(peer_id)
        self._reads.link_changed(peer_id)
        self._soon()

    def on_refused(self, peer_id: str) -> None:
        if self._is_closed:
            return
        self._log.leader_gone(peer_id)
        delay_s = self._leader_probe.delay_s(peer_id)
        if delay_s is not None:
            self._log.campaign_within(delay_s)
        self._soon()

    def on_round_trip(self, peer_id: str, took_s: float) -> None:
        # A learner that is busy with a snapshot says nothing about the voters.
        if not self._is_closed and self._voter_set.counts(peer_id):
            self._log.timing.observe(took_s, DelayKind.ROUND_TRIP, peer_id)
            self._leader_probe.note_round_trip(peer_id, took_s)

    def election_timeout_s(self) -> float:
        return self._log.timing.election_max_s

    def on_links_failed(self, error: Exception) -> None:
        self._on_failure(error)
