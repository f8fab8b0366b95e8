"""What the log asks of its node: to send, and to apply what is committed."""

from __future__ import annotations

from ringraft.consensus.base import Replicated
from ringraft.consensus.core.log import CHANGE, ENTRY, RaftLog
from ringraft.consensus.meter import Meter
from ringraft.consensus.proposals import Proposals
from ringraft.consensus.snapshot.coordinator import Images
from ringraft.consensus.transport.peers import Links
from ringraft.consensus.voters import Roll
from ringraft.state.commands import RemoveVoter
from ringraft.state.encoding.codec import decode_entry
from ringraft.state.model import Outcome


class Host:
    """The ``LogHost`` of one node. What is sent before ``take_part`` and after ``halt`` is dropped."""

    def __init__(self, *, replicated: Replicated, proposals: Proposals, roll: Roll, links: Links, meter: Meter) -> None:
        self._replicated = replicated
        self._proposals = proposals
        self._roll = roll
        self._links = links
        self._meter = meter
        self._takes_part = False
        self._log: RaftLog
        self._images: Images

    def attach(self, log: RaftLog, images: Images) -> None:
        """They are open, and the state is as of the snapshot that was found."""
        self._log, self._images = log, images
        self.follow_table(log.applied_index())

    def take_part(self) -> None:
        """Others hear of this node from now on."""
        self._takes_part = True
        self._links.follow(self._roll.addresses())

    def halt(self) -> None:
        """They hear nothing more."""
        self._takes_part = False

    def send(self, peer_id: str, frame: bytes) -> None:
        if self._takes_part:
            self._links.send(peer_id, frame)

    def send_snapshot(self, peer_id: str) -> bool:
        return self._images.send_to(peer_id)

    def is_own_removal(self, command: bytes) -> bool:
        ops = (one.op for one in decode_entry(command[1:]).commands)
        return any(isinstance(op, RemoveVoter) and op.node_id.lower() == self._roll.own.node_id.lower() for op in ops)

    def apply(self, index: int, term: int, command: bytes) -> None:
        outcomes: tuple[Outcome, ...] = ()
        if command[:1] in (ENTRY, CHANGE):
            entry = self._proposals.entry_at(index, term) or decode_entry(command[1:])
            began_s = self._meter.now_s()
            outcomes = self._replicated.apply(index, entry).outcomes
            self._meter.applied(began_s)
            assert len(outcomes) == len(entry.commands), f"entry {index}: an outcome per command"
        self._proposals.applied(index, term, outcomes, self._log.leader_id())
        if self._replicated.voter_table is not self._roll.table:
            self.follow_table(index)
        self._roll.note_applied(index)

    def follow_table(self, index: int) -> None:
        """Entry ``index`` may have changed who keeps the log: quorum, links and this directory's standing follow."""
        self._roll.take_table(self._replicated.voter_table, index)
        self._log.follow()
        self._images.send_only_to(self._roll.addresses())
        if self._takes_part:
            self._links.follow(self._roll.addresses())
