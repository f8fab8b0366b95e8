"""Injects and heals each kind of simulated fault.

The plan says when a fault starts and ends. Faults may overlap: a node that two faults hold down stays down until both
have ended. Healing ends all remaining faults at once.
"""

from __future__ import annotations

import itertools
import random
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import replace

from chaos.sim.admin_commands import DEADLINE_S, send_admin_command
from chaos.sim.context import WorldContext
from chaos.sim.damage import damage, damage_last_batch
from chaos.sim.disk import HEALTHY_SYNC_MS
from chaos.sim.net import LinkConditions
from chaos.sim.node import Machine, Process
from chaos.sim.plan import LEADER, Fault
from chaos.sim.stale_leaders import inject_stale_messages, refuse
from ringraft.state.commands import SetMode
from ringraft.state.model import Command

Undo = Callable[[], None]
Direction = tuple[str, str]
HUNT_KINDS = ("kill", "power_cut", "pause", "isolate")
"""The fault kinds that the ``hunt`` fault repeatedly injects into the current leader."""


class Faults:
    """Executes the faults of a plan."""

    def __init__(self, world: WorldContext) -> None:
        self._world = world
        self.rng = random.Random(f"{world.plan.seed} faults")
        self._undo: dict[int, tuple[Fault, Undo]] = {}
        self._numbers = itertools.count()
        self._normal_conditions = world.network.conditions
        self._healed = False

    @property
    def is_network_degraded(self) -> bool:
        """True while message delay or loss is above normal."""
        return not self._healed and self._world.network.conditions is not self._normal_conditions

    def arm(self) -> None:
        for fault in self._world.plan.faults:
            if fault.at_s <= 0:
                self.begin(fault)
            else:
                self._world.after(fault.at_s, self.begin, fault)

    def heal(self) -> None:
        """End all faults at once."""
        self._healed = True
        for number in list(self._undo):
            self._end(number)
        self._world.network.conditions = LinkConditions()
        self._world.calls.answers_lost = 0.0
        for machine in self._world.machines.values():
            machine.planned_crash = None
            machine.disk.sync_ms = HEALTHY_SYNC_MS
            self._set_rate(machine, 1.0)
            if machine.process is not None:
                machine.process.disk.planned_crash = None
            machine.start()

    def begin(self, fault: Fault) -> None:
        """Start a fault now and schedule its end."""
        if self._healed:
            return
        act: Callable[[Fault], Undo | None] = getattr(self, f"_{fault.kind}")
        self._world.add_note("*", "fault", fault.describe())
        self._world.count(fault.kind)
        undo = act(fault)
        if undo is not None:
            number = next(self._numbers)
            self._undo[number] = fault, undo
            self._world.after(fault.for_s, self._end, number)

    def _end(self, number: int) -> None:
        if number in self._undo:
            fault, undo = self._undo.pop(number)
            self._world.add_note("*", "fault over", fault.describe())
            undo()

    # Targets

    def _machines(self, fault: Fault) -> list[Machine]:
        machines = list(self._world.machines.values())
        if fault.nodes == (LEADER,):
            leader = self._world.leader()
            return [leader if leader is not None else self.rng.choice(machines)]
        return [machines[number] for number in fault.nodes if number < len(machines)]

    def _old_words(self, fault: Fault) -> None:
        inject_stale_messages(self._machines(fault)[0])

    # Processes and power

    def _hold_down(self, machines: Iterable[Machine], *, power: bool) -> Undo:
        held = list(machines)
        for machine in held:
            machine.hold_down()
            if power:
                machine.cut_power()
            else:
                machine.kill()

        def undo() -> None:
            for machine in held:
                machine.release_hold()

        return undo

    def _kill(self, fault: Fault) -> Undo:
        return self._hold_down(self._machines(fault), power=False)

    def _power_cut(self, fault: Fault) -> Undo:
        return self._hold_down(self._machines(fault), power=True)

    _power_cut_all = _power_cut

    def _pause(self, fault: Fault) -> Undo:
        processes = [machine.process for machine in self._machines(fault) if machine.process is not None]
        for process in processes:
            self._world.add_note(process.node_id, "pause", "stands still")
            process.loop.pause()
            self._world.network.start_ping_timeouts_to(process.node_id)

        def undo() -> None:
            for process in processes:
                if not process.loop.is_killed:
                    self._world.add_note(process.node_id, "resume", "goes on")
                process.loop.resume()

        return undo

    def _restart(self, fault: Fault) -> Undo:
        machines = self._machines(fault)
        for machine in machines:
            self._stop(machine, fault.for_s)
        return lambda: None

    def _stop(self, machine: Machine, for_s: float) -> None:
        process = machine.process
        if self._healed or process is None or not process.is_ready:
            return
        machine.hold_down()
        world = self._world

        async def stop() -> None:
            await process.stop()
            if machine.process is process:
                world.after(0.0, machine.kill)

        process.loop.create_task(stop())

        def start() -> None:
            if machine.process is process:
                machine.kill()
            machine.release_hold()

        world.after(for_s, start)

    def _rolling_restart(self, fault: Fault) -> Undo:
        machines = list(self._world.machines.values())
        each_s = fault.for_s / len(machines)
        for number, machine in enumerate(machines):
            self._world.after(number * each_s, self._stop, machine, each_s * 0.3)
        return lambda: None

    def _hunt(self, fault: Fault) -> Undo:
        """Repeatedly inject a fault into the current leader, while messages are delayed and duplicated."""
        args, end_storm = fault.args, self._storm(replace(fault, args={**fault.args, "loss": 0.0}))
        hits: list[Undo] = []
        is_over = False

        def inject() -> None:
            if is_over:
                return
            leader = self._world.leader()
            if leader is not None:
                how = args["how"] if args["how"] != "mixed" else self.rng.choice(HUNT_KINDS)
                hit = replace(fault, kind=how, nodes=(leader.number,), for_s=args["hit_s"], args={"way": "both"})
                self._world.add_note(leader.node_id, "fault", hit.describe())
                undo = getattr(self, f"_{how}")(hit)
                hits.append(undo)
                self._world.after(args["hit_s"], release_hold, undo)
            self._world.after(args["every_s"] * self.rng.uniform(0.5, 1.5), inject)

        def release_hold(undo: Undo) -> None:
            if undo in hits:
                hits.remove(undo)
                undo()

        def undo_all() -> None:
            nonlocal is_over
            is_over = True
            end_storm()
            while hits:
                hits.pop()()

        inject()
        return undo_all

    def _unsynced_power_cut(self, fault: Fault) -> Undo:
        """Slow the disks so that much data is unsynced, then cut the power."""
        machines, args = self._machines(fault), fault.args
        for machine in machines:
            machine.disk.sync_ms = (args["sync_ms"][0], args["sync_ms"][1])
            machine.splits = 1.0
            if args["snapshot"]:
                send_admin_command(machine, lambda process: process.consensus.snapshot())

        def cut() -> None:
            leader = self._world.leader()
            for machine in machines:
                machine.disk.sync_ms, machine.splits = self._world.plan.sync_ms, self._world.plan.splits
                if self._healed:
                    continue
                release_hold = self._hold_down([machine], power=True)
                is_late = args["first"] != "together" and (machine is leader) == (args["first"] == "others")
                self._world.after(args["off_s"] * (3.0 if is_late else 1.0), release_hold)

        return cut

    def _slow_node(self, fault: Fault) -> Undo:
        """Simulate CPU starvation: the process runs for only a share of each period."""
        machine, period_s, share = self._machines(fault)[0], fault.args["period_s"], fault.args["share"]

        def throttle() -> None:
            if (process := machine.process) is not None:
                process.loop.pause()
                self._world.after(period_s * (1 - share), process.loop.resume)

        return self._repeat(throttle, period_s)

    def _stalls(self, fault: Fault) -> Undo:
        """Stop one voter after the other for ``stall_s``, as on machines whose processors are full."""
        machines = itertools.cycle(self._world.machines.values())

        def stall() -> None:
            if (process := next(machines).process) is not None:
                process.loop.pause()
                self._world.after(fault.args["stall_s"], process.loop.resume)

        return self._repeat(stall, fault.args["every_s"])

    def _repeat(self, act: Callable[[], None], every_s: float) -> Undo:
        """Call ``act`` now and then every ``every_s``, until the returned function is called."""
        is_over = False

        def turn() -> None:
            if not is_over:
                act()
                self._world.after(every_s, turn)

        def undo() -> None:
            nonlocal is_over
            is_over = True

        turn()
        return undo

    def _transfer(self, fault: Fault) -> None:
        send_admin_command(
            self._world.leader(), lambda process: process.consensus.transfer(None, deadline_s=DEADLINE_S)
        )

    def _switch_mode(self, fault: Fault) -> None:
        def switch(process: Process) -> Awaitable[object]:
            command = Command(SetMode(fault.args["mode"], process.consensus.mode))
            return process.consensus.propose(command, deadline_s=DEADLINE_S)

        send_admin_command(self._world.leader(), switch)

    # The network

    def _cut(self, directions: Iterable[Direction]) -> Undo:
        network, cut = self._world.network, list(directions)
        network.cut(cut)
        return lambda: network.heal(cut)

    def _isolate(self, fault: Fault) -> Undo:
        node = self._machines(fault)[0].node_id
        others = [other for other in self._world.node_ids if other != node]
        ways = fault.args["way"]
        directions = []
        if ways in ("both", "out"):
            directions += [(node, other) for other in others]
        if ways in ("both", "in"):
            directions += [(other, node) for other in others]
        return self._cut(directions)

    def _reject(self, fault: Fault) -> Undo:
        machine = self._machines(fault)[0]
        refuse(self._world, machine)
        others = [other for other in self._world.node_ids if other != machine.node_id]
        return self._cut(self._between([machine.node_id], others))

    def _between(self, left: Iterable[str], right: Iterable[str]) -> list[Direction]:
        rights = list(right)
        return [pair for a in left for b in rights for pair in ((a, b), (b, a))]

    def _halves(self, fault: Fault) -> Undo:
        side = [machine.node_id for machine in self._machines(fault)]
        return self._cut(self._between(side, [node for node in self._world.node_ids if node not in side]))

    def _ring(self, fault: Fault) -> Undo:
        """Connect each node only to its two neighbours. With five voters, each sees a different majority."""
        order = [machine.node_id for machine in self._machines(fault)]
        count = len(order)
        apart = [
            (a, b) for i, a in enumerate(order) for j, b in enumerate(order) if (i - j) % count not in (0, 1, count - 1)
        ]
        return self._cut(apart)

    def _bridge(self, fault: Fault) -> Undo:
        """Partition the cluster into two sides that only one node connects."""
        order = [machine.node_id for machine in self._machines(fault)]
        half = (len(order) - 1) // 2
        return self._cut(self._between(order[1 : 1 + half], order[1 + half :]))

    def _one_link(self, fault: Fault) -> Undo:
        a, b = (machine.node_id for machine in self._machines(fault))
        return self._cut([(a, b)] if fault.args["way"] == "out" else [(a, b), (b, a)])

    def _flap(self, fault: Fault) -> Undo:
        a, b = (machine.node_id for machine in self._machines(fault))
        network, period_s = self._world.network, fault.args["period_s"]
        both = [(a, b), (b, a)]
        is_cut = is_over = False

        def turn() -> None:
            nonlocal is_cut
            if is_over:
                return
            is_cut = not is_cut
            (network.cut if is_cut else network.heal)(both)
            self._world.after(period_s, turn)

        def undo() -> None:
            nonlocal is_over
            is_over = True
            if is_cut:
                network.heal(both)

        turn()
        return undo

    def _changing_delay(self, fault: Fault) -> Undo:
        """Give all links a new round trip every ``every_s``, between none and ``round_trip_ms``."""
        network = self._world.network

        def change() -> None:
            one_way_s = self.rng.uniform(0, fault.args["round_trip_ms"]) / 2000
            network.conditions = replace(self._normal_conditions, delay_s=(0.9 * one_way_s, one_way_s))

        end_changes = self._repeat(change, fault.args["every_s"])

        def undo() -> None:
            end_changes()
            network.conditions = self._normal_conditions

        return undo

    def _resets(self, fault: Fault) -> Undo:
        is_over = False

        def reset() -> None:
            if is_over:
                return
            self._world.network.reset(*self.rng.sample(self._world.node_ids, 2))
            self._world.after(fault.args["every_s"], reset)

        def undo() -> None:
            nonlocal is_over
            is_over = True

        reset()
        return undo

    def _storm(self, fault: Fault) -> Undo:
        network, before = self._world.network, self._world.network.conditions
        delay_s = fault.args["delay_ms"] / 1000
        network.conditions = replace(
            before,
            delay_s=(before.delay_s[0], before.delay_s[1] + delay_s),
            loss=min(0.5, before.loss + fault.args["loss"]),
            duplicate=min(0.5, before.duplicate + fault.args["duplicate"]),
        )

        def undo() -> None:
            network.conditions = self._normal_conditions

        return undo

    # Disks

    def _slow_disk(self, fault: Fault) -> Undo:
        disk = self._machines(fault)[0].disk
        low_ms, high_ms = fault.args["sync_ms"]
        disk.sync_ms = (low_ms, high_ms)

        def undo() -> None:
            disk.sync_ms = self._world.plan.sync_ms

        return undo

    def _fail_sync(self, fault: Fault) -> Undo:
        machine = self._machines(fault)[0]
        machine.disk.syncs_to_fail += 1

        def undo() -> None:
            machine.disk.syncs_to_fail = 0

        return undo

    def _full_disk(self, fault: Fault) -> Undo:
        machines = self._machines(fault)
        for machine in machines:
            machine.disk.is_full = True

        def undo() -> None:
            for machine in machines:
                machine.disk.is_full = False

        return undo

    def _die_in_disk(self, fault: Fault) -> None:
        machine = self._machines(fault)[0]
        machine.downtime_s = fault.for_s
        machine.planned_crash = (fault.args["step"], fault.args["count"], fault.args["moment"])
        if machine.process is not None:
            machine.process.disk.planned_crash, machine.planned_crash = machine.planned_crash, None

    def _bit_flip(self, fault: Fault) -> Undo | None:
        """Corrupt durable bytes while the machine is down. Skipped unless a majority of the disks stays intact."""
        machine = self._machines(fault)[0]
        if not self._world.may_lose_data(machine):
            return None
        undo = self._hold_down([machine], power=False)
        if description := damage(machine.disk, fault.args["file"], fault.args["how"], self.rng):
            self._world.add_note(machine.node_id, "damage", description)
        return undo

    def _wipe(self, fault: Fault) -> Undo | None:
        """Erase a machine's disk. Skipped unless a majority of the disks stays intact."""
        machine = self._machines(fault)[0]
        if not self._world.may_lose_data(machine):
            return None
        undo = self._hold_down([machine], power=False)
        machine.wipe()
        return undo

    def _replace_voter(self, fault: Fault) -> None:
        self._world.replacements.replace(self._machines(fault)[0], fault)

    def _resize(self, fault: Fault) -> None:
        self._world.replacements.resize(self._machines(fault), fault)

    def _lagging_majority(self, fault: Fault) -> Undo | None:
        """Let a minority fall behind, then wipe one up-to-date node and stop the other up-to-date nodes.

        The remaining nodes would form a majority without the committed entries if the wiped node were allowed to vote.
        """
        leader = self._world.leader()
        others = [machine for machine in self._world.machines.values() if machine is not leader]
        count = (self._world.plan.voters - 1) // 2
        self.rng.shuffle(others)
        behind, wiped, up_to_date = others[:count], others[count], others[count + 1 :]
        if leader is None or not self._world.may_lose_data(wiped):
            return None
        heal = self._cut(self._between([m.node_id for m in behind], [m.node_id for m in (leader, wiped, *up_to_date)]))

        def turn() -> None:
            release_hold = self._hold_down([leader, *up_to_date], power=False)
            restart_victim = self._wipe(replace(fault, nodes=(wiped.number,)))
            if restart_victim is not None:
                restart_victim()
            heal()
            self._world.after(fault.args["away_s"], release_hold)

        return turn

    def _damaged_tail(self, fault: Fault) -> Undo | None:
        """Let a minority fall behind, then stop the other nodes and damage the last WAL batch of one of them.

        The damaged node restarts first, so it could join the minority in electing a leader that lacks committed
        entries.
        """
        world, args = self._world, fault.args
        leader = world.leader()
        if leader is None:
            return None
        others = [machine for machine in world.machines.values() if machine is not leader]
        self.rng.shuffle(others)
        count = (world.plan.voters - 1) // 2
        behind, holders = others[:count], [leader, *others[count:]]
        victim = self.rng.choice(holders)
        heal = self._cut(self._between([m.node_id for m in behind], [m.node_id for m in holders]))

        def turn() -> None:
            if not self._healed and world.may_lose_data(victim):
                release_hold = self._hold_down([m for m in holders if m is not victim], power=args["power"])
                restart_victim = self._hold_down([victim], power=args["power"])
                if done := damage_last_batch(victim.disk, args["how"], self.rng):
                    victim.damaged_tail = done[0]
                    world.add_note(victim.node_id, "damage", done[1])
                    world.count("tail_damaged")
                restart_victim()
                if args["again"]:
                    again = Fault(args["again"], 0.0, 0.05, (victim.number,))
                    world.after(args["away_s"] * self.rng.random() / 2, self.begin, again)
                world.after(args["away_s"], release_hold)
            heal()

        return turn

    # Clocks

    def _clock_jump(self, fault: Fault) -> None:
        for machine in self._machines(fault):
            machine.wall_ahead_ms += fault.args["wall_ms"]
            if machine.process is not None:
                machine.process.clock.wall_ahead_ms = machine.wall_ahead_ms

    def _clock_rate(self, fault: Fault) -> Undo:
        machine, before = self._machines(fault)[0], self._machines(fault)[0].rate
        self._set_rate(machine, before * fault.args["rate"])
        return lambda: self._set_rate(machine, before)

    def _set_rate(self, machine: Machine, rate: float) -> None:
        machine.rate = rate
        if machine.process is not None:
            machine.process.clock.set_rate(rate)
