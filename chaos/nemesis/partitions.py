"""Network partitions. Each counts the packets that it drops."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import random
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import ClassVar, Literal, Self

from chaos.live.environment import Ability
from chaos.live.network import Direction
from chaos.nemesis.base import LEADER, Arena, Effect, EffectCounter, Family, Harm, Scene, short

CUT = frozenset({Ability.CUT})
Shape = Literal["isolate", "halves", "ring", "bridge", "link"]
NodeRoute = Literal["both", "in", "out"]


@dataclass(slots=True)
class Cut:
    """The directions that a partition blocks, and the number of packets dropped."""

    ways: list[Direction] = field(default_factory=list)
    packets: int = 0
    excuses: list[str] = field(default_factory=list)
    _before: int = 0
    is_on: bool = False

    async def on(self, arena: Arena) -> None:
        self._before = await self._dropped(arena)
        await arena.environment.network.cut(self.ways)
        self.is_on = True
        # A link may be idle for seconds, so send a probe to prove that it is cut.
        if not await arena.environment.network.probe(self.ways):
            self.excuses.append("no probe could be sent, because the interfaces were down")

    async def off(self, arena: Arena) -> None:
        if self.is_on:
            self.is_on = False
            # Count before healing, to exclude what a later cut of the same links drops.
            self.packets += await self._dropped(arena) - self._before
            await arena.environment.network.heal(self.ways)

    async def _dropped(self, arena: Arena) -> int:
        dropped = await arena.environment.network.dropped()
        return sum(dropped.get(way, 0) for way in self.ways)

    def effect(self) -> Effect:
        return Effect(self.packets, "packets dropped", "; ".join(dict.fromkeys(self.excuses)))


def both(ones: Iterable[str], others: Iterable[str]) -> list[Direction]:
    """Return both directions of every link between the two groups."""
    pairs = list(itertools.product(ones, others))
    return pairs + [(b, a) for a, b in pairs]


@dataclass(slots=True)
class Isolate:
    """Isolates one node from all others, in one direction or both."""

    targets: tuple[str, ...] = (LEADER,)
    way: NodeRoute = "both"

    name: ClassVar[str] = "isolate"
    number: ClassVar[str] = "N3, N7"
    family: ClassVar[Family] = Family.PARTITION
    needs: ClassVar[frozenset[Ability]] = CUT
    harm: ClassVar[Harm] = Harm.NONE
    _cut: Cut = field(default_factory=Cut, init=False)

    @classmethod
    def drawn(cls, rng: random.Random, scene: Scene) -> Self:
        return cls(scene.one(rng, leader=0.7), rng.choice(("both", "both", "in", "out")))

    async def start(self, arena: Arena) -> None:
        chosen = await arena.resolve(self.targets)
        others = [name for name in arena.nodes if name not in chosen]
        if self.way != "in":
            self._cut.ways += itertools.product(chosen, others)
        if self.way != "out":
            self._cut.ways += itertools.product(others, chosen)
        await self._cut.on(arena)

    async def heal(self, arena: Arena) -> None:
        await self._cut.off(arena)

    def effect(self) -> Effect:
        return self._cut.effect()


@dataclass(slots=True)
class Reject:
    """A firewall resets peer connections to one node and drops its packets to peers. Clients still reach it.

    The peers consider the node dead and elect a new leader at once. The node considers itself the leader until an
    election time-out has passed.
    """

    targets: tuple[str, ...] = (LEADER,)

    name: ClassVar[str] = "reject"
    number: ClassVar[str] = "N3, N9"
    family: ClassVar[Family] = Family.PARTITION
    needs: ClassVar[frozenset[Ability]] = CUT
    harm: ClassVar[Harm] = Harm.NONE
    _tables: dict[str, str] = field(default_factory=dict, init=False)
    _bites: EffectCounter = field(default_factory=lambda: EffectCounter("packets rejected or dropped"), init=False)

    @classmethod
    def drawn(cls, rng: random.Random, scene: Scene) -> Self:
        return cls(scene.one(rng, leader=0.8))

    async def start(self, arena: Arena) -> None:
        network = arena.environment.network
        for name in await arena.resolve(self.targets):
            others = [other for other in arena.nodes if other != name]
            self._tables[name] = await network.reject(name, others)
            if not arena.nodes[name].is_ready or arena.is_paused(name):
                self._bites.excuses.append(f"{name} was down or paused")
            # Otherwise the peers would notice only at their next write.
            await asyncio.gather(*(network.reset(other, [name]) for other in others))

    async def heal(self, arena: Arena) -> None:
        while self._tables:
            self._bites.count += await arena.environment.network.accept(*self._tables.popitem())

    def effect(self) -> Effect:
        return self._bites.effect()


@dataclass(slots=True)
class Halves:
    """Partitions the cluster into two sides. Workers may be on either side."""

    side: tuple[str, ...]

    name: ClassVar[str] = "halves"
    number: ClassVar[str] = "N4"
    family: ClassVar[Family] = Family.PARTITION
    needs: ClassVar[frozenset[Ability]] = CUT
    harm: ClassVar[Harm] = Harm.NONE
    _cut: Cut = field(default_factory=Cut, init=False)

    @classmethod
    def drawn(cls, rng: random.Random, scene: Scene) -> Self:
        count = max(1, len(scene.voters) // 2)
        workers = [name for name in scene.workers if rng.random() < 0.5]
        return cls(tuple(sorted(rng.sample(list(scene.voters), count)) + workers))

    async def start(self, arena: Arena) -> None:
        self._cut.ways = both(self.side, [name for name in arena.nodes if name not in self.side])
        await self._cut.on(arena)

    async def heal(self, arena: Arena) -> None:
        await self._cut.off(arena)

    def effect(self) -> Effect:
        return self._cut.effect()


@dataclass(slots=True)
class Ring:
    """Connects each voter only to its neighbours in a ring. With five voters, each still sees a majority."""

    order: tuple[str, ...]

    name: ClassVar[str] = "ring"
    number: ClassVar[str] = "N5"
    family: ClassVar[Family] = Family.PARTITION
    needs: ClassVar[frozenset[Ability]] = CUT
    harm: ClassVar[Harm] = Harm.NONE
    _cut: Cut = field(default_factory=Cut, init=False)

    @classmethod
    def drawn(cls, rng: random.Random, scene: Scene) -> Self:
        return cls(tuple(rng.sample(list(scene.voters), len(scene.voters))))

    async def start(self, arena: Arena) -> None:
        self._cut.ways = apart(self.order, reach=len(self.order) // 4)
        await self._cut.on(arena)

    async def heal(self, arena: Arena) -> None:
        await self._cut.off(arena)

    def effect(self) -> Effect:
        return self._cut.effect()


def apart(order: Sequence[str], reach: int) -> list[Direction]:
    """Return the directions between nodes that are more than ``reach`` apart in the ring.

    In a ring of three all nodes are neighbours, so the link between the first and the last is cut.
    """
    count = len(order)
    if count == 3:
        return both(order[:1], order[2:])
    far = [
        (a, b)
        for (i, a), (j, b) in itertools.permutations(enumerate(order), 2)
        if min((i - j) % count, (j - i) % count) > reach
    ]
    return far or list(itertools.permutations(order, 2))


@dataclass(slots=True)
class Bridge:
    """Partitions the voters into two sides that only one voter connects."""

    order: tuple[str, ...]
    """The first voter is the bridge. The others alternate between the sides."""

    name: ClassVar[str] = "bridge"
    number: ClassVar[str] = "N6"
    family: ClassVar[Family] = Family.PARTITION
    needs: ClassVar[frozenset[Ability]] = CUT
    harm: ClassVar[Harm] = Harm.NONE
    _cut: Cut = field(default_factory=Cut, init=False)

    @classmethod
    def drawn(cls, rng: random.Random, scene: Scene) -> Self:
        return cls(tuple(rng.sample(list(scene.voters), len(scene.voters))))

    async def start(self, arena: Arena) -> None:
        sides = self.order[1:]
        self._cut.ways = both(sides[::2], sides[1::2])
        await self._cut.on(arena)

    async def heal(self, arena: Arena) -> None:
        await self._cut.off(arena)

    def effect(self) -> Effect:
        return self._cut.effect()


@dataclass(slots=True)
class FlappingLink:
    """Repeatedly cuts and heals one link, in one direction or both."""

    first: str
    second: str
    period_s: float
    way: NodeRoute = "both"

    name: ClassVar[str] = "flapping_link"
    number: ClassVar[str] = "N8"
    family: ClassVar[Family] = Family.PARTITION
    needs: ClassVar[frozenset[Ability]] = CUT
    harm: ClassVar[Harm] = Harm.NONE
    _cut: Cut = field(default_factory=Cut, init=False)
    _task: asyncio.Task[None] | None = field(default=None, init=False)
    _is_over: asyncio.Event = field(default_factory=asyncio.Event, init=False)

    @classmethod
    def drawn(cls, rng: random.Random, scene: Scene) -> Self:
        first = LEADER if rng.random() < 0.6 else rng.choice(list(scene.voters))
        second = rng.choice([name for name in scene.voters if name != first] or list(scene.voters))
        return cls(first, second, short(rng, 0.1, 2.0), rng.choice(("both", "out", "in")))

    async def start(self, arena: Arena) -> None:
        first = (await arena.resolve([self.first]))[0]
        second = self.second
        if first == second:
            second = arena.rng.choice([name for name in arena.voters if name != first])
        ways = {"out": [(first, second)], "in": [(second, first)], "both": both([first], [second])}
        self._cut.ways = ways[self.way]
        await self._cut.on(arena)
        self._task = asyncio.create_task(self._flap(arena))

    async def _flap(self, arena: Arena) -> None:
        for change in itertools.cycle((self._cut.off, self._cut.on)):
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(self.period_s / 2):
                    await self._is_over.wait()
                return
            await change(arena)

    async def heal(self, arena: Arena) -> None:
        # Do not cancel the task: an interrupted change could leave the link cut.
        self._is_over.set()
        if self._task is not None:
            await asyncio.gather(self._task, return_exceptions=True)
        await self._cut.off(arena)

    def effect(self) -> Effect:
        return self._cut.effect()


@dataclass(slots=True)
class CableOut:
    """Takes a node's interface down, so its own sends fail at once."""

    targets: tuple[str, ...]

    name: ClassVar[str] = "cable_out"
    number: ClassVar[str] = "N3"
    family: ClassVar[Family] = Family.PARTITION
    needs: ClassVar[frozenset[Ability]] = CUT
    harm: ClassVar[Harm] = Harm.NONE
    _held: list[str] = field(default_factory=list, init=False)
    _count: int = field(default=0, init=False)

    @classmethod
    def drawn(cls, rng: random.Random, scene: Scene) -> Self:
        return cls(scene.one(rng))

    async def start(self, arena: Arena) -> None:
        for name in await arena.resolve(self.targets):
            self._held.append(name)
            self._count += await arena.environment.network.plug(name, is_in=False)

    async def heal(self, arena: Arena) -> None:
        while self._held:
            await arena.environment.network.plug(self._held.pop(), is_in=True)

    def effect(self) -> Effect:
        return Effect(self._count, "interfaces down")
