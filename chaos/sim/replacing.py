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

ASK_EVERY_S = 0.25
DEADLINE_S = 2.0
BLOWS = ("kill", "power_cut", "power_cut_all", "pause", "isolate")
BLOW_AFTER_S = (0.0, 0.001, 0.01)
BLOW_S = (0.1, 2.0)


class Replacements:
    """The voter replacements of one simulation."""

    def __init__(self, world: WorldContext) -> None:
        self._world = world
        self._rng = random.Random(f"{world.plan.seed} replacements")
        self._struck = 0.0
        """The probability that a fault follows a membership change."""
        self.under_way: dict[Machine, Replacement] = {}

    def replace(self, machine: Machine, fault: Fault) -> None:
        """Replace one voter, unless that would leave more than a minority without their acknowledged data."""
        if not self.under_way and self._world.may_harm(machine):
            self._struck = 0.0
            self._begin(machine, fault.args["away_s"], lingers_s=0.0)

    def resize(self, machines: list[Machine], fault: Fault) -> None:
        """Remove several voters at once and add them again, so that the quorum size changes.

        Does nothing unless all disks are intact.
        """
        everybody = self._world.machines.values()
        if self.under_way or any(one.is_harmed for one in everybody):
            return
        self._struck = fault.args["struck"]
        for machine in machines[: len(everybody) - 1]:
            self._begin(machine, fault.args["away_s"], fault.args["lingers_s"])

    def _begin(self, machine: Machine, away_s: float, lingers_s: float) -> None:
        self.under_way[machine] = Replacement(self._world, machine, away_s, lingers_s)
        self.under_way[machine].go_on()

    def is_to_go(self, machine: Machine) -> bool:
        """Return whether the machine's removal was requested and its disk is not yet wiped."""
        return machine in self.under_way and not self.under_way[machine].is_out

    def voters_changed(self, by: str) -> None:
        """Sometimes inject a fault right after a membership change, while the nodes disagree on the voter set.

        That window lasts milliseconds, so randomly timed faults rarely hit it.
        """
        world, rng = self._world, self._rng
        if rng.random() < self._struck:
            kind = rng.choice(BLOWS)
            everybody = tuple(range(world.plan.voters))
            nodes = everybody if kind == "power_cut_all" else (world.machines[by].number,)
            blow = Fault(kind, world.queue.now_s, round(rng.uniform(*BLOW_S), 4), nodes, {"way": "both"})
            world.after(rng.choice(BLOW_AFTER_S), world.faults.begin, blow)


class Replacement:
    """The removal and rejoining of one machine."""

    def __init__(self, world: WorldContext, machine: Machine, away_s: float, lingers_s: float) -> None:
        """After its removal the node runs for ``lingers_s``, is wiped, and restarts ``away_s`` later."""
        self._world = world
        self.machine = machine
        self._away_s = away_s
        self._lingers_s = lingers_s
        self.is_out = False
        self._since_index = world.monitors.frontier
        """A leader below this applied index has an outdated view of the replacement."""
        self._asking: asyncio.Task[None] | None = None

    def go_on(self) -> None:
        """Check the progress, and ask the leader for the next step."""
        world, machine = self._world, self.machine
        leader = world.leader()
        process = leader.process if leader is not None else None
        if process is not None and process.consensus.applied_index >= self._since_index:
            record = process.replica.machine.tables.voters.get(machine.node_id)
            if not self.is_out and record is None:
                if process.replica.machine.tables.voters:
                    world.after(self._lingers_s, self._leave)
                    return
            elif self.is_out and record is not None and record.is_voter:
                world.tell(machine.node_id, "replaced", "votes again")
                del world.replacements.under_way[machine]
                return
            elif record is None or not self.is_out:
                self._ask(process)
        world.after(ASK_EVERY_S, self.go_on)

    def _leave(self) -> None:
        """Wipe the removed voter and schedule its restart as a joining node."""
        world, machine = self._world, self.machine
        world.tell(machine.node_id, "removed", "is a voter no longer")
        world.count("voters_removed")
        self.is_out, self._since_index = True, world.monitors.frontier
        machine.hold_down()
        machine.kill()
        machine.wipe()
        machine.joins = True
        world.after(self._away_s, machine.let_go)
        world.after(self._away_s, self.go_on)

    def _ask(self, process: Process) -> None:
        if self._asking is None or self._asking.done() or process.loop is not self._asking.get_loop():
            self._asking = process.loop.create_task(self._change(process))

    async def _change(self, process: Process) -> None:
        node_id, basis = self.machine.node_id, process.replica.machine.tables.voters_index
        try:
            if self.is_out:
                command = Command(AddLearner(node_id, f"{node_id}:1", basis))
            elif process.node_id == node_id:
                await process.consensus.transfer(None, deadline_s=DEADLINE_S)
                return
            else:
                command = Command(RemoveVoter(node_id, basis))
            await process.consensus.propose(command, deadline_s=DEADLINE_S)
        except ProposalError:
            return
