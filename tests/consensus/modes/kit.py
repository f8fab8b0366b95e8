"""Election cores on one virtual clock: nodes with clocks of their own rate, a network, a log whose leader is told."""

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
"""All instants of the world are true microseconds."""
START_US = 10_000_000


class Machine:
    """A node's durable part and its clock."""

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
        self.keeps_until_us = 0

    def now_ms(self) -> int:
        """A monotonic clock that begins anew with each process, as far as others can tell."""
        return 5_000 * self.starts + int((self.world.now_us - self.began_us) * self.rate / 1000)

    def start(self) -> None:
        assert self.core is None
        self.starts += 1
        self.began_us = self.keeps_until_us = self.world.now_us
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
        if world.is_log_mute:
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
            is_eligible=self.is_eligible and self.may_vote and (leader_id is not None or world.is_log_mute),
            begun=world.begun,
        )


class World:
    """Everything that the cores do not decide themselves."""

    def __init__(
        self, priorities: dict[str, int], *, times: Times | None = None, rates: Iterable[float] = (), seed: int = 0
    ) -> None:
        self.times = times or Times()
        self.now_us = START_US
        self.rng = random.Random(seed)
        self.events: list[tuple[int, int, Callable[[], None]]] = []
        self.order = itertools.count()
        self.begun = 0
        self.hands_over = True
        """The log's leader lets the holder have the log, and its epoch begins there."""
        self.is_log_mute = False
        """Nobody hears who leads the log, and a holder believes that it does: time and rank alone decide."""
        self.latency_us: Callable[[], int] = lambda: LATENCY_US
        self.loss = 0.0
        self.twice = 0.0
        self.keep_takes_us: Callable[[], int] = lambda: 0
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
        """(true instant, voter, candidate, epoch, ground) of what a voter has told, and so made durable."""

    # What the log and the machines do

    def is_open(self, source: str, target: str) -> bool:
        return frozenset((source, target)) not in self.cut

    def log_led_by(self, leader_id: str | None, names: Iterable[str] | None = None) -> None:
        for name in names or self.machines:
            self.leader_of[name] = leader_id
        self.look()

    def kill(self, name: str) -> None:
        self.machines[name].core = None

    def at(self, delay_us: int, act: Callable[[], None]) -> None:
        heapq.heappush(self.events, (self.now_us + delay_us, next(self.order), act))

    def tell(self, text: str) -> None:
        self.lines.append(f"{(self.now_us - START_US) / 1e6:.3f} {text}")

    # What drives it

    def look(self) -> None:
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
        ground = core.grant_reason
        # What is kept is kept in order, and nothing leaves before what was to be kept earlier.
        takes_us = max(0, machine.keeps_until_us - self.now_us)
        if effects.persist is not None:
            takes_us += self.keep_takes_us()
        machine.keeps_until_us = self.now_us + takes_us

        def leave() -> None:
            if machine.core is not core or machine.starts != starts:
                return
            if effects.persist is not None:
                machine.stored = effects.persist
            for to, message in effects.send:
                if isinstance(message, Granted):
                    assert ground is not None
                    self.granted.append((self.now_us, machine.node_id, to, message.epoch, ground))
                self._send(machine.node_id, to, message)

        if takes_us:
            self.at(takes_us, leave)
        else:
            leave()
        if effects.transfer_to is not None:
            self._transfer_to(effects.transfer_to)
        self._begin()
        for watch in self.watchers:
            watch()

    def _transfer_to(self, to: str) -> None:
        if self.hands_over and self.machines[to].core is not None:
            self.tell(f"the log goes to {to}")
            self.log_led_by(to, [name for name in self.machines if name == to or self.is_open(name, to)])

    def _begin(self) -> None:
        for name, epoch in self.holders().items():
            if self.hands_over and self.leader_of[name] == name and epoch > self.begun:
                self.begun = epoch
                self.tell(f"{name} begins epoch {epoch}")

    def holders(self) -> dict[str, int]:
        """Who believes that it holds the lease, under which epoch."""
        found = {}
        for name, machine in self.machines.items():
            lease = machine.core.lease(machine.now_ms()) if machine.core is not None else None
            if lease is not None:
                found[name] = lease.epoch
        return found

    def _send(self, source: str, target: str, message: Message) -> None:
        if not isinstance(message, Heartbeat | Victory):
            self.tell(f"{source} > {target} {announcement(message)}")
        for _ in range(2 if self.rng.random() < self.twice else 1):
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
            self.tell(f"{target} holds the lease of epoch {lease.epoch}")
        elif machine.core.stage is Stage.IDLE and before is not Stage.IDLE:
            self.tell(f"{target} stops: {machine.core.candidate.stage_reason}")
        self._do(machine, effects)


def announcement(message: Message) -> str:
    """A message as a trace has it."""
    fields = zip(message._fields, message, strict=True)
    return " ".join([type(message).__name__, *(f"{k}={v}" for k, v in fields if k != "number")])
