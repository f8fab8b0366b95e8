"""Read-only views of a node's consensus state: its status, changes of leadership, and decoded log entries."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Final

from ringraft.base.clock import Clock
from ringraft.consensus.base import BriefStatus, Leadership, LoggedEntry, Replicated, Status, VoterStatus
from ringraft.consensus.core.log import CHANGE, ENTRY, RaftLog
from ringraft.consensus.snapshot.coordinator import Snapshots
from ringraft.consensus.voters import VoterSet
from ringraft.state.encoding.codec import decode_entry
from ringraft.state.model import Epoch


class StatusView:
    """Builds ``Status`` on demand. It stores only the time of the last message from each peer."""

    def __init__(
        self,
        *,
        voter_set: VoterSet,
        log: RaftLog,
        snapshots: Snapshots,
        replicated: Replicated,
        clock: Clock,
    ) -> None:
        self._voter_set = voter_set
        self._log = log
        self._snapshots = snapshots
        self._replicated = replicated
        self._clock = clock
        self._heard_s: dict[str, float] = {}

    def heard(self, peer_id: str) -> None:
        """Record a message from ``peer_id``."""
        self._heard_s[peer_id] = self._clock.monotonic_s()

    def brief_status(self) -> BriefStatus:
        log = self._log
        leader_id = log.leader_id()
        if log.is_leader():
            has_quorum = log.has_quorum()
        else:
            contact_s = self._leader_contact_s()
            has_quorum = leader_id is not None and contact_s is not None and contact_s <= log.timing.election_max_s
        return BriefStatus(log.role(), leader_id, Epoch(self._replicated.generation, log.term()), has_quorum)

    def _leader_contact_s(self) -> float | None:
        if self._log.is_leader():
            return 0.0
        heard_s = self._log.last_heard_leader_s
        return None if heard_s is None else self._clock.monotonic_s() - heard_s

    def status(self) -> Status:
        log, now_s, brief = self._log, self._clock.monotonic_s(), self.brief_status()
        return Status(
            node_id=log.node_id,
            role=brief.role,
            leader_id=brief.leader_id,
            epoch=brief.epoch,
            commit_index=log.commit_index(),
            applied_index=log.applied_index(),
            last_index=log.last_index(),
            snapshot_index=self._snapshots.index,
            log_bytes=log.log_bytes(),
            has_quorum=brief.has_quorum,
            leader_contact_s=self._leader_contact_s(),
            voters=[self._voter_status(voter, now_s) for voter in self._voter_set.voters()],
            timeouts=log.timing.timeouts,
            learners=[self._voter_status(learner, now_s) for learner in self._voter_set.learners()],
            standing=self._voter_set.status.state.name.lower(),
            leader_last_index=max(log.last_index(), log.leader_last_index),
            has_vote_floor=log.vote_floor() is not None,
        )

    def _voter_status(self, voter: str, now_s: float) -> VoterStatus:
        if voter == self._log.node_id:
            return VoterStatus(voter, self._log.last_index(), 0.0, True)
        progress = self._log.progress.get(voter) if self._log.is_leader() else None
        heard_s = self._heard_s.get(voter)
        return VoterStatus(
            node_id=voter,
            match_index=progress.match_index if progress is not None else 0,
            last_contact_s=None if heard_s is None else now_s - heard_s,
            connected=self._log.is_linked(voter),
        )


CHANGES_MAX = 256
"""A watcher that falls further behind than this misses the oldest changes."""


class LeadershipFeed:
    """Publishes the current leadership and its changes to watchers."""

    def __init__(self, current: Leadership) -> None:
        self.current = current
        # A dict keeps insertion order, so watchers wake in a deterministic order.
        self._watchers: dict[asyncio.Queue[Leadership], None] = {}

    def publish(self, current: Leadership) -> None:
        self.current = current
        for changes in self._watchers:
            if changes.full():
                changes.get_nowait()
            changes.put_nowait(current)

    async def watch(self) -> AsyncIterator[Leadership]:
        """Yield the current leadership, then every change."""
        changes: asyncio.Queue[Leadership] = asyncio.Queue(CHANGES_MAX)
        changes.put_nowait(self.current)
        self._watchers[changes] = None
        try:
            while True:
                yield await changes.get()
        finally:
            del self._watchers[changes]


READ_BYTES_MAX: Final = 4 * 1024 * 1024
"""The most bytes of entries that one call decodes. The first entry is always returned."""
ON_LOOP_BYTES_MAX: Final = 32 * 1024
"""Larger entries are decoded in a thread, because a full entry takes longer than a heartbeat interval."""


async def read_log(log: RaftLog, first: int, limit: int) -> list[LoggedEntry]:
    """Decode up to ``limit`` entries from ``first`` on, within ``READ_BYTES_MAX``."""
    entries: list[LoggedEntry] = []
    size = 0
    for command, index, term in log.entries(first, limit):
        size += len(command)
        if entries and size > READ_BYTES_MAX:
            break
        entry = None
        if command[:1] in (ENTRY, CHANGE):
            if len(command) > ON_LOOP_BYTES_MAX:
                entry = await asyncio.to_thread(decode_entry, command[1:])
            else:
                entry = decode_entry(command[1:])
                await asyncio.sleep(0)
        entries.append(LoggedEntry(index, term, len(command), entry))
    return entries
