"""One running voter: connects the log, the disk, the links and the state machine, and drives them in steps.

A step runs soon after an event (a message, a proposal, a link change, a finished sync) or at a deadline. Events that
arrive together share one step (``step_timer.py``).
"""

from __future__ import annotations

import asyncio
import logging
import math
import random
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from ringraft.base.clock import Clock
from ringraft.consensus.base import (
    BriefStatus,
    DelayKind,
    Leadership,
    NotLeader,
    Replicated,
    SnapshotInfo,
    Status,
    Unavailable,
)
from ringraft.consensus.config import RaftConfig
from ringraft.consensus.core.log import CHANGE, ENTRY
from ringraft.consensus.inbox import Inbox
from ringraft.consensus.leader_probe import LeaderProbe
from ringraft.consensus.meter import Meter
from ringraft.consensus.modes.policy import LogAccess
from ringraft.consensus.modes.switch import Modes, ModeSwitch
from ringraft.consensus.opening import LOG_DIRECTORY, open_log, open_voter_set
from ringraft.consensus.proposals import EntryBatcher, Proposals
from ringraft.consensus.read_index import Reads
from ringraft.consensus.snapshot.coordinator import Snapshots
from ringraft.consensus.snapshot.policy import SnapshotScheduler
from ringraft.consensus.status import StatusView
from ringraft.consensus.step_timer import StepTimer
from ringraft.consensus.storage.disk import Disk
from ringraft.consensus.storage.syncer import Syncer
from ringraft.consensus.tail_recovery import TailRecovery
from ringraft.consensus.transfer import LeadershipTransfer
from ringraft.consensus.transport.peers import Links
from ringraft.consensus.voter_changes import MembershipDriver
from ringraft.consensus.voters import LocalNode
from ringraft.state.commands import RemoveVoter
from ringraft.state.encoding.codec import decode_entry
from ringraft.state.encoding.versions import admit
from ringraft.state.model import Command, Epoch, Outcome, Rejected

logger = logging.getLogger(__name__)

STALL_MS = 150
"""A timer that fires more than this late means that the process was paused or starved of CPU."""
APPLY_EVERY_S = 0.02
"""While entries keep arriving and no request waits for them, a follower applies them together at this interval.

That takes less CPU time than a step for each. No timer is needed: after the last entry the leader sends the commit
index alone, and such a message always causes a step.
"""


def failed(error: Exception) -> asyncio.Future[Outcome]:
    """Return a future that has already failed with ``error``, for a proposal that is refused at once."""
    future: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()
    future.set_exception(error)
    return future


def _not_running() -> Unavailable:
    return Unavailable("shutting_down", "this node's Raft log is not running")


@dataclass(frozen=True, slots=True)
class NodeContext:
    """The constructor arguments of a ``RaftNode``. ``RaftConsensus.__init__`` describes them."""

    own: LocalNode
    voters: Mapping[str, str]
    contacts: Mapping[str, str]
    data_dir: Path
    replicated: Replicated
    config: RaftConfig
    modes: Modes
    clock: Clock
    log_clock: Clock
    rng: random.Random
    links: Links
    disk: Disk
    meter: Meter
    on_leadership: Callable[[Leadership], None]
    on_failure: Callable[[BaseException], None]
    on_removed: Callable[[], None]
    founding_prefix: str = ""


class RaftNode:
    """One running voter: connects its Raft log, data directory, peer links and state machine, and drives them."""

    def __init__(self, context: NodeContext) -> None:
        """Open the data directory and restore its latest snapshot. Raises as ``RaftConsensus.start`` does."""
        loop = asyncio.get_running_loop()
        own, config, clock, replicated = context.own, context.config, context.clock, context.replicated
        heartbeat_s, election_s = config.heartbeat_ms / 1000, config.election_max_ms / 1000
        self.node_id, self.links = own.node_id, context.links
        self._context, self._replicated, self._clock, self._meter = context, replicated, clock, context.meter
        self.is_running = self._is_closed = False
        self._closing_links: asyncio.Task[None] | None = None
        self._leadership = Leadership(None, Epoch(0, 0))
        self._stepped_s = 0.0
        self._timer = StepTimer(loop, clock, self._step)

        self.voter_set = voter_set = open_voter_set(
            own=own, configured=context.voters, contacts=context.contacts, data_dir=context.data_dir,
            disk=context.disk, clock=clock, formation_wait_s=config.formation_wait_ms / 1000,
        )  # fmt: skip
        opened = open_log(
            node_id=own.node_id, configuration=voter_set, data_dir=context.data_dir, replicated=replicated,
            config=config, clock=clock, rng=context.rng, host=self, disk=context.disk,
        )  # fmt: skip
        self.log = log = opened.log
        self._syncer = Syncer(loop=loop, store=opened.wal, on_synced=self._on_synced, on_failed=self._fail, clock=clock)
        # Snapshots have their own thread, so that writing a large one does not delay the log's syncs.
        self._snapshot_thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="raft-snapshot")
        self._snapshots = snapshots = Snapshots(
            store=opened.store, newest=opened.snapshot, log=log, replicated=replicated,
            entries_between=config.snapshot_entries, heartbeat_s=heartbeat_s, clock=clock, thread=self._snapshot_thread,
            send=self.send, on_installed=self._on_installed, on_failure=self._fail,
        )  # fmt: skip
        self._scheduler = SnapshotScheduler(
            log=log, snapshots=snapshots, clock=clock, on_created=self._meter.snapshot_created, on_failure=self._fail
        )
        self._tail_recovery = TailRecovery(log=log, voter_set=voter_set, ask_every_s=heartbeat_s, send=self.send)

        self._proposals = Proposals(loop)
        self.entries: EntryBatcher = EntryBatcher(
            log=log, proposals=self._proposals, replicated=replicated, clock=clock, log_clock=context.log_clock,
            commands_max=config.entry_commands_max, bytes_max=config.entry_bytes_max, meter=self._meter,
            refusal=lambda command: self._membership.refusal(command),
            epoch_number=lambda term: self.modes.policy.epoch_number(term),
        )  # fmt: skip
        self._reads = Reads(
            log=log, clock=clock, first_number=context.rng.getrandbits(40), retry_s=2 * heartbeat_s, send=self.send,
            may_read=lambda: self.modes.policy.may_read(),
        )  # fmt: skip

        self._membership: MembershipDriver = MembershipDriver(
            voter_set=voter_set, log=log, clock=clock, rng=context.rng, election_s=election_s, send=self.send,
            propose=lambda command, deadline_s: self.propose(command, deadline_s=deadline_s),
            has_begun=self.entries.has_begun, stop_sending=snapshots.stop_sending, on_removed=context.on_removed,
            founding_prefix=context.founding_prefix,
        )  # fmt: skip
        self._transfers = LeadershipTransfer(log=log, voter_set=voter_set, is_drained=replicated.is_drained)
        self._leader_probe = LeaderProbe(own.node_id, voter_set.voters, context.rng)
        self.access = self._log_access()
        self.modes: ModeSwitch = ModeSwitch(self.access, context.modes, context.on_leadership)
        self._view = StatusView(voter_set=voter_set, log=log, snapshots=snapshots, replicated=replicated, clock=clock)
        self.inbox = Inbox(
            log=log, voter_set=voter_set, membership=self._membership, transfers=self._transfers,
            snapshots=snapshots, reads=self._reads,
            leader_probe=self._leader_probe, tail_recovery=self._tail_recovery, view=self._view,
            to_policy=self.modes.on_message, soon=self._timer.soon, sync=self._syncer.soon, on_failure=self._fail,
        )  # fmt: skip
        self._adopt_voter_table(log.applied_index())

    def _log_access(self) -> LogAccess:
        context = self._context
        return LogAccess(
            node_id=self.node_id,
            incarnation=context.own.incarnation,
            configuration=self.voter_set,
            log=self.log,
            replicated=self._replicated,
            clock=self._clock,
            disk=context.disk,
            directory=context.data_dir / LOG_DIRECTORY,
            has_begun=self.entries.has_begun,
            propose=lambda command, deadline_s: self.propose(command, deadline_s=deadline_s),
            refuse_waiting=self._proposals.refuse_waiting,
            send=self.send,
            fail=self._fail,
            soon=self.soon,
            transfer=lambda to, deadline_s: self.transfer(to, deadline_s=deadline_s),
        )

    # Starting and stopping

    async def start(self) -> None:
        """Apply the entries known to be committed, then connect to the peers."""
        while self.log.is_behind():
            self.log.apply_some()
            await asyncio.sleep(0)
        if not self.log.is_alone():
            self.log.reset_election_timer()
        self.is_running = True
        self.links.follow(self.voter_set.addresses())
        self._note_leadership()
        await self.links.start(self.inbox)
        self.modes.follow_mode()
        self._timer.soon()

    async def stop(self) -> None:
        if self._is_closed:
            return
        self._is_closed = True
        self.modes.policy.end()
        self._halt()
        if self._closing_links is not None:
            await self._closing_links
        await self.links.stop()
        await self._scheduler.stop()
        self._snapshot_thread.shutdown()
        await self._syncer.stop()
        self.log.close()

    def _halt(self) -> None:
        self.is_running = False
        self.inbox.close()
        self._timer.stop()
        self._scheduler.halt()
        self._snapshots.halt()
        self._syncer.halt()
        self._proposals.give_up()
        stopping = Unavailable("shutting_down", "this node is stopping")
        self._transfers.give_up(stopping)
        self._reads.give_up(stopping)

    def _fail(self, error: BaseException) -> None:
        """Stop after a fatal error. The other voters continue without this node."""
        if not self.is_running:
            return
        logger.critical(
            "stopping after a fatal error action=consensus_failed node=%s: %s", self.node_id, error, exc_info=error
        )
        self._halt()
        self._closing_links = asyncio.get_running_loop().create_task(self.links.stop())
        self._context.on_failure(error)

    # Requests

    def status(self) -> Status:
        """The Raft status, before the leadership policy adjusts it."""
        return self._view.status()

    def brief_status(self) -> BriefStatus:
        """The brief Raft status, before the leadership policy adjusts it."""
        return self._view.brief_status()

    def propose(self, command: Command, *, deadline_s: float) -> asyncio.Future[Outcome]:
        """Propose a command. The future gets its outcome or a ``ProposalError`` within ``deadline_s`` seconds."""
        if (refusal := self.modes.policy.refusal()) is not None:
            return failed(refusal)
        if not self.is_running:
            return failed(_not_running())
        if not self.log.is_leader():
            return failed(NotLeader(self.log.leader_id()))
        supported = admit(command, self.voter_set.table)
        if isinstance(supported, Rejected):
            rejected: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()
            rejected.set_result(supported)
            return rejected
        future = self._proposals.add(supported, self._clock.monotonic_s() + deadline_s)
        self._timer.soon(for_proposals=True)
        return future

    async def read_barrier(self, *, deadline_s: float) -> int:
        """Wait until this node can serve a linearizable read, and return the read index.

        All modes use Raft's read index. Raises NotLeader, Unavailable.
        """
        refusal = self.modes.policy.refusal()
        if refusal is not None and not isinstance(refusal, NotLeader):
            raise refusal
        if not self.is_running:
            raise _not_running()
        self._timer.soon()
        return await self._reads.barrier(deadline_s=deadline_s)

    async def transfer(self, to: str | None, *, deadline_s: float) -> str:
        """Transfer Raft leadership and return the new leader. On failure this node remains the leader.

        If ``to`` is None, the most up-to-date voter is chosen. Writes pause meanwhile, so the wait is limited to one
        election timeout. Raises NotLeader, or Unavailable with the code ``conflict`` or ``no_quorum``.
        """
        if not self.is_running:
            raise _not_running()
        if to == self.node_id and self.log.is_leader():
            return to
        future = self._transfers.begin(to, now_s=self._clock.monotonic_s(), deadline_s=deadline_s)
        self._timer.soon()
        return await future

    def send_commit(self) -> None:
        """On the leader, send the commit index to the followers now instead of with the next entry."""
        if self.is_running and self.log.is_leader():
            self.log.replicate()

    def campaign(self, reason: str) -> None:
        """Start an election now, unless the leader is alive."""
        if not self.is_running or self.log.is_leader():
            return
        heard_s = self.log.last_heard_leader_s
        if self.log.leader_id() is not None and heard_s is not None:
            if self._clock.monotonic_s() - heard_s < self.log.timing.election_min_s:
                return
        logger.info("starting an election action=campaign node=%s reason=%s", self.node_id, reason)
        self.log.campaign_within(0)
        self._timer.soon()

    async def snapshot(self) -> SnapshotInfo:
        """Create a snapshot now, unless the latest snapshot covers all applied entries. Raises Unavailable."""
        if not self.is_running:
            raise _not_running()
        return await self._scheduler.ask()

    # Callbacks of the log (``LogHost``)

    def send(self, peer_id: str, frame: bytes) -> None:
        if self.is_running:
            self.links.send(peer_id, frame)

    def send_snapshot(self, peer_id: str) -> bool:
        return self._snapshots.send_to(peer_id)

    def is_own_removal(self, command: bytes) -> bool:
        ops = (one.op for one in decode_entry(command[1:]).commands)
        return any(isinstance(op, RemoveVoter) and op.node_id.lower() == self.node_id.lower() for op in ops)

    def apply(self, index: int, term: int, command: bytes) -> None:
        outcomes: tuple[Outcome, ...] = ()
        if command[:1] in (ENTRY, CHANGE):
            entry = self._proposals.entry_at(index, term) or decode_entry(command[1:])
            began_s = self._meter.now_s()
            outcomes = self._replicated.apply(index, entry).outcomes
            self._meter.applied(began_s)
            assert len(outcomes) == len(entry.commands), f"entry {index}: expected one outcome per command"
        self._proposals.applied(index, term, outcomes, self.log.leader_id())
        if self._replicated.voter_table is not self.voter_set.table:
            self._adopt_voter_table(index)
        self.voter_set.note_applied(index)

    def _adopt_voter_table(self, index: int) -> None:
        """Update the quorum, the links and this directory's status to the voter table as of entry ``index``."""
        self.voter_set.adopt_table(self._replicated.voter_table, index)
        self.log.adopt_configuration()
        self._snapshots.send_only_to(self.voter_set.addresses())
        if self.is_running:
            self.links.follow(self.voter_set.addresses())

    # Steps

    def soon(self) -> None:
        """Schedule a step: one pass over the node's timers and pending work."""
        if self.is_running:
            self._timer.soon()

    def _on_installed(self, index: int) -> None:
        """Update the proposals and the voter table after the snapshot at ``index`` has replaced the state."""
        self._proposals.skipped_to(index)
        self._adopt_voter_table(index)
        self._timer.soon()

    def _on_synced(self, took_s: float) -> None:
        if self.is_running:
            self._meter.synced(took_s)
            self.log.synced()
            if self.log.may_commit() or (self.log.is_behind() and self._is_apply_due()):
                self._timer.soon()

    def _is_apply_due(self) -> bool:
        if self.log.is_leader() or self.log.has_pending_change():
            return True
        is_awaited = self._replicated.is_awaited or self._reads.is_applying
        return is_awaited or self._clock.monotonic_s() >= self._stepped_s + APPLY_EVERY_S

    def _step(self, late_s: float, is_for_proposals: bool) -> None:
        if not self.is_running:
            return
        self.log.timing.observe(late_s, DelayKind.STALL, self.node_id)
        if late_s * 1000 > STALL_MS:
            # The leader's heartbeats may be waiting in a socket. Read them before starting an election.
            logger.warning(
                "the event loop stalled action=stalled node=%s late_ms=%d", self.node_id, round(late_s * 1000)
            )
            self.log.reset_election_timer()
        try:
            if is_for_proposals and self.log.is_leader() and self.log.has_quorum():
                self._append_proposals()
            else:
                self._advance()
        except Exception as error:  # noqa: BLE001  # top-level handler: the node logs the error and stops
            self._fail(error)

    def _append_proposals(self) -> None:
        """The part of ``_advance`` that new proposals need."""
        append_due_s = math.inf if self._transfers.is_in_progress else self.entries.append_batches()
        self._syncer.after_pending()
        self._timer.wake_by(min(append_due_s, self._proposals.next_deadline_s() or math.inf))

    def _advance(self) -> None:
        log = self.log
        began_s = self._stepped_s = self._clock.monotonic_s()
        self._tail_recovery.drive(began_s)
        log.tick()
        self._meter.committed(log.commit_index())
        self._note_leadership()
        policy_due_s = self.modes.drive()
        now_s = self._clock.monotonic_s()
        self._membership.drive(now_s)
        self._proposals.expire(now_s)
        self._transfers.drive(now_s)
        append_due_s = math.inf
        if is_leader := log.is_leader():
            self.entries.committed(log.commit_index(), began_s)
            self._snapshots.restart_stalled()
            if not self._transfers.is_in_progress:
                append_due_s = self.entries.append_batches()
        self._reads.drive()
        self._scheduler.begin_if_due()
        if is_leader:
            # Let the links send first: the followers' syncs take longest, and the sync thread competes for the GIL.
            self._syncer.after_pending()
        else:
            self._syncer.soon()
        if log.is_behind():
            self._timer.later()
        deadlines = (
            log.next_deadline_s(),
            policy_due_s,
            append_due_s,
            self._proposals.next_deadline_s(),
            self._transfers.until_s(),
            self._membership.next_deadline_s(),
            self._reads.next_deadline_s(),
            self._tail_recovery.next_deadline_s(),
        )
        self._timer.wake_at(min([due_s for due_s in deadlines if due_s is not None]))

    def _note_leadership(self) -> None:
        """React to a change of the Raft leader or term."""
        leader_id, epoch = self.log.leader_id(), (self._replicated.generation, self.log.term())
        if leader_id == self._leadership.leader_id and epoch == self._leadership.epoch:
            return
        self._leadership = Leadership(leader_id, Epoch(*epoch))
        self._leader_probe.set_leader(leader_id)
        logger.info(
            "leadership changed action=leadership node=%s leader=%s term=%d role=%s",
            self.node_id, leader_id, self.log.term(), self.log.role(),
        )  # fmt: skip
        if not self.log.is_leader():
            self._snapshots.stop_sending()
            self._meter.forget_uncommitted()
            self._proposals.refuse_waiting(NotLeader(leader_id))
        self._reads.leader_changed()
