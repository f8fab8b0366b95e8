"""A simulated voter: the production components, composed as in ``node.voter``.

A ``Machine`` has a disk, clocks and power, and runs at most one ``Process`` at a time.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from functools import lru_cache
from pathlib import Path
from typing import Any, Protocol

from chaos.sim.clock import NodeClock
from chaos.sim.disk import DiskHandle, Inode, SimDisk
from chaos.sim.frontend import Frontend
from chaos.sim.loop import EventQueue, NodeLoop
from chaos.sim.monitors import DurabilityObserver, Monitors
from chaos.sim.net import Calls, Network, SimLinks
from chaos.sim.plan import DRIFT_MAX, Plan
from chaos.sim.threads import SimLock
from ringraft.consensus import node
from ringraft.consensus.base import Role
from ringraft.consensus.config import RaftConfig
from ringraft.consensus.modes.bully import Bully
from ringraft.consensus.modes.candidate import Times
from ringraft.consensus.modes.lease_voter import Answer, LogView
from ringraft.consensus.modes.messages import Ask
from ringraft.consensus.modes.policy import LeadershipPolicy
from ringraft.consensus.modes.switch import Modes
from ringraft.consensus.opening import VoterRemoved
from ringraft.consensus.raft import RaftConsensus
from ringraft.consensus.storage import wal
from ringraft.consensus.storage.disk import DiskFailed
from ringraft.consensus.storage.recovery import WalDamaged
from ringraft.consensus.storage.snapshot_store import SnapshotDamaged
from ringraft.consensus.voters import LocalNode
from ringraft.duties.duty import DutyContext
from ringraft.duties.leader import Duties
from ringraft.duties.upkeep_of_work import UPKEEP_S, UpkeepOfWork
from ringraft.membership.base import Member, MemberChange, MemberState
from ringraft.node.modes import modes
from ringraft.replica.events import EventRing
from ringraft.replica.replica import Rebuilding, Replica
from ringraft.state.encoding.codec import decode_entry
from ringraft.state.encoding.versions import why_not_live
from ringraft.state.machine import StateMachine
from ringraft.state.model import Applied, Entry, Limits

DIRECTORY = Path("/data")
EVENTS_KEPT = 1000
WAITERS_MAX = 1000
SWEEP_S = 1.0
DECODE_CACHE_SIZE = 4096
"""The size of the cache of decoded log entries."""


setattr(wal, "Lock", SimLock)  # noqa: B010 - makes the loop wait for the WAL's lock in virtual time
# Entries are immutable, so each is decoded once for all nodes and restarts.
setattr(node, "decode_entry", lru_cache(DECODE_CACHE_SIZE)(decode_entry))  # noqa: B010


class NodeContext(Protocol):
    """The part of the simulation that a machine uses and reports its events to."""

    plan: Plan
    queue: EventQueue
    limits: Limits
    monitors: Monitors
    watch: DurabilityObserver
    network: Network
    calls: Calls
    node_ids: list[str]
    machines: dict[str, Machine]
    killed_processes: list[Process]
    final_items: dict[str, dict[str, Any]]
    final_items_through: tuple[int, Process | None]

    def add_note(self, who: str, kind: str, text: str) -> None: ...

    def count(self, what: str) -> None: ...

    def role_changed(self, process: Process) -> None: ...

    def members_changed(self) -> None: ...

    def process_failed(self, process: Process, error: BaseException) -> None: ...

    def refused(self, machine: Machine, error: Exception, *, is_explained: bool) -> None: ...

    def removed(self, machine: Machine) -> None: ...

    def crashed_in_disk_operation(self, machine: Machine) -> None: ...


class StrictMachine(StateMachine):
    """A state machine that always raises on an internal error, also after a restore."""

    def __init__(self, *, strict: bool = True) -> None:
        super().__init__(strict=True)


class WatchedNode(node.RaftNode):
    """A Raft node that reports each entry to the monitors before it is applied."""

    watcher: Callable[[int, int, bytes], None]

    def apply(self, index: int, term: int, command: bytes) -> None:
        self.watcher(index, term, command)
        super().apply(index, term, command)


class WatchedConsensus(RaftConsensus):
    """A consensus that runs a ``WatchedNode``, and reports the index of each linearizable read to the monitors."""

    monitors: Monitors
    watcher: Callable[[int, int, bytes], None]

    def _open(self) -> node.RaftNode:
        opened = WatchedNode(self._context)
        opened.watcher = self.watcher
        return opened

    async def read_barrier(self, *, deadline_s: float) -> int:
        applied = self.monitors.highest_applied
        index = await super().read_barrier(deadline_s=deadline_s)
        self.monitors.read(self.node_id, index, applied)
        return index


class WatchedReplica(Replica):
    """Reports applied entries and snapshots to the monitors."""

    process: Process

    def apply(self, index: int, entry: Entry) -> Applied:
        applied = super().apply(index, entry)
        self.process.machine.world.monitors.applied(self.process.node_id, index, entry, applied, self.machine)
        return applied

    def snapshot(self) -> Iterator[bytes]:
        self.process.machine.world.count("snapshots")
        return super().snapshot()

    def rebuild(self) -> Rebuilding:
        return WatchedRebuilding(self.process)


class WatchedRebuilding(Rebuilding):
    """Reports the state restored from a snapshot to the monitors."""

    def __init__(self, process: Process) -> None:
        super().__init__(process.replica)
        self._process = process

    def replace(self) -> Iterator[None]:
        self._process.machine.world.count("restores")
        cleanup = super().replace()
        self._process.machine.world.monitors.restored(self._process.node_id, self._process.replica.machine)
        return cleanup


class FinalItemStore:
    """Implements ``FinalItems``: stores each final item for the checkers when the first node applies it."""

    def __init__(self, world: NodeContext, process: Process) -> None:
        self._world = world
        self._process = process

    def finished(self, index: int, work_id: str) -> None:
        if self._is_first(index):
            item = self._process.replica.machine.item(work_id)
            if item is not None:
                self._world.final_items[work_id.lower()] = dict(item)

    def reopened(self, index: int, work_id: str) -> None:
        if self._is_first(index):
            self._world.final_items.pop(work_id.lower(), None)

    def rescan(self, index: int) -> None:
        """Do nothing: another replica has applied the entries that this one skips."""

    async def wait_stored(self, index: int) -> None:
        """Return at once: items are stored as soon as they become final."""

    def _is_first(self, index: int) -> bool:
        through, writer = self._world.final_items_through
        if index < through or (index == through and writer is not self._process):
            return False
        self._world.final_items_through = (index, self._process)
        return True


class SimMembership:
    """A failure detector that reads the true state of the simulation. Like the real one, it is only advisory."""

    def __init__(self, world: NodeContext, loop: NodeLoop) -> None:
        self._world = world
        self._changed = asyncio.Event()
        self._loop = loop

    def members(self) -> Mapping[str, Member]:
        return {
            machine.node_id: Member(
                node_id=machine.node_id,
                state=MemberState.ALIVE if machine.process is not None else MemberState.DEAD,
                incarnation=machine.incarnation,
                addresses=(),
                roles=("voter",),
                last_seen_s=0.0,
            )
            for machine in self._world.machines.values()
        }

    async def watch(self) -> AsyncIterator[MemberChange]:
        while True:
            await self._changed.wait()
            self._changed.clear()
            member = next(iter(self.members().values()))
            yield MemberChange(member, None)

    @property
    def pace_s(self) -> float:
        return 0.0

    def is_past_startup_grace(self) -> bool:
        return False

    def changed(self) -> None:
        self._changed.set()


class Machine:
    """A simulated host: the state that outlives its processes."""

    def __init__(self, world: NodeContext, number: int, rng: random.Random) -> None:
        plan = world.plan
        self.world = world
        self.number = number
        self.node_id = f"n{number + 1}"
        self.rng = rng
        self.disk = SimDisk(self.node_id, random.Random(rng.getrandbits(64)), world.watch)
        self.disk.sync_ms = plan.sync_ms
        self.disk.kept = plan.kept
        self.splits = plan.splits
        """The share of executor jobs that pause at their fsyncs.

        It is the plan's value, unless a fault overrides it.
        """
        self.rate = plan.clock_rates[number] if plan.clock_rates else 1.0
        self.began_s = plan.clock_begins_s[number] if plan.clock_begins_s else 1000.0
        self.wall_ahead_ms = plan.wall_ahead_ms[number] if plan.wall_ahead_ms else 0
        self.incarnation = 0
        self.data_id = f"{rng.getrandbits(64):016x}"
        """The id of the data directory. A wipe changes it."""
        self.is_replaced = False
        """True after a wipe, while peers that have not reconnected may still count the node's earlier acknowledgements.
        """
        self.damaged_tail: Inode | None = None
        """The WAL segment whose last batch was corrupted, until the node has recovered every entry it had acknowledged.
        """
        self.has_had_vote = False
        """True once the node has had voting rights. A node that missed the bootstrap has none until it is admitted."""
        self.joins = False
        """True if the node joins an existing cluster instead of bootstrapping one."""
        self.process: Process | None = None
        self.down = 0
        """The number of faults that keep the machine down."""
        self.refusal: str | None = None
        """The error with which the node refused to start on its disk."""
        self.planned_crash: tuple[str, int, str] | None = None
        """The planned crash of the next process (see ``DiskHandle``). ``downtime_s`` is the downtime after it."""
        self.downtime_s = 0.0

    @property
    def is_degraded(self) -> bool:
        """True if the node may have lost data or cannot vote, now or after its next start."""
        has_lost_entries = self.is_replaced or self.damaged_tail is not None
        return has_lost_entries or not self.has_had_vote or self.refusal is not None or self.disk.is_damaged

    def start(self) -> None:
        """Start a process, unless one is running or a fault keeps the machine down."""
        if (
            self.process is not None
            or self.down
            or self.refusal is not None
            or not self.world.network.powered[self.node_id]
        ):
            return
        self.incarnation += 1
        self.process = Process(self)
        self.world.add_note(self.node_id, "start", f"incarnation {self.incarnation}")
        self.process.loop.create_task(self.process.run(), name="process")
        self.world.members_changed()

    def kill(self, *, refuses: bool = True) -> None:
        """Kill the process at once. Its writes stay in the page cache."""
        process, self.process = self.process, None
        if process is None:
            return
        self.world.add_note(self.node_id, "down", "killed" if refuses else "without power")
        process.loop.kill_process()
        self.world.network.kill_process(self.node_id, refuses=refuses)
        self.world.calls.kill_process(self.node_id)
        self.world.killed_processes.append(process)
        self.world.members_changed()

    def hold_down(self) -> None:
        """Keep the machine down until a matching ``release_hold``."""
        self.down += 1

    def release_hold(self) -> None:
        """Undo one ``hold_down``. The last one restores the power and starts a process."""
        self.down -= 1
        if self.down == 0:
            self.world.network.powered[self.node_id] = True
        self.start()

    def wipe(self) -> None:
        """Replace the disk with an empty one, which gives the node a new identity."""
        assert self.process is None, "the disk can only be replaced while no process is running"
        self.disk.wipe()
        self.data_id = f"{self.rng.getrandbits(64):016x}"
        self.incarnation = 0
        self.is_replaced = True
        self.damaged_tail = None
        self.refusal = None
        self.world.monitors.on_wipe(self.node_id)
        self.world.add_note(self.node_id, "wipe", "an empty disk")

    def cut_power(self) -> None:
        self.world.network.powered[self.node_id] = False
        self.kill(refuses=False)
        self.disk.cut_power()


class Process:
    """One incarnation of a voter."""

    def __init__(self, machine: Machine) -> None:
        world, plan = machine.world, machine.world.plan
        self.machine = machine
        self.node_id = machine.node_id
        self.clock = NodeClock(
            world.queue,
            rate=machine.rate,
            began_s=machine.began_s + world.queue.now_s * machine.rate,
            wall_ahead_ms=machine.wall_ahead_ms,
        )
        self.loop = loop = NodeLoop(world.queue, self.clock, self.node_id)
        self.clock.loop = loop
        rng = random.Random(machine.rng.getrandbits(64))
        loop.thread_delay = lambda: (machine.disk.delay_s(), machine.disk.rng.random() < 0.5)
        loop.splits = lambda: machine.disk.rng.random() < machine.splits
        self.disk = DiskHandle(machine.disk, loop, lambda: world.crashed_in_disk_operation(machine))
        self.disk.planned_crash, machine.planned_crash = machine.planned_crash, None
        self.links = SimLinks(world.network, loop, self.node_id)
        self.replica = WatchedReplica(
            machine=StrictMachine(),
            clock=self.clock,
            archive=FinalItemStore(world, self),
            events=EventRing(EVENTS_KEPT),
            waiters_max=WAITERS_MAX,
        )
        self.replica.process = self
        addresses = {node_id: f"{node_id}:1" for node_id in world.node_ids}
        priority = plan.priorities[machine.number] if plan.priorities else 0
        found = modes(priority=priority, times=times(plan))
        watched = {**found, "bully": lambda access: self._watched(found["bully"](access))}
        self.consensus = WatchedConsensus(
            own=LocalNode(self.node_id, f"{self.node_id}:1", machine.data_id, machine.incarnation),
            voters={} if machine.joins else addresses,
            contacts=addresses if machine.joins else {},
            on_removed=lambda: world.removed(machine),
            data_dir=DIRECTORY,
            replicated=self.replica,
            config=RaftConfig(
                heartbeat_ms=plan.heartbeat_ms,
                election_min_ms=plan.election_min_ms,
                election_max_ms=plan.election_max_ms,
                election_bound_ms=plan.election_bound_ms,
                snapshot_entries=plan.snapshot_entries,
                segment_bytes=plan.segment_bytes,
                entry_commands_max=plan.entry_commands_max,
            ),
            secret=None,
            cluster_id="sim",
            clock=self.clock,
            rng=rng,
            modes=Modes(watched, plan.mode),
            on_failure=self._failed,
            links=self.links,
            disk=self.disk,
        )
        self.consensus.watcher = self._before_apply
        self.consensus.monitors = world.monitors
        self.replica.attach(self.consensus)
        self.frontend = Frontend(self.node_id, loop, self.replica, world.calls, rng, world.monitors.on_leader_reported)
        self.membership: SimMembership | None = None
        self.is_ready = False

    def _before_apply(self, index: int, term: int, command: bytes) -> None:
        monitors, log = self.machine.world.monitors, self.consensus.node.log
        monitors.committed(self.node_id, index, term, command, own_term=log.term())
        if log.is_leader() and index == log.commit_index():
            monitors.on_leader_commit(self.node_id, index, term, log.term())
            if log.last_index() >= index + 3:
                self.machine.world.count("deep_pipeline")

    def _watched(self, policy: LeadershipPolicy) -> LeadershipPolicy:
        """Report lease decisions to the monitors when they are made, because their messages may be sent much later."""
        assert isinstance(policy, Bully)
        voter, node_id, monitors = policy._core.voter, self.node_id, self.machine.world.monitors
        decide = voter.asked

        def asked(now_ms: int, view: LogView, candidate: str, ask: Ask) -> Answer:
            answer = decide(now_ms, view, candidate, ask)
            if answer.reason is not None:
                monitors.on_lease_granted(node_id, candidate, answer.reason)
            return answer

        voter.asked = asked  # type: ignore[method-assign]
        return policy

    async def run(self) -> None:
        """Start the voter and serve until the process ends."""
        world = self.machine.world
        is_damaged = self.machine.disk.is_damaged
        try:
            await self.consensus.start()
        except (WalDamaged, SnapshotDamaged) as fault:
            world.refused(self.machine, fault, is_explained=is_damaged)
            return
        except DiskFailed as fault:
            self._failed(fault)
            return
        except VoterRemoved:
            world.removed(self.machine)
            return
        self.is_ready = True
        self.membership = SimMembership(world, self.loop)
        duties = Duties(
            node_id=self.node_id,
            replica=self.replica,
            consensus=self.consensus,
            membership=self.membership,
            limits=world.limits,
            clock=self.clock,
        )
        world.calls.handlers[self.node_id] = (self.loop, self.frontend.serve)
        async with asyncio.TaskGroup() as group:
            group.create_task(duties.run(), name="duties")
            group.create_task(self._follow_leadership(), name="leadership")
            group.create_task(self._sweep(), name="sweep")
            group.create_task(self._schedule(), name="scheduler")

    @property
    def is_healthy(self) -> bool:
        """True if the process is running and its disk is not slowed."""
        is_disk_slow = self.machine.disk.sync_ms[1] > self.machine.world.plan.sync_ms[1]
        return self.is_ready and self.loop.deferred is None and not is_disk_slow

    def may_hold(self, index: int, term: int) -> bool:
        """Return whether the entry may be durable on this node. True if the process cannot tell."""
        if not self.is_ready:
            return True
        log = self.consensus.node.log
        if index < log.first_index():
            return True
        return index <= log.durable_index() and log.entries(index, 1)[0][2] == term

    def has_vote_floor(self) -> bool:
        """Return whether the node is running with a vote floor, because it may have lost acknowledged entries."""
        return self.is_ready and self.consensus.node.log.vote_floor() is not None

    def counts_all_voters(self) -> bool:
        """Return whether this node votes, and counts the current data directory of every other node as a voter."""
        if not self.is_ready:
            return False
        voter_set, machines = self.consensus.node.voter_set, self.machine.world.machines
        known = {name: record.data_id for name, record in voter_set.table.voters.items() if record.is_voter}
        is_known = known == {name: machine.data_id for name, machine in machines.items()}
        return is_known and voter_set.may_campaign() and all(map(voter_set.counts, machines.keys() - {self.node_id}))

    async def stop(self) -> None:
        """Shut down cleanly, without transferring leadership."""
        self.replica.release_waiting_claims()
        await self.consensus.stop()

    async def _follow_leadership(self) -> None:
        world = self.machine.world
        async for leadership in self.consensus.watch():
            world.monitors.on_leader_reported(self.node_id, leadership.leader_id, leadership.epoch)
            world.role_changed(self)
            self.frontend.leadership_changed()
            if leadership.leader_id != self.node_id:
                self.replica.release_waiting_claims()

    async def _sweep(self) -> None:
        while True:
            await asyncio.sleep(SWEEP_S)
            self.replica.sweep_waiting_claims()

    async def _schedule(self) -> None:
        context = DutyContext(self.replica, self.consensus, self.clock, self._leads)
        upkeep = UpkeepOfWork(context, self.replica.scheduler)
        while True:
            await asyncio.sleep(UPKEEP_S)
            await upkeep.run()

    def _leads(self) -> bool:
        return self.consensus.brief_status().role is Role.LEADER and why_not_live(self.replica.voter_table) is None

    def _failed(self, error: BaseException) -> None:
        self.machine.world.process_failed(self, error)


def times(plan: Plan) -> Times:
    """Return the timing of the leader lease."""
    return Times(
        lease_ms=plan.leader_lease_ms,
        renew_ms=plan.leader_lease_ms // 5,
        election_ms=2 * plan.election_max_ms,
        election_bound_ms=plan.leader_lease_ms // 2,
        settle_ms=plan.settle_ms,
        drift_max=DRIFT_MAX,
    )


def limits(retention_ms: int) -> Limits:
    """Return limits with short durations, so that many timers fire in a run."""
    return Limits(
        retention_ms=retention_ms,
        lease_min_ms=100,
        lease_default_ms=2_000,
        key_grace_ms=5_000,
        backoff_base_ms=200,
        backoff_cap_ms=2_000,
        timers_per_entry=64,
    )
