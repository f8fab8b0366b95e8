"""Builds the parts that only a voter has: the Raft log, the replica, the archive and the leader's duties."""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path

from ringraft.access.join_token import JoinTarget
from ringraft.archive.backlog import Backlog
from ringraft.archive.row import render_body, to_row
from ringraft.archive.store import ARCHIVE_FILE, Archive, ArchiveDamaged, ArchiveUnavailable
from ringraft.base.clock import Clock
from ringraft.base.loops import Loops
from ringraft.config import failpoint
from ringraft.consensus.base import ProposalError, Role
from ringraft.consensus.config import RaftConfig
from ringraft.consensus.modes.switch import Modes
from ringraft.consensus.opening import VoterRemoved
from ringraft.consensus.raft import RaftConsensus
from ringraft.consensus.storage.disk import LOCAL_DISK, Disk, DiskFailed
from ringraft.consensus.storage.failpoints import Failpoint, FailpointDisk
from ringraft.consensus.storage.recovery import WalDamaged
from ringraft.consensus.storage.snapshot_store import SnapshotDamaged
from ringraft.consensus.voters import LocalNode, ProgramTooOld
from ringraft.duties import strength
from ringraft.duties.autoscaler import DEADLINE_S as SCALING_S
from ringraft.duties.autoscaler import Autoscaler
from ringraft.duties.controller import Controller
from ringraft.duties.disk_space import DiskSpace
from ringraft.duties.drain import DrainTransfer
from ringraft.duties.duty import DutyContext
from ringraft.duties.file_replication import DEADLINE_S, FileReplicator
from ringraft.duties.generations import RECALL_DEADLINE_S, RECALL_EVERY_S, GenerationRecaller
from ringraft.duties.leader import Duties
from ringraft.duties.outliers import EVERY_S as OUTLIERS_S
from ringraft.duties.outliers import Outliers
from ringraft.duties.pools import EVERY_S as POOLS_S
from ringraft.duties.pools import Pools
from ringraft.duties.populator import Populator
from ringraft.duties.scheduler import POLL_S, Scheduler
from ringraft.duties.upkeep_of_work import UPKEEP_S, UpkeepOfWork
from ringraft.identity.datadir import StartRefused
from ringraft.membership.base import Member
from ringraft.membership.heartbeat import VoterMembership
from ringraft.node import archive_tables
from ringraft.node.joining import mode_conflict_message
from ringraft.node.modes import election_bound_ms, modes, times_of
from ringraft.pools.providers.catalog import open_provider
from ringraft.reach.address_book import AddressBook
from ringraft.replica.elections import Elections
from ringraft.replica.events import EventRing
from ringraft.replica.offline_adds import LocalAdds
from ringraft.replica.replica import Replica
from ringraft.settings.tree import ScalingSettings, Settings
from ringraft.state.commands import Op, SetMembership, founding_id
from ringraft.state.encoding.versions import why_not_live
from ringraft.state.fields import CodecError
from ringraft.state.machine import StateMachine
from ringraft.state.model import Applied
from ringraft.state.records import VoterTable
from ringraft.state.training.deletions import loops_of_reused_names
from ringraft.state.training.games import anchor_of
from ringraft.state.training.outliers import set_aside
from ringraft.state.training.result_exclusions import excluded_results
from ringraft.tls.channel import Channel
from ringraft.training.history.results import Results

log = logging.getLogger(__name__)

LOCAL_ADDS_DIRECTORY = "spool/local"

SWEEP_S = 1.0
"""The interval at which long-polling claims are retried, for items that became claimable without an event."""

TRANSFER_S = 2.0
"""Time that a stopping leader waits for the leadership transfer."""

CATCH_UP_S = 5.0
"""Timeout of one read barrier while catching up."""
CATCH_UP_AGAIN_S = 0.2
"""The pause before the next read barrier while catching up, if this node knows no leader."""

DRAIN_S = 2.0
"""Time that a stopping voter spends on the archive backlog. The rest is archived after the next start."""


def _disk(armed: str | None) -> Disk:
    """Return the local disk, wrapped with a failpoint if a test has armed one. Raises StartRefused."""
    if armed is None:
        return LOCAL_DISK
    try:
        return FailpointDisk(LOCAL_DISK, Failpoint.parse(armed))
    except ValueError as fault:
        raise StartRefused(f"RINGRAFT_FAILPOINT: {fault}") from fault


class Voter:
    """The part of a node that replicates the log."""

    def __init__(
        self,
        *,
        settings: Settings,
        own: LocalNode,
        initial_voters: Mapping[str, str],
        contacts: Mapping[str, str],
        cluster_id: str,
        data_dir: Path,
        clock: Clock,
        serving_clock: Clock,
        loops: Loops,
        on_failure: Callable[[BaseException], None],
        on_removed: Callable[[], None],
        on_refused: Callable[[str], None],
        channel: Channel,
        book: AddressBook,
        join_target: Callable[[], JoinTarget],
    ) -> None:
        """``initial_voters`` are the configured voters that bootstrap the cluster.

        A node that joins an existing cluster has none, and connects to the voters in ``contacts``.
        """
        self._initial_voters, self._contacts = dict(initial_voters), dict(contacts)
        self._table: VoterTable | None = None
        self._membership: VoterMembership | None = None
        self._node_id = settings.node.node_id
        self._channel, self._book = channel, book
        self._loops = loops
        self._clock, self._serving_clock = clock, serving_clock
        self._mode = str(settings.consensus.mode)
        self._configured_membership = str(settings.membership.mode)
        self._noted_mode = ""
        self._mode_changed = asyncio.Event()
        self._voters_changed = asyncio.Event()
        self._mode_origin = settings.origin("consensus.mode")
        self._may_be_refused = own.incarnation == 1 and self._mode_origin != "default"
        """True on a first start with an explicit consensus mode, which must then match the cluster's."""
        self._on_refused = on_refused
        self._limits = settings.limits()
        self._campaign = settings.campaign
        self.archive = Archive(data_dir / ARCHIVE_FILE, render_body=render_body, derived=archive_tables.TABLES)
        self.results = self._make_results()
        self.backlog = Backlog(
            self.archive,
            state=lambda: self.replica.machine,
            find=lambda work_id: self.replica.machine.tables.item(work_id),
            to_row=lambda item: to_row(item, self.replica.machine.pack(item)),
        )
        self.replica = Replica(
            machine=StateMachine(),
            clock=clock,
            archive=self.backlog,
            events=EventRing(settings.events.ring_size),
            waiters_max=settings.http.waiters_max,
        )
        self.local_adds = LocalAdds(data_dir / LOCAL_ADDS_DIRECTORY, clock)
        self.consensus = self._make_log(
            settings, own, initial_voters, contacts, cluster_id, data_dir, on_failure, on_removed
        )
        self.replica.attach(self.consensus)
        self.elections = Elections(clock)
        context = self.duty_context = DutyContext(self.replica, self.consensus, clock, self._leads)
        self.replicator = FileReplicator(context, archive=self.archive, members=self._members, settings=settings.data)
        self._space = DiskSpace(context, self.replicator, settings.data)
        run_s = settings.campaign.item_s
        self.scaler = Autoscaler(context, settings=settings.scaling, default_run_s=run_s, members=self._members)
        self.pools = self._make_pools(settings.scaling, own.address, join_target)
        self._drain_transfer = DrainTransfer(settings.node.node_id, self.replica.is_drained, self.consensus)
        self._listen()

    def _make_results(self) -> Results:
        return Results(
            self.archive,
            self._anchor_of,
            lambda: set_aside(self.replica.machine.tables),
            lambda variant: excluded_results(self.replica.machine.tables, variant),
            lambda variant: loops_of_reused_names(self.replica.machine.tables, variant),
        )

    def _listen(self) -> None:
        """Tell the parts that follow the log of each applied entry."""
        self.replica.listen(self.elections.applied)
        self.replica.listen(self._follow_voters)
        self.replica.listen(self._note_mode)
        self.replica.listen(self.scaler.applied)
        self.replica.listen(self.pools.applied)
        self.replica.listen(self._drain_transfer.applied)

    def _make_pools(self, settings: ScalingSettings, address: str, join_target: Callable[[], JoinTarget]) -> Pools:
        return Pools(
            self.duty_context,
            node_id=self._node_id,
            address=address,
            runs=self.scaler.runs,
            members=self._members,
            provider_of=partial(open_provider, credentials=settings.credentials, endpoints=settings.endpoints),
            join_target=join_target,
            mock_providers=settings.endpoints.keys(),
        )

    def _members(self) -> Mapping[str, Member]:
        return self._membership.members() if self._membership is not None else {}

    def _make_log(
        self,
        settings: Settings,
        own: LocalNode,
        initial_voters: Mapping[str, str],
        contacts: Mapping[str, str],
        cluster_id: str,
        data_dir: Path,
        on_failure: Callable[[BaseException], None],
        on_removed: Callable[[], None],
    ) -> RaftConsensus:
        raft = settings.raft
        return RaftConsensus(
            own=own,
            voters=initial_voters,
            contacts=contacts,
            data_dir=data_dir,
            replicated=self.replica,
            config=RaftConfig(
                heartbeat_ms=raft.heartbeat_ms,
                election_min_ms=raft.election_min_ms,
                election_max_ms=raft.election_max_ms,
                election_bound_ms=election_bound_ms(settings),
                snapshot_entries=raft.snapshot_entries,
                entry_bytes_max=raft.entry_bytes_max,
                entry_commands_max=raft.entry_commands_max,
                segment_bytes=raft.segment_bytes,
                formation_wait_ms=raft.formation_wait_ms,
            ),
            secret=settings.auth.secret,
            cluster_id=cluster_id,
            clock=self._clock,
            log_clock=self._serving_clock,
            # Used only for election jitter, so it need not be repeatable or secret.
            rng=random.Random(),
            modes=Modes(
                modes(priority=settings.node.priority, times=times_of(settings)),
                configured=str(settings.consensus.mode),
                on_mode=self._compare_mode,
            ),
            on_failure=on_failure,
            on_removed=on_removed,
            channel=self._channel,
            addresses=self._book,
            disk=_disk(failpoint()),
        )

    @property
    def membership_mode(self) -> str:
        """The membership mode in the log. Empty until the log has one."""
        return self.replica.machine.tables.membership

    async def membership_mode_changed(self, known: str) -> str:
        """Wait until the log has a mode other than ``known``, and return it."""
        while self.membership_mode in ("", known):
            self._mode_changed.clear()
            await self._mode_changed.wait()
        return self.membership_mode

    async def founded(self) -> str:
        """Wait until the log has the cluster's founding id, and return it."""
        while not self.replica.voter_table.formation_id:
            self._voters_changed.clear()
            await self._voters_changed.wait()
        return founding_id(self.replica.voter_table.formation_id)

    async def catch_up(self) -> None:
        """Wait until every entry committed before this call is applied on this node."""
        while True:
            try:
                await self.consensus.read_barrier(deadline_s=CATCH_UP_S)
            except ProposalError:
                await asyncio.sleep(CATCH_UP_AGAIN_S)
            else:
                return

    def _note_mode(self, _applied: Applied) -> None:
        if self.membership_mode != self._noted_mode:
            self._noted_mode = self.membership_mode
            self._mode_changed.set()

    def _next_initial_command(self) -> Op | None:
        return SetMembership(self._configured_membership, "") if not self.membership_mode else None

    def _compare_mode(self, mode: str) -> None:
        """Warn if the Raft log's consensus mode is not the configured one. A new node may refuse to run instead."""
        may_be_refused, self._may_be_refused = self._may_be_refused, False
        if mode != self._mode and may_be_refused:
            self._on_refused(mode_conflict_message(self._mode, self._mode_origin, mode))
        elif mode != self._mode:
            log.warning(
                "consensus.mode is %s here, but the cluster's mode %s applies action=mode_differs", self._mode, mode
            )

    def addresses(self) -> Mapping[str, str]:
        """Return the voters' addresses by id: from the log, or from the settings until the log has voters."""
        table = self.replica.voter_table.voters
        return {record.node_id: record.address for record in table.values()} or self._initial_voters or self._contacts

    def _follow_voters(self, _applied: Applied | None = None) -> None:
        """Point the heartbeats at the current voters. Warn once if these differ from the configured voters."""
        table = self.replica.voter_table
        if table is self._table or not table.voters or self._membership is None:
            return
        if self._table is None:
            self._compare_with_configuration(set(table.voters))
        self._table = table
        self._voters_changed.set()
        self._membership.follow(self.addresses())

    def _compare_with_configuration(self, voters: set[str]) -> None:
        configured = set(self._initial_voters)
        if configured and voters != configured:
            log.warning(
                "the configured voters differ from those in the log; using the log's action=voters_differ "
                "only_in_log=%s only_configured=%s",
                ",".join(sorted(voters - configured)) or "-", ",".join(sorted(configured - voters)) or "-",
            )  # fmt: skip

    async def open(self) -> None:
        """Load the work accepted without a quorum, open the archive and replay the Raft log. Raises StartRefused."""
        try:
            await self.local_adds.open()
        except OSError as fault:
            raise StartRefused(f"{LOCAL_ADDS_DIRECTORY}: {fault.strerror}") from fault
        try:
            await self.archive.open()
        except (ArchiveDamaged, ArchiveUnavailable) as fault:
            raise StartRefused(str(fault)) from fault
        try:
            await self._replay()
        except BaseException:
            await self.consensus.stop()
            await self.archive.close()
            raise

    def begin(self, membership: VoterMembership) -> None:
        """Start the background loops."""
        self._membership = membership
        self._follow_voters()
        duties = Duties(
            node_id=self._node_id,
            replica=self.replica,
            consensus=self.consensus,
            membership=membership,
            limits=self._limits,
            clock=self._clock,
            next_initial_command=self._next_initial_command,
        )
        self._loops.continuous("duties", duties.run, vital=True)
        self._loops.continuous("leadership", self._follow_leadership, vital=True)
        self._loops.continuous("archive", self.backlog.run)
        self._loops.continuous("drain", self._drain_transfer.run)
        self._loops.every("parked_claims", SWEEP_S, self._sweep)
        populator = Populator(self.duty_context, results=self.results, settings=self._campaign)
        self._loops.every("queue_populator", self._campaign.populate_s, populator.run)
        recaller = GenerationRecaller(
            self.duty_context, archive=self.archive, backlog=self.backlog, results=self.results
        )
        self._loops.every("generations", RECALL_EVERY_S, recaller.run, deadline_s=RECALL_DEADLINE_S)
        controller = Controller(self.duty_context)
        self.replica.listen(controller.applied)
        self._loops.continuous("controller", controller.run)
        watch = strength.StrengthWatch(self.duty_context, self.archive, self.results)
        self._loops.every("strength", strength.EVERY_S, watch.run, deadline_s=strength.DEADLINE_S)
        upkeep = UpkeepOfWork(self.duty_context, self.replica.scheduler, membership.members)
        self._loops.every("upkeep_of_work", UPKEEP_S, upkeep.run)
        self._loops.every("outliers", OUTLIERS_S, Outliers(self.duty_context, self.results).run)
        self._loops.every("data_keeper", self.replicator.every_s, self.replicator.run, deadline_s=DEADLINE_S)
        self._loops.every("disk_space", self.replicator.every_s, self._space.run)
        self._loops.every("auto_scaling", self.scaler.every_s, self.scaler.run, deadline_s=SCALING_S)
        self._loops.every("pools", POOLS_S, self.pools.run)
        self._loops.every("schedules", POLL_S, Scheduler(self.duty_context).run)

    def _anchor_of(self, config: str) -> str | None:
        return anchor_of(self.replica.machine.tables, config)

    def _leads(self) -> bool:
        """Return whether the duties act here: this node leads, and the cluster takes work."""
        is_leader = self.consensus.brief_status().acting_leader_id == self._node_id
        return is_leader and why_not_live(self.replica.voter_table) is None

    async def transfer_leadership(self) -> None:
        """If this node is the leader, transfer leadership to another voter within ``TRANSFER_S``."""
        status = self.consensus.status()
        others = [voter for voter in status.voters if voter.node_id != self._node_id]
        if status.role is not Role.LEADER or not any(voter.connected for voter in others):
            return
        try:
            leader_id = await self.consensus.transfer(None, deadline_s=TRANSFER_S)
        except ProposalError as fault:
            log.warning("leadership transfer failed action=hand_over_failed fault=%s", fault)
        else:
            log.info("transferred leadership action=hand_over to=%s", leader_id)
            # Release long polls while this node still serves, so that they continue at the new leader.
            self.replica.release_waiting_claims()

    async def close(self) -> None:
        """Stop the Raft log, archive finished items for at most ``DRAIN_S``, and close all files."""
        self.replica.release_waiting_claims()
        await self.pools.close()
        await self.consensus.stop()
        if not await self.backlog.drain(DRAIN_S):
            log.info(
                "some finished items will be archived only after the next start action=archive_left count=%d",
                len(self.backlog),
            )
        self.results.close()
        await self.archive.close()

    async def _replay(self) -> None:
        try:
            await self.consensus.start()
        except (WalDamaged, SnapshotDamaged, DiskFailed, VoterRemoved, ProgramTooOld, CodecError) as fault:
            raise StartRefused(str(fault)) from fault

    async def _follow_leadership(self) -> None:
        async for leadership in self.consensus.watch():
            log.info("leader is %s action=leader epoch=%s", leadership.leader_id, tuple(leadership.epoch))
            self.elections.leader_is(leadership.leader_id)
            if leadership.leader_id != self._node_id:
                # Only the leader holds long-polling claims.
                self.replica.release_waiting_claims()

    async def _sweep(self) -> None:
        self.replica.sweep_waiting_claims()
