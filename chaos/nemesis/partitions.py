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
from chaos.nemesis.base import LEADER, ClusterUnderTest, Effect, EffectCounter, Family, Harm, TargetPool, skewed_low

CUT = frozenset({Ability.CUT})
Shape = Literal["isolate", "halves", "ring", "bridge", "link"]
LinkDirection = Literal["both", "in", "out"]


@dataclass(slots=True)
class Cut:
    """The directions that a partition blocks, and the number of packets dropped."""

    ways: list[Direction] = field(default_factory=list)
    packets: int = 0
    reasons: list[str] = field(default_factory=list)
    _before: int = 0
    is_on: bool = False

    async def on(self, cluster: ClusterUnderTest) -> None:
        self._before = await self._dropped(cluster)
        await cluster.environment.network.cut(self.ways)
        self.is_on = True
        # A link may be idle for seconds, so send a probe to prove that it is cut.
        if not await cluster.environment.network.probe(self.ways):
            self.reasons.append("no probe could be sent, because the interfaces were down")

    async def off(self, cluster: ClusterUnderTest) -> None:
        if self.is_on:
            self.is_on = False
            # Count before healing, to exclude what a later cut of the same links drops.
            self.packets += await self._dropped(cluster) - self._before
            await cluster.environment.network.heal(self.ways)

    async def _dropped(self, cluster: ClusterUnderTest) -> int:
        dropped = await cluster.environment.network.dropped()
        return sum(dropped.get(way, 0) for way in self.ways)

    def effect(self) -> Effect:
        return Effect(self.packets, "packets dropped", "; ".join(dict.fromkeys(self.reasons)))


def links_between(ones: Iterable[str], others: Iterable[str]) -> list[Direction]:
    """Return both directions of every link between the two groups."""
    pairs = list(itertools.product(ones, others))
    return pairs + [(b, a) for a, b in pairs]


@dataclass(slots=True)
class Isolate:
    """Isolates one node from all others, in one direction or both."""

    targets: tuple[str, ...] = (LEADER,)
    way: LinkDirection = "both"

    name: ClassVar[str] = "isolate"
    number: ClassVar[str] = "N3, N7"
    family: ClassVar[Family] = Family.PARTITION
    needs: ClassVar[frozenset[Ability]] = CUT
    harm: ClassVar[Harm] = Harm.NONE
    _cut: Cut = field(default_factory=Cut, init=False)

    @classmethod
    def generate(cls, rng: random.Random, pool: TargetPool) -> Self:
        return cls(pool.pick_one(rng, leader=0.7), rng.choice(("both", "both", "in", "out")))

    async def start(self, cluster: ClusterUnderTest) -> None:
        chosen = await cluster.resolve(self.targets)
        others = [name for name in cluster.nodes if name not in chosen]
        if self.way != "in":
            self._cut.ways += itertools.product(chosen, others)
        if self.way != "out":
            self._cut.ways += itertools.product(others, chosen)
        await self._cut.on(cluster)

    async def heal(self, cluster: ClusterUnderTest) -> None:
        await self._cut.off(cluster)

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
    _counter: EffectCounter = field(default_factory=lambda: EffectCounter("packets rejected or dropped"), init=False)

    @classmethod
    def generate(cls, rng: random.Random, pool: TargetPool) -> Self:
        return cls(pool.pick_one(rng, leader=0.8))

    async def start(self, cluster: ClusterUnderTest) -> None:
        network = cluster.environment.network
        for name in await cluster.resolve(self.targets):
            others = [other for other in cluster.nodes if other != name]
            self._tables[name] = await network.reject(name, others)
            if not cluster.nodes[name].is_ready or cluster.is_paused(name):
                self._counter.reasons.append(f"{name} was down or paused")
            # Otherwise the peers would notice only at their next write.
            await asyncio.gather(*(network.reset(other, [name]) for other in others))

    async def heal(self, cluster: ClusterUnderTest) -> None:
        while self._tables:
            self._counter.count += await cluster.environment.network.accept(*self._tables.popitem())

    def effect(self) -> Effect:
        return self._counter.effect()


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
    def generate(cls, rng: random.Random, pool: TargetPool) -> Self:
        count = max(1, len(pool.voters) // 2)
        workers = [name for name in pool.workers if rng.random() < 0.5]
        return cls(tuple(sorted(rng.sample(list(pool.voters), count)) + workers))

    async def start(self, cluster: ClusterUnderTest) -> None:
        self._cut.ways = links_between(self.side, [name for name in cluster.nodes if name not in self.side])
        await self._cut.on(cluster)

    async def heal(self, cluster: ClusterUnderTest) -> None:
        await self._cut.off(cluster)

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
    def generate(cls, rng: random.Random, pool: TargetPool) -> Self:
        return cls(tuple(rng.sample(list(pool.voters), len(pool.voters))))

    async def start(self, cluster: ClusterUnderTest) -> None:
        self._cut.ways = distant_links(self.order, reach=len(self.order) // 4)
        await self._cut.on(cluster)

    async def heal(self, cluster: ClusterUnderTest) -> None:
        await self._cut.off(cluster)

    def effect(self) -> Effect:
        return self._cut.effect()


def distant_links(order: Sequence[str], reach: int) -> list[Direction]:
    """Return the directions between nodes that are more than ``reach`` apart in the ring.

    In a ring of three all nodes are neighbours, so the link between the first and the last is cut.
    """
    count = len(order)
    if count == 3:
        return links_between(order[:1], order[2:])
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
    def generate(cls, rng: random.Random, pool: TargetPool) -> Self:
        return cls(tuple(rng.sample(list(pool.voters), len(pool.voters))))

    async def start(self, cluster: ClusterUnderTest) -> None:
        sides = self.order[1:]
        self._cut.ways = links_between(sides[::2], sides[1::2])
        await self._cut.on(cluster)

    async def heal(self, cluster: ClusterUnderTest) -> None:
        await self._cut.off(cluster)

    def effect(self) -> Effect:
        return self._cut.effect()


@dataclass(slots=True)
class FlappingLink:
    """Repeatedly cuts and heals one link, in one direction or both."""

    first: str
    second: str
    period_s: float
    way: LinkDirection = "both"

    name: ClassVar[str] = "flapping_link"
    number: ClassVar[str] = "N8"
    family: ClassVar[Family] = Family.PARTITION
    needs: ClassVar[frozenset[Ability]] = CUT
    harm: ClassVar[Harm] = Harm.NONE
    _cut: Cut = field(default_factory=Cut, init=False)
    _task: asyncio.Task[None] | None = field(default=None, init=False)
    _is_over: asyncio.Event = field(default_factory=asyncio.Event, init=False)

    @classmethod
    def generate(cls, rng: random.Random, pool: TargetPool) -> Self:
        first = LEADER if rng.random() < 0.6 else rng.choice(list(pool.voters))
        second = rng.choice([name for name in pool.voters if name != first] or list(pool.voters))
        return cls(first, second, skewed_low(rng, 0.1, 2.0), rng.choice(("both", "out", "in")))

    async def start(self, cluster: ClusterUnderTest) -> None:
        first = (await cluster.resolve([self.first]))[0]
        second = self.second
        if first == second:
            second = cluster.rng.choice([name for name in cluster.voters if name != first])
        ways = {"out": [(first, second)], "in": [(second, first)], "both": links_between([first], [second])}
        self._cut.ways = ways[self.way]
        await self._cut.on(cluster)
        self._task = asyncio.create_task(self._flap(cluster))

    async def _flap(self, cluster: ClusterUnderTest) -> None:
        for change in itertools.cycle((self._cut.off, self._cut.on)):
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(self.period_s / 2):
                    await self._is_over.wait()
                return
            await change(cluster)

    async def heal(self, cluster: ClusterUnderTest) -> None:
        # Do not cancel the task: an interrupted change could leave the link cut.
        self._is_over.set()
        if self._task is not None:
            await asyncio.gather(self._task, return_exceptions=True)
        await self._cut.off(cluster)

    def effect(self) -> Effect:
        return self._cut.effect()


@dataclass(slots=True)
class InterfaceDown:
    """Takes a node's interface down, so its own sends fail at once."""

    targets: tuple[str, ...]

    name: ClassVar[str] = "cable_out"
    number: ClassVar[str] = "N3"
    family: ClassVar[Family] = Family.PARTITION
    needs: ClassVar[frozenset[Ability]] = CUT
    harm: ClassVar[Harm] = Harm.NONE
    _affected: list[str] = field(default_factory=list, init=False)
    _count: int = field(default=0, init=False)

    @classmethod
    def generate(cls, rng: random.Random, pool: TargetPool) -> Self:
        return cls(pool.pick_one(rng))

    async def start(self, cluster: ClusterUnderTest) -> None:
        for name in await cluster.resolve(self.targets):
            self._affected.append(name)
            self._count += await cluster.environment.network.plug(name, is_in=False)

    async def heal(self, cluster: ClusterUnderTest) -> None:
        while self._affected:
            await cluster.environment.network.plug(self._affected.pop(), is_in=True)

    def effect(self) -> Effect:
        return Effect(self._count, "interfaces down")
