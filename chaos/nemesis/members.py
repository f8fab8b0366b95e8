"""A fault that replaces voters through membership changes."""

from __future__ import annotations

import asyncio
import random
from dataclasses import dataclass, field
from typing import ClassVar, Self

from chaos.live.cores import LoadAwareTimeout
from chaos.live.datadir import wipe
from chaos.live.environment import Ability
from chaos.live.processes import NodeProcess
from chaos.nemesis.base import FOLLOWER, Arena, Effect, Family, Harm, Scene, now_s

CHANGE_S = 3.0
"""The time-out of a membership change request."""
BACK_S = 60.0
"""The time that a node has to become a voter again, allowing for other faults."""
AGAIN_S = 0.2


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
    _is_empty: bool = field(default=False, init=False)
    _removed: int = field(default=0, init=False)
    _asked_s: float = field(default=0.0, init=False)

    @classmethod
    def drawn(cls, rng: random.Random, scene: Scene) -> Self:
        return cls((FOLLOWER,) if rng.random() < 0.5 else scene.one(rng, leader=0.5))

    async def start(self, arena: Arena) -> None:
        name = (await arena.resolve(self.targets))[0]
        if arena.is_replaced(name):
            return
        self._node = name
        arena.begin_replacing(name)
        self._asked_s = now_s()
        for other in [one for one in arena.voters if one != name]:
            answer = await arena.ask(other, "DELETE", f"/raft/members/{name}", within_s=CHANGE_S)
            if answer is not None:
                self._removed = 1
                return

    async def heal(self, arena: Arena) -> None:
        name, self._node = self._node, None
        if name is None:
            return
        # A removal without a response may still be in progress.
        await asyncio.sleep(0.0 if self._removed else max(0.0, self._asked_s + CHANGE_S - now_s()))
        try:
            await self._back(arena, name)
        finally:
            if self._is_empty:
                await arena.let_go(name)
            arena.end_replacing(name)

    async def _back(self, arena: Arena, name: str) -> None:
        patience = LoadAwareTimeout(BACK_S, arena.pids)
        others = [one for one in arena.voters if one != name]
        while not patience.is_over():
            leader = await arena.leader()
            rows = await arena.get(leader, "/raft/members") if leader is not None else None
            roles = {row["node_id"]: row["role"] for row in rows["items"]} if rows is not None else {}
            if roles.get(name) == "voter":
                return
            if rows is not None and name not in roles:
                if not self._is_empty:
                    self._removed = 1
                    await self._empty(arena, name, others)
                await arena.ask(others[0], "POST", f"/raft/members/{name}", {"address": arena.nodes[name].address})
                others.append(others.pop(0))
            if self._is_empty and not arena.nodes[name].is_running:
                await arena.let_go(name)
                arena.hold_down(name)
            await asyncio.sleep(AGAIN_S)
        arena.faults.append(f"{name} did not rejoin as a voter within {patience.told()}; roles: {roles}")

    async def _empty(self, arena: Arena, name: str, others: list[str]) -> None:
        self._is_empty = True
        node = arena.nodes[name]
        await arena.take_down(name)
        wipe(node.directory)
        join(node, [arena.nodes[other].address for other in others])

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
