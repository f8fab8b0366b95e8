"""One node's view of the voter configuration: which nodes vote, and whose acknowledgements count.

There are three sources. The *voter table* in the applied state lists the voters and the data directory of each. Before
bootstrap, the configured list takes its place. This directory's *persisted status* (``storage/voter_status.py``) says
whether it may vote. Each peer sends an *introduction* when a link comes up, with its own status, its data directory,
and its table's record of this node.

The configured list alone would not be enough. It cannot tell a wiped directory from the one whose votes counted, and
editing it on one node would change that node's idea of a majority.

Which table applies
-------------------
Every node uses the latest table that it has applied. Joint consensus is not needed, because of two rules:

- A leader proposes a change only after it has begun its term and applied every change in its log. So of any two changes
  in a log, the older is committed. A node commits a change as soon as its log holds a later one, and campaigns only
  after applying all that it knows to be committed (``core/log.py``). A candidate's table is therefore at most one
  change behind its log.
- A change adds or removes one voter. Majorities of two consecutive tables thus share a voter, who votes once per term.

Suppose a candidate wins with table k while change k+2 or a later one is committed. Its log holds at most change k+1.
Change k+2 was stored by a majority of table k+1, which shares a voter with every majority of table k. That voter's log
is more up to date than the candidate's, so it refused its vote. Hence two leaders of one term would have tables at most
one change apart, which is impossible.

Votes of a lost directory
-------------------------
A replacement directory does not know the votes of the lost one. Once promoted in term t, it may vote in a later term in
which the lost directory had voted. The older vote cannot elect a leader. Its candidate campaigned before the promotion,
so its log lacks that entry. A majority without the lost directory stored the entry in term t and rejects that log.

Bootstrap
---------
A fresh directory bootstraps a cluster with the configured voters when it reaches all of them and none has seen a log.
If it reaches only a majority, it bootstraps after a bounded wait, so that two of three can start. It persists its
status before its first vote. In the same way it joins a cluster that others have bootstrapped but not used yet. A fresh
directory that meets an existing log durably becomes a learner instead, and never bootstraps.

Once every voter has seen the log, any minority of the directories may be lost: a fresh directory then cannot reach a
majority without meeting the log. This does not hold while some voter has never started. That voter and wiped
directories can form a majority that bootstraps again, which loses what the old majority had acknowledged.

The first membership entry draws a random formation id, and peers with another one are ignored. This keeps two clusters
with the same node names from exchanging logs.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping

from ringraft.base.clock import Clock
from ringraft.consensus.core.messages import Introduce
from ringraft.consensus.core.safety import quorum_size
from ringraft.consensus.storage.voter_status import PersistedStatus, VoterState
from ringraft.state.model import COMMAND_VERSION
from ringraft.state.records import VoterRecord, VoterTable

logger = logging.getLogger(__name__)


class ProgramTooOld(Exception):
    """The cluster uses a newer command version than this release supports.

    This release would apply the entries differently from the other voters.
    """


class LocalNode:
    """This node's identity, from its data directory."""

    def __init__(
        self, node_id: str, address: str, data_id: str, incarnation: int, command_version: int = COMMAND_VERSION
    ) -> None:
        self.node_id = node_id
        self.address = address
        self.data_id = data_id
        self.incarnation = incarnation
        self.command_version = command_version


class VoterSet:
    """The voters, the learners and this data directory's voter status. This class persists only the status."""

    def __init__(
        self,
        *,
        own: LocalNode,
        configured: Mapping[str, str],
        contacts: Mapping[str, str],
        status: PersistedStatus,
        persist: Callable[[PersistedStatus], None],
        clock: Clock,
        formation_wait_s: float,
    ) -> None:
        """``configured`` maps the initial voters to their addresses.

        It is empty on a joining node, which connects to ``contacts`` until its log has a voter table. ``persist`` makes
        this directory's voter status durable.
        """
        self.own = own
        self.status = status
        self.table = VoterTable({}, "", 0)
        self.index = 0
        """The applied index as of which ``table`` is current."""
        self._configured = dict(configured)
        self._voters = sorted(self._configured)
        self._counted: dict[str, bool] = {}
        """Caches ``counts`` until the table, this node's status or a peer's introduction changes."""
        self._contacts = dict(contacts)
        self._persist = persist
        self._clock = clock
        self._formation_wait_s = formation_wait_s
        self._introduced: dict[str, Introduce] = {}
        self._listed_index = 0
        """The latest index at which this node's own table listed this directory; 0 if it never did."""
        self._peer_listed_index = 0
        """The latest applied index at which a peer's table listed this node."""
        self._unknown_index = 0
        """The latest applied index at which a peer's table lacked this node or listed another directory for it.

        Records of this node id up to that index belong to an earlier node of the same name.
        """
        self._majority_since_s: float | None = None
        self._foreign: set[str] = set()

    # Voters

    @property
    def is_formed(self) -> bool:
        """Whether the log has a voter table. Until then the configured list applies."""
        return bool(self.table.voters)

    def voters(self) -> list[str]:
        """All voters in sorted order, including this node if it is one."""
        return self._voters

    def learners(self) -> list[str]:
        """The nodes that receive the log but do not vote yet, in sorted order."""
        return sorted(record.node_id for record in self.table.voters.values() if not record.is_voter)

    def addresses(self) -> dict[str, str]:
        """The addresses of all other voters and learners."""
        if self.is_formed:
            known = {record.node_id: record.address for record in self.table.voters.values()}
        else:
            known = self._configured | self._contacts
        known.pop(self.own.node_id, None)
        return known

    def counts(self, peer_id: str) -> bool:
        """Whether this peer's votes and acknowledgements count: it is a voter and still has its registered data
        directory.
        """
        counted = self._counted.get(peer_id)
        if counted is None:
            counted = self._counted[peer_id] = self._is_counted(peer_id)
        return counted

    def _is_counted(self, peer_id: str) -> bool:
        intro = self._introduced.get(peer_id)
        if intro is None or intro.standing != VoterState.MEMBER or self.is_foreign(peer_id):
            return False
        if not self.is_formed:
            return peer_id in self._configured
        record = self.table.voters.get(peer_id)
        # An initial voter may have no data id on record yet. Its own status shows that it has not been wiped.
        return record is not None and record.is_voter and record.data_id in ("", intro.data_id)

    def may_vote(self) -> bool:
        """Whether this node's own vote and copy of the log count."""
        return self.status.state == VoterState.MEMBER

    def may_campaign(self) -> bool:
        """Whether this node may become a candidate."""
        return self.may_vote() and self.own.node_id in self.voters()

    def lists_current_incarnation(self) -> bool:
        """Whether an applied entry lists this node as a voter with its current data directory and start count."""
        record = self.table.voters.get(self.own.node_id)
        return record is not None and self._is_current_incarnation(record)

    # Introductions

    def introduction(self, to: str, *, has_log: bool, asks: bool = False) -> Introduce:
        """Build the message that tells ``to`` this node's identity and voter state.

        ``has_log`` means that this node has entries or has seen a term.
        """
        own, record = self.own, self.table.voters.get(to)
        return Introduce(
            standing=int(self.status.state),
            has_met_log=has_log or self.status.state in (VoterState.LEARNER, VoterState.REMOVED),
            data_id=own.data_id,
            incarnation=own.incarnation,
            command_version=own.command_version,
            address=own.address,
            formation_id=self.status.formation_id,
            your_data_id=record.data_id if record is not None else "",
            your_incarnation=record.incarnation if record is not None else 0,
            you_vote=record is not None and record.is_voter,
            knows_you=record is not None or not self.is_formed,
            applied_index=self.index,
            asks=asks,
        )

    def introduction_from(self, peer_id: str) -> Introduce | None:
        """The latest message with the peer's identity and voter state; None if it has sent none."""
        return self._introduced.get(peer_id)

    def on_introduction(self, peer_id: str, intro: Introduce) -> bool:
        """Handle a peer's message with its identity and voter state.

        Returns True if its earlier acknowledgements no longer count.
        """
        before = self._introduced.get(peer_id)
        self._introduced[peer_id] = intro
        self._counted.clear()
        if self.is_foreign(peer_id):
            if peer_id not in self._foreign:
                self._foreign.add(peer_id)
                logger.error(
                    "peer belongs to another cluster action=foreign_voter node=%s peer=%s formation=%s "
                    "theirs=%s: one of the two data directories is in the wrong place",
                    self.own.node_id, peer_id, self.status.formation_id, intro.formation_id,
                )  # fmt: skip
            return True
        self._foreign.discard(peer_id)
        if intro.has_met_log and self.status.state == VoterState.FRESH:
            self._set_status(
                PersistedStatus(VoterState.LEARNER, min_incarnation=self.own.incarnation),
                f"{peer_id} reports that the cluster already exists",
            )
        self._compare_with(peer_id, intro)
        self._accept_promotion(peer_id, intro)
        return before is None or (before.data_id, before.standing) != (intro.data_id, intro.standing)

    def is_foreign(self, peer_id: str) -> bool:
        """Whether the peer belongs to another cluster with the same node names. Its messages are ignored."""
        intro = self._introduced.get(peer_id)
        return intro is not None and intro.formation_id not in ("", self.status.formation_id or intro.formation_id)

    def _compare_with(self, peer_id: str, intro: Introduce) -> None:
        """Demote or remove this node if the peer's table shows that its data directory is stale or was removed."""
        own = self.own
        is_other_directory = (
            intro.you_vote and intro.your_data_id != own.data_id and own.node_id not in self._configured
        )
        if not self._listed_index and (is_other_directory or not intro.knows_you):
            self._unknown_index = max(self._unknown_index, intro.applied_index)
        if intro.knows_you:
            self._peer_listed_index = max(self._peer_listed_index, intro.applied_index)
        elif self.status.state == VoterState.LEARNER and self._listed_index:
            # This learner was removed, unless this node or another peer has seen it listed at a later index.
            if intro.applied_index > max(self._listed_index, self._peer_listed_index):
                status = self.status._replace(state=VoterState.REMOVED, since_index=intro.applied_index)
                self._set_status(status, f"{peer_id} reports that this node was removed while it was a learner")
            return
        if self.status.state != VoterState.MEMBER or intro.applied_index <= self.status.since_index:
            return
        if not intro.knows_you:
            status = self.status._replace(state=VoterState.REMOVED, since_index=intro.applied_index)
            self._set_status(status, f"{peer_id} reports that this node was removed")
        elif not intro.your_data_id:
            return
        elif intro.your_data_id != own.data_id:
            self._demote(own.incarnation, f"{peer_id} lists this node with another data directory")
        elif intro.your_incarnation > own.incarnation:
            known = f"{peer_id} lists {intro.your_incarnation} starts of this node, but this copy has {own.incarnation}"
            self._demote(intro.your_incarnation, f"the data directory is an old copy: {known}")

    def _demote(self, known: int, reason: str) -> None:
        """Demote this node to a learner, until it is promoted with a start count (incarnation) above ``known``."""
        self._set_status(self.status._replace(state=VoterState.LEARNER, min_incarnation=known + 1), reason)

    def _accept_promotion(self, peer_id: str, intro: Introduce) -> None:
        """Become a voter if a peer reports a committed promotion that this node did not apply before it restarted.

        The peer has applied the promotion, so a majority that excludes this node has stored it. Waiting to receive the
        entry could take forever: with two voters, the other one needs this node's vote to become the leader.
        """
        status, own = self.status, self.own
        if status.state != VoterState.LEARNER or not intro.you_vote or intro.your_data_id != own.data_id:
            return
        if status.min_incarnation <= intro.your_incarnation <= own.incarnation:
            formation_id = status.formation_id or intro.formation_id
            status = status._replace(
                state=VoterState.MEMBER, since_index=intro.applied_index, formation_id=formation_id
            )
            self._set_status(
                status, f"{peer_id} reports that this node was promoted to voter (start count {intro.your_incarnation})"
            )

    # The voter table

    def adopt_table(self, table: VoterTable, index: int) -> None:
        """Adopt the voter table as of applied entry ``index``. Raises ProgramTooOld."""
        if table.version > self.own.command_version:
            raise ProgramTooOld(
                f"the voters have agreed on version {table.version} of the log format, but this release supports "
                f"up to {self.own.command_version}: upgrade this node to the release that the voters run"
            )
        before, self.table, self.index = self.table.voters.get(self.own.node_id), table, index
        self._counted.clear()
        if not table.voters:
            self._voters = sorted(self._configured)
            return
        self._voters = sorted(record.node_id for record in table.voters.values() if record.is_voter)
        status, reason = self.status._replace(formation_id=table.formation_id), f"entry {index} lists the voters"
        record = table.voters.get(self.own.node_id)
        if record is not None:
            self._listed_index = index if index > self._unknown_index and self._may_be_this_node(record) else 0
        if record is not None and self._is_current_incarnation(record):
            if status.state in (VoterState.FRESH, VoterState.LEARNER):
                status, reason = (
                    status._replace(state=VoterState.MEMBER, since_index=index),
                    f"entry {index} promoted this node to voter",
                )
        elif record is not None and not record.is_voter and status.state == VoterState.MEMBER:
            if index > status.since_index:
                # The node was removed and added again as a learner, and may have missed the entry that removed it.
                detail = f"entry {index} shows that this node was removed and added again"
                status, reason = (
                    status._replace(state=VoterState.LEARNER, min_incarnation=self.own.incarnation + 1),
                    detail,
                )
        elif record is None and before is not None and before.data_id == self.own.data_id:
            if index > status.since_index:
                status, reason = (
                    status._replace(state=VoterState.REMOVED, since_index=index),
                    f"entry {index} removed this node",
                )
        if status.state == VoterState.FRESH:
            status = status._replace(state=VoterState.LEARNER, min_incarnation=self.own.incarnation)
        if status != self.status:
            self._set_status(status, reason)

    def _may_be_this_node(self, record: VoterRecord) -> bool:
        # A joining node is added as a learner first. A voter record with its name and another data id is from a removed
        # node, and a leader that has not applied that removal again may send this node the log.
        own = self.own
        return not record.is_voter or record.data_id == own.data_id or own.node_id in self._configured

    def _is_current_incarnation(self, record: VoterRecord) -> bool:
        # The incarnation distinguishes this start's promotion from an older one that the log replays.
        own = self.own
        return record.is_voter and (record.data_id, record.incarnation) == (own.data_id, own.incarnation)

    def note_applied(self, index: int) -> None:
        """Record that entry ``index`` was applied without changing the voter table."""
        self.index = index

    # Bootstrap

    def bootstrap_if_due(self, linked: Callable[[str], bool]) -> bool:
        """Bootstrap the cluster if the conditions are met. Returns True if this directory has just become a voter."""
        if self.status.state != VoterState.FRESH or self.own.node_id not in self._configured or self.is_formed:
            return False
        fresh = [
            peer_id
            for peer_id in self._configured
            if peer_id == self.own.node_id
            or (linked(peer_id) and (intro := self._introduced.get(peer_id)) is not None and not intro.has_met_log)
        ]
        now_s = self._clock.monotonic_s()
        if len(fresh) < quorum_size(self._configured):
            self._majority_since_s = None
            return False
        if self._majority_since_s is None:
            self._majority_since_s = now_s
        if len(fresh) < len(self._configured) and now_s < self._majority_since_s + self._formation_wait_s:
            return False
        self._set_status(
            PersistedStatus(VoterState.MEMBER), f"bootstrapped a cluster of {', '.join(sorted(self._configured))}"
        )
        return True

    def bootstrap_at_s(self) -> float | None:
        """The time at which a majority of the initial voters bootstraps the cluster without the others."""
        if self.status.state != VoterState.FRESH or self._majority_since_s is None:
            return None
        return self._majority_since_s + self._formation_wait_s

    def initial_voters(self, linked: Callable[[str], bool]) -> tuple[VoterRecord, ...]:
        """The records of the configured voters, with the identity of each one that is connected."""
        return tuple(
            self._initial_voter(peer_id, address, linked) for peer_id, address in sorted(self._configured.items())
        )

    def _initial_voter(self, peer_id: str, address: str, linked: Callable[[str], bool]) -> VoterRecord:
        intro: Introduce | LocalNode | None = self.own if peer_id == self.own.node_id else self._introduced.get(peer_id)
        if intro is None or (intro is not self.own and not (self.counts(peer_id) and linked(peer_id))):
            return VoterRecord(peer_id, address, is_voter=True)
        parts = (intro.address, intro.data_id, intro.incarnation, True, intro.command_version)
        return VoterRecord(peer_id, *parts)

    def _set_status(self, status: PersistedStatus, reason: str) -> None:
        self._persist(status)
        logger.info(
            "voter status changed action=seat node=%s standing=%s since=%d: %s",
            self.own.node_id, status.state.name.lower(), status.since_index, reason,
        )  # fmt: skip
        self.status = status
        self._counted.clear()
