"""Replaces voters through membership changes: removes a voter, wipes its disk, and lets it join again.

Like an operator, the simulator repeats each request to the current leader until it succeeds. A leader transfers
leadership before its own removal. Replacements continue after healing until the cluster has its original size.
"""

from __future__ import annotations

import asyncio
import random

from chaos.sim.context import WorldContext
from chaos.sim.node import Machine, Process
from chaos.sim.plan import Fault
from ringraft.consensus.base import ProposalError
from ringraft.state.commands import AddLearner, RemoveVoter
from ringraft.state.model import Command

RETRY_EVERY_S = 0.25
DEADLINE_S = 2.0
FAULTS_AT_CHANGE = ("kill", "power_cut", "power_cut_all", "pause", "isolate")
FAULT_AFTER_S = (0.0, 0.001, 0.01)
FAULT_DURATION_S = (0.1, 2.0)


class Replacements:
    """The voter replacements of one simulation."""

    def __init__(self, world: WorldContext) -> None:
        self._world = world
        self._rng = random.Random(f"{world.plan.seed} replacements")
        self._fault_share = 0.0
        """The probability that a fault follows a membership change."""
        self.in_progress: dict[Machine, Replacement] = {}

    def replace(self, machine: Machine, fault: Fault) -> None:
        """Replace one voter, unless that would leave more than a minority without their acknowledged data."""
        if not self.in_progress and self._world.may_lose_data(machine):
            self._fault_share = 0.0
            self._begin(machine, fault.args["away_s"], lingers_s=0.0)

    def resize(self, machines: list[Machine], fault: Fault) -> None:
        """Remove several voters at once and add them again, so that the quorum size changes.

        Does nothing unless all disks are intact.
        """
        all_nodes = self._world.machines.values()
        if self.in_progress or any(one.is_degraded for one in all_nodes):
            return
        self._fault_share = fault.args["struck"]
        for machine in machines[: len(all_nodes) - 1]:
            self._begin(machine, fault.args["away_s"], fault.args["lingers_s"])

    def _begin(self, machine: Machine, away_s: float, lingers_s: float) -> None:
        self.in_progress[machine] = Replacement(self._world, machine, away_s, lingers_s)
        self.in_progress[machine].advance()

    def is_being_removed(self, machine: Machine) -> bool:
        """Return whether the machine's removal was requested and its disk is not yet wiped."""
        return machine in self.in_progress and not self.in_progress[machine].is_removed

    def voters_changed(self, by: str) -> None:
        """Sometimes inject a fault right after a membership change, while the nodes disagree on the voter set.

        That window lasts milliseconds, so randomly timed faults rarely hit it.
        """
        world, rng = self._world, self._rng
        if rng.random() < self._fault_share:
            kind = rng.choice(FAULTS_AT_CHANGE)
            all_nodes = tuple(range(world.plan.voters))
            nodes = all_nodes if kind == "power_cut_all" else (world.machines[by].number,)
            fault = Fault(kind, world.queue.now_s, round(rng.uniform(*FAULT_DURATION_S), 4), nodes, {"way": "both"})
            world.after(rng.choice(FAULT_AFTER_S), world.faults.begin, fault)


class Replacement:
    """The removal and rejoining of one machine."""

    def __init__(self, world: WorldContext, machine: Machine, away_s: float, lingers_s: float) -> None:
        """After its removal the node runs for ``lingers_s``, is wiped, and restarts ``away_s`` later."""
        self._world = world
        self.machine = machine
        self._away_s = away_s
        self._lingers_s = lingers_s
        self.is_removed = False
        self._since_index = world.monitors.highest_applied
        """A leader below this applied index has an outdated view of the replacement."""
        self._request: asyncio.Task[None] | None = None

    def advance(self) -> None:
        """Check the progress, and ask the leader for the next step."""
        world, machine = self._world, self.machine
        leader = world.leader()
        process = leader.process if leader is not None else None
        if process is not None and process.consensus.applied_index >= self._since_index:
            record = process.replica.machine.tables.voters.get(machine.node_id)
            if not self.is_removed and record is None:
                if process.replica.machine.tables.voters:
                    world.after(self._lingers_s, self._leave)
                    return
            elif self.is_removed and record is not None and record.is_voter:
                world.add_note(machine.node_id, "replaced", "votes again")
                del world.replacements.in_progress[machine]
                return
            elif record is None or not self.is_removed:
                self._request_change(process)
        world.after(RETRY_EVERY_S, self.advance)

    def _leave(self) -> None:
        """Wipe the removed voter and schedule its restart as a joining node."""
        world, machine = self._world, self.machine
        world.add_note(machine.node_id, "removed", "is a voter no longer")
        world.count("voters_removed")
        self.is_removed, self._since_index = True, world.monitors.highest_applied
        machine.hold_down()
        machine.kill()
        machine.wipe()
        machine.joins = True
        world.after(self._away_s, machine.release_hold)
        world.after(self._away_s, self.advance)

    def _request_change(self, process: Process) -> None:
        if self._request is None or self._request.done() or process.loop is not self._request.get_loop():
            self._request = process.loop.create_task(self._change(process))

    async def _change(self, process: Process) -> None:
        node_id, basis = self.machine.node_id, process.replica.machine.tables.voters_index
        try:
            if self.is_removed:
                command = Command(AddLearner(node_id, f"{node_id}:1", basis))
            elif process.node_id == node_id:
                await process.consensus.transfer(None, deadline_s=DEADLINE_S)
                return
            else:
                command = Command(RemoveVoter(node_id, basis))
            await process.consensus.propose(command, deadline_s=DEADLINE_S)
        except ProposalError:
            return
