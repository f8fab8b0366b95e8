"""Routes incoming peer messages and link events to the parts of the node.

A step checks everything that may be due, so it costs more than most messages do. The log therefore handles each message
at once and reports whether a step is needed. An idle heartbeat needs none, nor does a response that does not advance
the quorum.
"""

from __future__ import annotations

from collections.abc import Callable

from ringraft.consensus.core.log import RaftLog
from ringraft.consensus.core.messages import (
    Append,
    Appended,
    AskIndex,
    AskLogEnd,
    Chunk,
    ChunkTaken,
    Introduce,
    LogEnd,
    Message,
    PreVote,
    ReadIndex,
    Say,
)
from ringraft.consensus.leader_probe import Refusals
from ringraft.consensus.read_index import Reads
from ringraft.consensus.snapshot.coordinator import Images
from ringraft.consensus.status import View
from ringraft.consensus.tail_recovery import TailRecovery
from ringraft.consensus.transfer import Handover
from ringraft.consensus.voter_changes import Enrolment


class Inbox:
    """One node's ``LinkListener``."""

    def __init__(
        self,
        *,
        log: RaftLog,
        enrolment: Enrolment,
        handover: Handover,
        images: Images,
        reads: Reads,
        refusals: Refusals,
        tail_recovery: TailRecovery,
        view: View,
        say: Callable[[str, bytes], None],
        soon: Callable[[], None],
        sync: Callable[[], None],
        on_failure: Callable[[BaseException], None],
    ) -> None:
        """``to_policy`` receives messages for the leadership policy, and ``soon`` schedules a step.

        ``sync`` starts a sync of the write-ahead log when no step is needed. A step starts one itself.
        """
        self._log = log
        self._enrolment = enrolment
        self._handover = handover
        self._images = images
        self._reads = reads
        self._refusals = refusals
        self._tail_recovery = tail_recovery
        self._view = view
        self._say = say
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
        is_news = False
        try:
            for message in messages:
                if isinstance(message, Introduce):
                    self._enrolment.take(peer_id, message)
                    is_news = True
                elif self._enrolment.may_be_heard(peer_id):
                    is_news = self._take(peer_id, message) or is_news
        except Exception as error:  # noqa: BLE001  # top-level handler: the node logs the error and stops
            self._fail(error)
        if is_news:
            self._soon()
        else:
            self._sync()

    def _fail(self, error: Exception) -> None:
        self._on_failure(error)

    def _take(self, peer_id: str, message: Message) -> bool:
        """Route one message. Returns whether a step is needed."""
        match message:
            case Append() | Appended():
                # During a leadership transfer, a step sends TimeoutNow once the target has caught up.
                return self._log.receive(peer_id, message) or self._handover.is_under_way
            case Chunk():
                self._images.take(peer_id, message)
            case ChunkTaken(term):
                if self._log.is_leader() and term == self._log.term():
                    self._log.contact(peer_id)
                    self._images.taken(peer_id, message)
            case AskIndex(_, request):
                self._reads.asked_by(peer_id, request)
            case ReadIndex(_, request, index):
                self._reads.answered(request, index)
            case Say(body):
                self._say(peer_id, body)
            case AskLogEnd():
                self._tail_recovery.asked(peer_id, message)
            case LogEnd():
                self._tail_recovery.answered(peer_id, message)
            case PreVote():
                self._tail_recovery.overheard(peer_id, message)
                self._log.receive(peer_id, message)
            case _:
                self._log.receive(peer_id, message)
        return True

    def on_link(self, peer_id: str, is_up: bool) -> None:
        if self._is_closed:
            return
        if is_up:
            self._enrolment.introduce(peer_id)
            self._log.link_up(peer_id)
            self._images.link_up(peer_id)
        else:
            self._images.stop_sending(peer_id)
            self._log.link_down(peer_id)
        self._reads.link_changed(peer_id)
        self._soon()

    def on_refused(self, peer_id: str) -> None:
        if self._is_closed:
            return
        self._log.leader_gone(peer_id)
        delay_s = self._refusals.delay_s(peer_id)
        if delay_s is not None:
            self._log.campaign_within(delay_s)
        self._soon()

    def on_links_failed(self, error: Exception) -> None:
        self._on_failure(error)
