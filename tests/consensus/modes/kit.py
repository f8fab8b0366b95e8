"""Simulates the leader lease election on a virtual clock.

Each node has a clock with its own rate. There is no Raft log: the test sets the Raft leader that each node sees.
"""

from __future__ import annotations

import heapq
import itertools
import random
from collections.abc import Callable, Iterable

from ringraft.consensus.modes.candidate import Stage, Times
from ringraft.consensus.modes.lease import Effects, ElectionCore
from ringraft.consensus.modes.lease_voter import GrantReason, LogView
from ringraft.consensus.modes.messages import Granted, Heartbeat, Message, Victory
from ringraft.consensus.storage.lease_grant import StoredGrant

LATENCY_US = 1000
"""The default network latency. All times of the simulation are in microseconds of true time."""
START_US = 10_000_000


class Machine:
    """One simulated node: its stored grant, its clock and, while it runs, its election state."""

    def __init__(self, world: World, node_id: str, priority: int, rate: float) -> None:
        self.world = world
        self.node_id = node_id
        self.priority = priority
        self.rate = rate
        self.stored = StoredGrant()
        self.starts = 0
        self.core: ElectionCore | None = None
        self.is_eligible = True
        self.may_vote = True
        self.began_us = world.now_us
        self.persisting_until_us = 0

    def now_ms(self) -> int:
        """The node's monotonic clock, which restarts from another value in each process."""
        return 5_000 * self.starts + int((self.world.now_us - self.began_us) * self.rate / 1000)

    def start(self) -> None:
        assert self.core is None
        self.starts += 1
        self.began_us = self.persisting_until_us = self.world.now_us
        self.core = ElectionCore(
            self.node_id,
            priority=self.priority,
            times=self.world.times,
            stored=self.stored,
            now_ms=self.now_ms(),
            first_number=self.starts << 20,
        )

    def view(self) -> LogView:
        world = self.world
        leader_id = world.leader_of[self.node_id]
        if world.is_raft_leader_hidden:
            leader_id = self.node_id if self.node_id in world.holders() else None
        return LogView(
            voters=tuple(world.machines),
            linked=frozenset(
                name
                for name, other in world.machines.items()
                if name != self.node_id and other.core is not None and world.is_open(self.node_id, name)
            ),
            leader_id=leader_id,
            may_vote=self.may_vote,
            is_eligible=self.is_eligible and self.may_vote and (leader_id is not None or world.is_raft_leader_hidden),
            begun=world.begun,
        )


class World:
    """The environment of the election: nodes, network, time and the Raft leader."""

    def __init__(
        self, priorities: dict[str, int], *, times: Times | None = None, rates: Iterable[float] = (), seed: int = 0
    ) -> None:
        self.times = times or Times()
        self.now_us = START_US
        self.rng = random.Random(seed)
        self.events: list[tuple[int, int, Callable[[], None]]] = []
        self.order = itertools.count()
        self.begun = 0
        self.transfers_leadership = True
        """Whether the Raft leader transfers leadership to the lease holder, whose epoch then begins."""
        self.is_raft_leader_hidden = False
        """If True, only a lease holder sees a Raft leader: itself. Then only time and rank decide about grants."""
        self.latency_us: Callable[[], int] = lambda: LATENCY_US
        self.loss = 0.0
        self.duplication = 0.0
        self.persist_takes_us: Callable[[], int] = lambda: 0
        self.cut: set[frozenset[str]] = set()
        rates = list(rates)
        self.machines = {
            name: Machine(self, name, priority, rates[place] if rates else 1.0)
            for place, (name, priority) in enumerate(priorities.items())
        }
        self.leader_of: dict[str, str | None] = dict.fromkeys(self.machines)
        self.lines: list[str] = []
        self.watchers: list[Callable[[], None]] = []
        self.granted: list[tuple[int, str, str, int, GrantReason]] = []
        """(true time, voter, candidate, epoch, reason) of each grant that a voter has persisted and sent."""

    # Changes to the Raft leader and the nodes

    def is_open(self, source: str, target: str) -> bool:
        return frozenset((source, target)) not in self.cut

    def set_raft_leader(self, leader_id: str | None, names: Iterable[str] | None = None) -> None:
        for name in names or self.machines:
            self.leader_of[name] = leader_id
        self.tick_all()

    def kill(self, name: str) -> None:
        self.machines[name].core = None

    def at(self, delay_us: int, act: Callable[[], None]) -> None:
        heapq.heappush(self.events, (self.now_us + delay_us, next(self.order), act))

    def trace(self, text: str) -> None:
        self.lines.append(f"{(self.now_us - START_US) / 1e6:.3f} {text}")

    # Running the simulation

    def tick_all(self) -> None:
        for machine in self.machines.values():
            if machine.core is not None:
                self._do(machine, machine.core.tick(machine.now_ms(), machine.view()))

    def run(self, seconds: float) -> None:
        end_us = self.now_us + round(seconds * 1e6)
        while True:
            due_us, machine = self._next_tick()
            if self.events and self.events[0][0] <= min(due_us, end_us):
                at_us, _, act = heapq.heappop(self.events)
                self.now_us = max(self.now_us, at_us)
                act()
            elif machine is not None and due_us <= end_us:
                self.now_us = max(self.now_us, due_us)
                assert machine.core is not None
                self._do(machine, machine.core.tick(machine.now_ms(), machine.view()))
            else:
                self.now_us = end_us
                return

    def _next_tick(self) -> tuple[int, Machine | None]:
        due: tuple[int, Machine | None] = (1 << 62, None)
        for machine in self.machines.values():
            if machine.core is not None:
                left_ms = max(0, machine.core.next_ms() - machine.now_ms())
                at_us = self.now_us + int(left_ms * 1000 / machine.rate) + (1 if left_ms else 0)
                if left_ms and machine.core.next_ms() == machine.now_ms():
                    at_us = self.now_us
                if at_us < due[0]:
                    due = (at_us, machine)
        return due

    def _do(self, machine: Machine, effects: Effects) -> None:
        core, starts = machine.core, machine.starts
        assert core is not None
        reason = core.grant_reason
        # Grants are persisted in order, and no message is sent before the earlier grants are durable.
        takes_us = max(0, machine.persisting_until_us - self.now_us)
        if effects.persist is not None:
            takes_us += self.persist_takes_us()
        machine.persisting_until_us = self.now_us + takes_us

        def persist_and_send() -> None:
            if machine.core is not core or machine.starts != starts:
                return
            if effects.persist is not None:
                machine.stored = effects.persist
            for to, message in effects.send:
                if isinstance(message, Granted):
                    assert reason is not None
                    self.granted.append((self.now_us, machine.node_id, to, message.epoch, reason))
                self._send(machine.node_id, to, message)

        if takes_us:
            self.at(takes_us, persist_and_send)
        else:
            persist_and_send()
        if effects.transfer_to is not None:
            self._transfer_to(effects.transfer_to)
        self._begin()
        for watch in self.watchers:
            watch()

    def _transfer_to(self, to: str) -> None:
        if self.transfers_leadership and self.machines[to].core is not None:
            self.trace(f"the log goes to {to}")
            self.set_raft_leader(to, [name for name in self.machines if name == to or self.is_open(name, to)])

    def _begin(self) -> None:
        for name, epoch in self.holders().items():
            if self.transfers_leadership and self.leader_of[name] == name and epoch > self.begun:
                self.begun = epoch
                self.trace(f"{name} begins epoch {epoch}")

    def holders(self) -> dict[str, int]:
        """The nodes that believe that they hold the lease, each with its epoch."""
        found = {}
        for name, machine in self.machines.items():
            lease = machine.core.lease(machine.now_ms()) if machine.core is not None else None
            if lease is not None:
                found[name] = lease.epoch
        return found

    def _send(self, source: str, target: str, message: Message) -> None:
        if not isinstance(message, Heartbeat | Victory):
            self.trace(f"{source} > {target} {format_message(message)}")
        for _ in range(2 if self.rng.random() < self.duplication else 1):
            if source == target or self.rng.random() >= self.loss:
                self.at(self.latency_us(), lambda: self._arrive(source, target, message))

    def _arrive(self, source: str, target: str, message: Message) -> None:
        machine = self.machines[target]
        if machine.core is None or (source != target and not self.is_open(source, target)):
            return
        before = machine.core.stage
        effects = machine.core.receive(machine.now_ms(), machine.view(), source, message)
        if machine.core.stage is Stage.HOLDING and before is not Stage.HOLDING:
            lease = machine.core.lease(machine.now_ms())
            assert lease is not None
            self.trace(f"{target} holds the lease of epoch {lease.epoch}")
        elif machine.core.stage is Stage.IDLE and before is not Stage.IDLE:
            self.trace(f"{target} stops: {machine.core.candidate.stage_reason}")
        self._do(machine, effects)


def format_message(message: Message) -> str:
    """Format a message for a trace."""
    fields = zip(message._fields, message, strict=True)
    return " ".join([type(message).__name__, *(f"{k}={v}" for k, v in fields if k != "number")])
