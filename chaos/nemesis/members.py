"""A fault that replaces voters through membership changes."""

from __future__ import annotations

import asyncio
import random
from dataclasses import dataclass, field
from typing import ClassVar, Self

from chaos.live.datadir import wipe
from chaos.live.environment import Ability
from chaos.live.processes import NodeProcess
from chaos.live.starvation import LoadAwareTimeout
from chaos.nemesis.base import FOLLOWER, ClusterUnderTest, Effect, Family, Harm, TargetPool, now_s

CHANGE_S = 3.0
"""The time-out of a membership change request."""
REJOIN_S = 60.0
"""The time that a node has to become a voter again, allowing for other faults."""
RETRY_S = 0.2


@dataclass(slots=True)
class Replace:
    """Removes a voter. On healing, the node is wiped and joins again."""

    targets: tuple[str, ...]

    name: ClassVar[str] = "replace"
    number: ClassVar[str] = "N20"
    family: ClassVar[Family] = Family.MEMBERSHIP
    needs: ClassVar[frozenset[Ability]] = frozenset({Ability.SIGNAL})
    harm: ClassVar[Harm] = Harm.NONE
    _node: str | None = field(default=None, init=False)
    _is_wiped: bool = field(default=False, init=False)
    _removed: int = field(default=0, init=False)
    _requested_s: float = field(default=0.0, init=False)

    @classmethod
    def generate(cls, rng: random.Random, pool: TargetPool) -> Self:
        return cls((FOLLOWER,) if rng.random() < 0.5 else pool.pick_one(rng, leader=0.5))

    async def start(self, cluster: ClusterUnderTest) -> None:
        name = (await cluster.resolve(self.targets))[0]
        if cluster.is_replaced(name):
            return
        self._node = name
        cluster.begin_replacing(name)
        self._requested_s = now_s()
        for other in [one for one in cluster.voters if one != name]:
            answer = await cluster.request(other, "DELETE", f"/raft/members/{name}", within_s=CHANGE_S)
            if answer is not None:
                self._removed = 1
                return

    async def heal(self, cluster: ClusterUnderTest) -> None:
        name, self._node = self._node, None
        if name is None:
            return
        # A removal without a response may still be in progress.
        await asyncio.sleep(0.0 if self._removed else max(0.0, self._requested_s + CHANGE_S - now_s()))
        try:
            await self._rejoin(cluster, name)
        finally:
            if self._is_wiped:
                await cluster.release(name)
            cluster.end_replacing(name)

    async def _rejoin(self, cluster: ClusterUnderTest, name: str) -> None:
        deadline = LoadAwareTimeout(REJOIN_S, cluster.pids)
        others = [one for one in cluster.voters if one != name]
        while not deadline.is_over():
            leader = await cluster.leader()
            rows = await cluster.get(leader, "/raft/members") if leader is not None else None
            roles = {row["node_id"]: row["role"] for row in rows["items"]} if rows is not None else {}
            if roles.get(name) == "voter":
                return
            if rows is not None and name not in roles:
                if not self._is_wiped:
                    self._removed = 1
                    await self._wipe(cluster, name, others)
                await cluster.request(
                    others[0], "POST", f"/raft/members/{name}", {"address": cluster.nodes[name].address}
                )
                others.append(others.pop(0))
            if self._is_wiped and not cluster.nodes[name].is_running:
                await cluster.release(name)
                cluster.hold_down(name)
            await asyncio.sleep(RETRY_S)
        cluster.failures.append(f"{name} did not rejoin as a voter within {deadline.describe()}; roles: {roles}")

    async def _wipe(self, cluster: ClusterUnderTest, name: str, others: list[str]) -> None:
        self._is_wiped = True
        node = cluster.nodes[name]
        await cluster.take_down(name)
        wipe(node.directory)
        join(node, [cluster.nodes[other].address for other in others])

    def effect(self) -> Effect:
        # A removal is correctly rejected if too few reachable voters would remain.
        return Effect(self._removed, "voters removed", "a removal may be rejected")


def join(node: NodeProcess, addresses: list[str]) -> None:
    """Make the node use ``--join`` with these addresses from its next start on."""
    known = ",".join(addresses)
    if "--peers" in node.arguments:
        place = node.arguments.index("--peers")
        node.arguments[place : place + 2] = ["--join", known]
    else:
        node.arguments[node.arguments.index("--join") + 1] = known
