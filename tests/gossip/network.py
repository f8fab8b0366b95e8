"""A simulated network of gossip cores on a virtual clock. Messages are encoded, and may be lost or duplicated."""

from __future__ import annotations

import heapq
import itertools
import json
import random
from collections.abc import Callable, Mapping
from typing import Any

from ringraft.gossip.core import Gossip, Send
from ringraft.gossip.wire import Message, dump, parse

TICK_S = 0.1


class Network:
    """Nodes that tick ten times a second and whose messages take a few milliseconds."""

    def __init__(
        self, count: int, seed: int = 1, *, loss: float = 0.0, twice: float = 0.0, delay_s: float = 0.002
    ) -> None:
        self.rng = random.Random(seed)
        self.loss, self.twice, self.delay_s = loss, twice, delay_s
        self.now_s = 0.0
        self.bytes = 0
        self.messages = 0
        self.down: set[str] = set()
        self.cut: set[tuple[str, str]] = set()
        self.incarnations = {f"n{number}": 1 for number in range(count)}
        self.nodes: dict[str, Gossip] = {}
        self._numbers = itertools.count()
        self._due: list[tuple[float, int, Callable[[], None]]] = []
        for node_id in self.incarnations:
            self.start(node_id)

    def start(self, node_id: str) -> None:
        """Start or restart a node with empty state and its current incarnation."""
        self.down.discard(node_id)
        self.nodes[node_id] = Gossip(node_id, self.incarnations[node_id], random.Random(self.rng.random()))
        self._at(self.now_s + self.rng.uniform(0, TICK_S), lambda: self._tick(node_id, self.nodes[node_id]))
        self.nodes[node_id].publish({"resources": {"cpu_percent": 0.0}}, self.now_s)

    def restart(self, node_id: str) -> None:
        """Restart a node with the next incarnation."""
        self.incarnations[node_id] += 1
        self.start(node_id)

    def run(self, seconds: float, until: Callable[[], bool] | None = None) -> float:
        """Advance the clock by ``seconds``, or until ``until`` returns True. Return the time that passed."""
        begun_s, end_s = self.now_s, self.now_s + seconds
        while self._due and self._due[0][0] <= end_s:
            self.now_s, _, step = heapq.heappop(self._due)
            step()
            if until is not None and until():
                return self.now_s - begun_s
        assert until is None, f"not reached within {seconds} s"
        self.now_s = end_s
        return seconds

    def agree(self) -> bool:
        """Return True if all running nodes hold the same versions."""
        return len({node.summary() for n, node in self.nodes.items() if n not in self.down}) == 1

    def contents(self, node_id: str) -> dict[str, Mapping[str, Any]]:
        """Return each running node's copy of the entry of ``node_id``."""
        return {n: node.content(node_id) for n, node in self.nodes.items() if n not in self.down}

    def _at(self, when_s: float, step: Callable[[], None]) -> None:
        heapq.heappush(self._due, (when_s, next(self._numbers), step))

    def _tick(self, node_id: str, node: Gossip) -> None:
        if self.nodes[node_id] is not node or node_id in self.down:
            return
        node.set_members(self.incarnations, self.now_s)
        for send in node.tick(self.now_s, [n for n in self.nodes if n != node_id]):
            self._ask(node_id, node, send)
        self._at(self.now_s + TICK_S, lambda: self._tick(node_id, node))

    def _copies(self, one: str, other: str) -> list[float]:
        """Return the arrival times of a message: none if it is lost, and two if it is duplicated."""
        if one in self.down or other in self.down or (one, other) in self.cut or self.rng.random() < self.loss:
            return []
        count = 2 if self.rng.random() < self.twice else 1
        return [self.now_s + self.delay_s * self.rng.uniform(0.5, 20 if self.twice else 1.5) for _ in range(count)]

    def _count(self, message: Message) -> Message:
        raw = dump(message)
        self.bytes += len(raw)
        self.messages += 1
        return parse(json.loads(raw))

    def _ask(self, node_id: str, node: Gossip, send: Send) -> None:
        message = self._count(send.message)
        arrivals = self._copies(node_id, send.to)
        if not arrivals:
            node.failed(send.to)
        for when_s in arrivals:
            self._at(when_s, lambda: self._deliver(node_id, node, send.to, message))

    def _deliver(self, asker: str, node: Gossip, to: str, message: Message) -> None:
        if to in self.down:
            return
        answer = self._count(self.nodes[to].receive(message, self.now_s))
        for when_s in self._copies(to, asker):
            self._at(when_s, lambda: self._answer(asker, node, to, answer))

    def _answer(self, asker: str, node: Gossip, to: str, answer: Message) -> None:
        if self.nodes[asker] is node and asker not in self.down:
            for send in node.answered(to, answer, self.now_s):
                self._ask(asker, node, send)
