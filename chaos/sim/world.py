"""Runs one plan on a simulated cluster with its clients: inject faults, heal, wait for quiescence, check."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Awaitable
from dataclasses import dataclass, field
from functools import partial
from typing import Any
from zlib import crc32

from chaos.checkers.history import FinalState, History, Op, Violation
from chaos.sim import history_check, training_run
from chaos.sim.admin_commands import send_admin_command
from chaos.sim.clients import Client, LockHolder, Submitter, Worker
from chaos.sim.disk import SimDisk
from chaos.sim.election_monitor import ElectionMonitor
from chaos.sim.faults import Faults
from chaos.sim.history_operator import has_history_operator, history_command
from chaos.sim.loop import SIMULATOR_LOOP, Event, EventQueue, NodeLoop
from chaos.sim.monitors import DurabilityObserver, InvariantViolated, Lease, Monitors
from chaos.sim.net import Calls, LinkConditions, Network
from chaos.sim.node import Machine, Process, limits
from chaos.sim.plan import OPS_PER_S, Plan
from chaos.sim.replication_monitor import ReplicationMonitor
from chaos.sim.stale_leaders import read_from_deposed_leaders
from chaos.sim.unreliable_workers import has_unreliable_workers, operator_commands
from chaos.sim.voter_replacement import Replacements
from chaos.sim.voter_tracker import VoterTracker
from ringraft.consensus.base import Role
from ringraft.consensus.modes.bully import Bully
from ringraft.consensus.storage.disk import DiskFailed
from ringraft.state.commands import Claim, LiftQuarantine
from ringraft.state.machine import StateMachine
from ringraft.state.model import Command

HISTORY_COMMANDS = 4
"""The commands of ``history_operator`` at each step."""
QUIESCE_S = 60.0
"""The time after healing within which the queue must drain and all nodes must agree."""
SETTLE_S = 5.0
"""The extra time for which the drained cluster runs, so that further elections are counted."""
ELECTIONS_AFTER_HEALING_MAX = 3
STEP_S = 0.5
RESTART_S = (0.3, 2.0)
"""The range of time that a supervisor waits before it restarts a process that has exited."""
DISK_REPLACED_SHARE = 0.5
"""The probability that a node which refuses to start on its disk gets an empty one before healing."""
DISK_REPLACED_AFTER_S = (0.5, 5.0)
NOTES_MAX = 200_000


@dataclass(frozen=True, slots=True)
class Note:
    """One line of a timeline."""

    at_s: float
    who: str
    kind: str
    text: str


@dataclass(slots=True)
class Result:
    """The result of one run."""

    plan: Plan
    violation: Violation | None
    violated_s: float | None
    simulated_s: float
    trace: int
    """A checksum of the execution; identical runs have the same value."""
    counts: Counter[str]
    """Counts of faults by kind, and of other events."""
    endings: Counter[str]
    elections: int
    events: int
    messages: int
    history: History
    finals: list[FinalState] = field(default_factory=list)
    notes: list[Note] = field(default_factory=list)


def _submit(op: object, process: Process) -> Awaitable[object]:
    """Submit an operator's command. A failed attempt is repeated at the next step."""
    if isinstance(op, Claim) and op.copies:
        # The scheduler would drop most of the copies that a training run asks for at random.
        return process.consensus.propose(Command(op), deadline_s=STEP_S)
    return process.replica.submit(Command(op), deadline_s=STEP_S)


def link_conditions(plan: Plan) -> LinkConditions:
    """Return the plan's network conditions without faults."""
    return LinkConditions(
        delay_s=(plan.delay_ms[0] / 1000, plan.delay_ms[1] / 1000),
        loss=plan.loss,
        duplicate=plan.duplicate,
        late=plan.late,
        grain_s=plan.grain_ms / 1000,
    )


class World:
    """The complete state of one simulation."""

    def __init__(self, plan: Plan, *, keep_notes: bool = False) -> None:
        self.plan = plan
        self.queue = EventQueue()
        self.queue.on_fault = self._uncaught
        self.trace = plan.seed & 0xFFFFFFFF
        self.counts: Counter[str] = Counter()
        self.notes: list[Note] = []
        self._keeps_notes = keep_notes
        self.monitors = Monitors(self._rng("monitors"), lambda kind, text: self.add_note("*", kind, text))
        self.limits = limits(plan.retention_ms)
        self.network = Network(self.queue, self._rng("network"), link_conditions(plan))
        self.network.has_pings = plan.election_bound_ms > 0
        self.network.on_message = self.monitors.on_delivered
        self.network.on_vote = self.monitors.on_vote_sent
        self.network.on_election = self.monitors.on_lease_message
        self.monitors.clocks_agree = plan.clocks_agree
        self.monitors.leases = self._leases
        self.monitors.modes[0] = plan.mode
        self.monitors.holders = self._holders
        self.monitors.log_of = self._log_of
        self.monitors.replaced = lambda by: read_from_deposed_leaders(self, by)
        self.calls = Calls(self.network, self._rng("calls"))
        self.calls.answers_lost = plan.answers_lost
        self.node_ids = [f"n{number + 1}" for number in range(plan.voters)]
        self.monitors.voters = VoterTracker(self.node_ids)
        disks: dict[str, SimDisk] = {}
        self.watch = DurabilityObserver(self.monitors, disks)
        self.machines: dict[str, Machine] = {}
        for number, node_id in enumerate(self.node_ids):
            self.machines[node_id] = machine = Machine(self, number, self._rng(f"machine {number}"))
            disks[node_id] = machine.disk
            self.network.powered[node_id] = True
        self.killed_processes: list[Process] = []
        self.known: list[str] = []
        """The ids of items that clients have seen."""
        self.final_items: dict[str, dict[str, Any]] = {}
        """Every item that became final, as it was at that time, including retired items."""
        self.final_items_through: tuple[int, Process | None] = (0, None)
        self.is_submitting = True
        self.is_over = False
        self.ops: list[Op] = []
        self.faults = Faults(self)
        self.replacements = Replacements(self)
        self.monitors.voters_changed = self.replacements.voters_changed
        self._replication_monitor = ReplicationMonitor(self)
        self._election_monitor = ElectionMonitor(self)
        self._clients = self._make_clients()
        self._history_rng = self._rng("history")
        self._training = training_run.TrainingRun(self._rng("training")) if plan.is_training else None

    def _rng(self, name: str) -> random.Random:
        return random.Random(f"{self.plan.seed} {name}")

    def _make_clients(self) -> list[Client]:
        plan = self.plan
        # Submitters send about half of all requests. Workers send the rest, to process the added items.
        rate = plan.ops_per_s / 2 / plan.submitters
        work_s = max(0.05, plan.workers / plan.ops_per_s)
        submitters = [Submitter(self, f"s{n}", self._rng(f"s{n}"), rate) for n in range(plan.submitters)]
        workers = [Worker(self, f"w{n}", self._rng(f"w{n}"), work_s) for n in range(plan.workers)]
        holders = [LockHolder(self, f"h{n}", self._rng(f"h{n}")) for n in range(plan.holders)]
        return [*holders] if plan.is_training else [*submitters, *workers, *holders]

    # Running

    def run(self) -> Result:
        """Run the plan to its end, or to the first violation."""
        try:
            self._run_phases()
        except InvariantViolated:
            assert self.monitors.violation is not None
        finally:
            result = self._result()
            self._close_all()
        return result

    def _run_phases(self) -> None:
        self.faults.arm()
        for machine in self.machines.values():
            machine.start()
        for client in self._clients:
            client.begin()
        if not self._run_until(self.plan.fault_s):
            return
        self.add_note("*", "heal", "all faults are over")
        self.faults.heal()
        self.is_submitting = False
        elected = self.monitors.queue_monitor.elected
        self._quiesce_and_check(elected)

    def _run_until(self, until_s: float) -> bool:
        """Advance the simulation. Returns False if a violation stopped it."""
        while self.queue.now_s < until_s:
            self.queue.run_until(min(until_s, self.queue.now_s + STEP_S))
            for process in self._processes():
                process.loop.sweep()
            for client in self._clients:
                client.loop.sweep()
            if self.monitors.violation is not None:
                return False
            self._close_killed()
            self._check_training()
            self._act_as_operator()
            self._note_repairs()
            healthy = [process for process in self._processes() if process.is_healthy]
            self._replication_monitor.check(healthy)
            self._election_monitor.check(healthy)
        return True

    def _check_training(self) -> None:
        for process in self._processes() if self._training is not None else ():
            tables = process.replica.machine.tables
            for fault in training_run.faults(tables):
                self.monitors.violate("lineage", f"{process.node_id} after entry {tables.index}: {fault}")
            self.counts["rollbacks"] = max(self.counts["rollbacks"], training_run.rollbacks(tables))
            self.counts["winning_copies"] = max(self.counts["winning_copies"], training_run.winning_copies(tables))

    def _act_as_operator(self) -> None:
        """Lift the quarantines that random worker failures have caused, and stand in for unreliable workers."""
        leader = self.leader()
        if leader is None or leader.process is None:
            return
        for fault in leader.process.replica.machine.tables.faults.values():
            if fault.since_wall_ms is not None:
                send_admin_command(leader, partial(_submit, LiftQuarantine(fault.work_type, fault.class_key)))
        if has_history_operator(self.plan) and self.is_submitting:
            for _ in range(HISTORY_COMMANDS):
                op = history_command(self._history_rng, leader.process.replica.machine.tables)
                send_admin_command(leader, partial(_submit, op))
        if self._training is not None:
            tables = leader.process.replica.machine.tables
            for op in self._training.commands(tables, is_over=not self.is_submitting):
                send_admin_command(leader, partial(_submit, op))
        elif has_unreliable_workers(self.plan) and self.is_submitting:
            for op in operator_commands(self.plan, leader.process.replica.machine.tables):
                send_admin_command(leader, partial(_submit, op))

    def may_lose_data(self, machine: Machine) -> bool:
        """Return whether ``machine`` may lose data: the nodes that lost data or are being replaced must stay a
        minority.
        """
        degraded = {one for one in self.machines.values() if one.is_degraded}
        return len({*degraded, *self.replacements.in_progress, machine}) <= (self.plan.voters - 1) // 2

    def _note_repairs(self) -> None:
        """Mark wiped disks as repaired once all voters count each other again. Another disk may then be wiped."""
        for process in self._processes():
            if process.is_ready and process.consensus.node.voter_set.status.formation_id:
                process.machine.has_had_vote |= process.consensus.node.voter_set.may_vote()
            self._note_tail_repaired(process)
        replaced = [machine for machine in self.machines.values() if machine.is_replaced]
        if replaced and not self._nodes_with_outdated_voters():
            for machine in replaced:
                machine.is_replaced = False
                self.count("repaired")

    def _note_tail_repaired(self, process: Process) -> None:
        """Mark a damaged WAL tail as repaired once the node holds all applied entries durably."""
        machine = process.machine
        if machine.damaged_tail is not None and process.is_ready and not process.has_vote_floor():
            log = process.consensus.node.log
            if min(log.durable_index(), log.applied_index()) >= self.monitors.highest_applied:
                machine.damaged_tail.is_damaged, machine.damaged_tail = False, None
                self.count("tail_repaired")

    def _nodes_with_outdated_voters(self) -> list[str]:
        return [
            name for name, one in self.machines.items() if one.process is None or not one.process.counts_all_voters()
        ]

    def _quiesce_and_check(self, elected: int) -> None:
        # A higher load leaves a longer backlog to drain.
        quiesce_s = QUIESCE_S * max(1.0, self.plan.ops_per_s / OPS_PER_S)
        end_s = self.queue.now_s + quiesce_s
        while (reason := self._why_not_quiescent()) is not None:
            if self.queue.now_s >= end_s:
                self.monitors.violate(
                    "no_rest",
                    f"the cluster is not quiescent {quiesce_s:g} s after healing: {reason}",
                )
            for machine in self.machines.values():
                self._replace_disk(machine)
            if not self._run_until(self.queue.now_s + STEP_S):
                return
            if self.replacements.in_progress:
                # Elections caused by the leadership transfers of a removal are not counted.
                elected = self.monitors.queue_monitor.elected
        self.is_over = True
        if not self._run_until(self.queue.now_s + SETTLE_S):
            return
        while (reason := self._disagreement()) is not None:
            if self.queue.now_s >= end_s + SETTLE_S:
                self.monitors.violate("no_agreement", reason)
            if not self._run_until(self.queue.now_s + STEP_S):
                return
        elections = self.monitors.queue_monitor.elected - elected
        if elections > ELECTIONS_AFTER_HEALING_MAX:
            self.monitors.violate(
                "elections",
                f"{elections} elections took place after healing; the limit is {ELECTIONS_AFTER_HEALING_MAX}",
            )
        for machine in self.machines.values():
            if machine.process is not None:
                self.monitors.check_state(machine.node_id, machine.process.replica.machine)
        report = history_check.check_history(self)
        self.counts["histories"] += report.histories
        self.counts["undecided"] += report.undecided
        for violation in report.violations:
            self.monitors.report(violation)

    def leader(self) -> Machine | None:
        """Return the node that reports itself as the leader of the newest epoch."""
        newest: tuple[int, Machine] | None = None
        for machine in self.machines.values():
            process = machine.process
            if process is None or not process.is_ready:
                continue
            status = process.consensus.status()
            if status.role is Role.LEADER and (newest is None or status.epoch.number > newest[0]):
                newest = (status.epoch.number, machine)
        return newest[1] if newest is not None else None

    def _holders(self, index: int, term: int) -> list[str]:
        return [
            machine.node_id
            for machine in self.machines.values()
            if machine.process is None
            or machine.is_replaced
            or machine.damaged_tail is not None
            or machine.process.may_hold(index, term)
        ]

    def _log_of(self, node_id: str) -> tuple[int, int]:
        process = self.machines[node_id].process
        if process is None or not process.is_ready:
            return 0, 0
        log = process.consensus.node.log
        return log.last_index(), log.durable_index()

    def _bully_policies(self) -> dict[str, Bully]:
        return {
            process.node_id: process.consensus.policy
            for process in self._processes()
            if isinstance(process.consensus.policy, Bully)
        }

    def _leases(self) -> dict[str, Lease]:
        return {
            node_id: Lease(lease.epoch, frozenset(filter(bully.counts_on, self.node_ids)))
            for node_id, bully in self._bully_policies().items()
            if (lease := bully.lease) is not None
        }

    def _processes(self) -> list[Process]:
        return [machine.process for machine in self.machines.values() if machine.process is not None]

    def _why_not_quiescent(self) -> str | None:
        """Return the reason that the cluster is not quiescent, or None."""
        if not all(client.has_ended for client in self._clients if isinstance(client, Submitter)):
            return "a submitter is still waiting for a response"
        missing = [
            machine.node_id
            for machine in self.machines.values()
            if machine.process is None or not machine.process.is_ready
        ]
        if missing:
            return f"{', '.join(missing)} did not start"
        if self._disagreement() is not None:
            return self._disagreement()
        if self.replacements.in_progress:
            return "a voter is being replaced"
        if outdated := self._nodes_with_outdated_voters():
            return f"on {', '.join(outdated)}, not every node is counted as a voter"
        if with_vote_floor := [process.node_id for process in self._processes() if process.has_vote_floor()]:
            return f"{', '.join(with_vote_floor)} may still lack acknowledged entries (the vote floor is still set)"
        state: StateMachine = self._processes()[0].replica.machine
        live = [item for item in state.tables.items.values() if not item.is_final]
        if live:
            examples = ", ".join(f"{item.spec.work_id} is {item.state}" for item in live[:3])
            return f"{len(live)} items are not final: {examples}; {state.work_status()['by_status']}"
        return None

    def _disagreement(self) -> str | None:
        """Return the reason that the running nodes disagree, or None."""
        processes = self._processes()
        if not any(process.consensus.status().role is Role.LEADER for process in processes):
            return "no node is the leader"
        indexes = {process.node_id: process.consensus.applied_index for process in processes}
        if len(set(indexes.values())) > 1:
            return f"the nodes have different applied indexes: {indexes}"
        if min(indexes.values()) < self.monitors.highest_applied:
            self.monitors.violate(
                "lost",
                f"entry {self.monitors.highest_applied} was applied, but all nodes are at {min(indexes.values())}",
            )
        if len({process.replica.machine.digest() for process in processes}) > 1:
            return "the nodes have the same applied index but different states"
        return None

    # Callbacks from the components

    def add_note(self, who: str, kind: str, text: str) -> None:
        """Add a line to the timeline and to the trace checksum."""
        self.trace = crc32(f"{self.queue.now_s:.9f} {who} {kind} {text}".encode(), self.trace)
        if self._keeps_notes and len(self.notes) < NOTES_MAX:
            self.notes.append(Note(self.queue.now_s, who, kind, text))

    def count(self, what: str) -> None:
        self.counts[what] += 1

    def record(self, op: Op) -> None:
        self.ops.append(op)
        line = f"{op.invoked_s:.9f} {op.client} {op.number} {op.verb} {op.node} {op.returned_s:.9f} {op.ending}"
        self.trace = crc32(line.encode(), self.trace)

    def role_changed(self, process: Process) -> None:
        status = process.consensus.status()
        self.add_note(
            process.node_id, "role", f"{status.role.value} term {status.epoch.number} follows {status.leader_id}"
        )

    def members_changed(self) -> None:
        for machine in self.machines.values():
            if machine.process is not None and machine.process.membership is not None:
                machine.process.membership.changed()

    def process_failed(self, process: Process, error: BaseException) -> None:
        """Handle a fatal error: the process exits and its supervisor restarts it."""
        machine = process.machine
        is_explained = isinstance(error, DiskFailed) and process.disk.has_failed
        self.add_note(machine.node_id, "failed", str(error))
        self.count("process_failed")
        self.monitors.failed(machine.node_id, error, is_explained=is_explained)
        self.after(0.0, machine.kill)
        self.after(self.faults.rng.uniform(*RESTART_S), machine.start)

    def refused(self, machine: Machine, error: Exception, *, is_explained: bool) -> None:
        """Handle a process that refuses to start on its disk."""
        self.add_note(machine.node_id, "refused", str(error))
        self.count("refused_start")
        self.monitors.refused(machine.node_id, error, is_explained=is_explained)
        machine.refusal = str(error)
        self.after(0.0, machine.kill)
        if self.faults.rng.random() < DISK_REPLACED_SHARE:
            self.after(self.faults.rng.uniform(*DISK_REPLACED_AFTER_S), self._replace_disk, machine)

    def removed(self, machine: Machine) -> None:
        """Handle a process that exits because its node was removed from the cluster."""
        self.add_note(machine.node_id, "expelled", "the cluster has removed it")
        if not self.replacements.is_being_removed(machine):
            self.monitors.violate("removed", f"{machine.node_id} was removed from the cluster without a request")
        self.after(0.0, self._kill_if_running, machine, machine.process)

    def _kill_if_running(self, machine: Machine, process: Process) -> None:
        if machine.process is process:
            machine.kill()

    def _replace_disk(self, machine: Machine) -> None:
        """Wipe and restart a node that has refused to start on its disk."""
        if machine.process is None and machine.refusal is not None:
            machine.wipe()
            machine.start()

    def crashed_in_disk_operation(self, machine: Machine) -> None:
        """Handle a planned crash inside a disk operation."""
        self.add_note(machine.node_id, "died", "inside a disk operation")
        self.count("died_in_disk")
        machine.kill()
        machine.hold_down()
        self.after(max(RESTART_S[0], machine.downtime_s), machine.release_hold)

    def after(self, delay_s: float, callback: Any, *args: Any) -> None:
        """Schedule a callback of the simulator, which no paused process can delay."""
        self.queue.at(self.queue.now_s + delay_s, Event(SIMULATOR_LOOP, callback, args, None, 0.0))

    def _uncaught(self, loop: NodeLoop, error: BaseException, where: str) -> None:
        if isinstance(error, InvariantViolated) or self.monitors.violation is not None:
            self.queue.is_halted = True
            return
        try:
            self.monitors.violate("uncaught", f"{loop.name}: {where}: {error!r}")
        except InvariantViolated:
            self.queue.is_halted = True

    def _close_killed(self) -> None:
        for process in self.killed_processes:
            process.loop.close_killed()
        self.killed_processes.clear()

    def _close_all(self) -> None:
        self._keeps_notes = False
        for machine in self.machines.values():
            machine.kill()
        for client in self._clients:
            client.loop.kill_process()
            client.loop.close_killed()
        self._close_killed()

    def finals(self) -> list[FinalState]:
        """Return the final state of every running node."""
        return [
            FinalState(
                node=process.node_id,
                index=process.replica.machine.index,
                digest=process.replica.machine.digest(),
                items=self._items(process),
                archived=self.final_items,
            )
            for process in self._processes()
        ]

    def _items(self, process: Process) -> dict[str, dict[str, Any]]:
        machine = process.replica.machine
        views = (machine.item(work_id) for work_id in machine.tables.items)
        return {view["work_id"].lower(): dict(view) for view in views if view is not None}

    def _result(self) -> Result:
        violation = self.monitors.violation
        return Result(
            plan=self.plan,
            violation=violation,
            violated_s=self.queue.now_s if violation is not None else None,
            simulated_s=self.queue.now_s,
            trace=crc32(self.network.trace.to_bytes(4, "big"), self.trace),
            counts=self.counts,
            endings=Counter(op.ending.value for op in self.ops),
            elections=self.monitors.terms,
            events=self.queue.events_run,
            messages=self.network.messages,
            history=History(self.ops),
            finals=self.finals(),
            notes=self.notes,
        )
