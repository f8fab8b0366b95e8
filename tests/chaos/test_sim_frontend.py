"""The simulator's frontend forwards and retries requests as the real API does."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from types import SimpleNamespace
from typing import cast

from chaos.checkers.history import Ending
from chaos.sim.frontend import Answer, Frontend, Request
from chaos.sim.loop import NodeLoop
from chaos.sim.net import Calls
from ringraft.consensus.base import NotLeader
from ringraft.replica.replica import Replica
from ringraft.state.model import Command, Done, Outcome, Rejected

End = Callable[[str, Answer | None], None]


class FakeCluster:
    """A fake replica and network. Two tries go to a leader that never responds, and then this node is the leader."""

    machine = None

    def __init__(self, outcome: Outcome) -> None:
        self.keys: list[str | None] = []
        self._outcome = outcome

    async def submit(self, command: Command, *, deadline_s: float) -> Outcome:
        if len(self.keys) < 2:
            raise NotLeader("n2")
        self.keys.append(command.key.key if command.key is not None else None)
        return self._outcome

    def status(self) -> SimpleNamespace:
        return SimpleNamespace(acting_leader_id="n2", epoch=(0, 1), role=None)

    def begin(self, source: str, loop: object, target: str, request: Request, end: End) -> None:
        self.keys.append(request.key)
        end("no_answer", None)


def serve(cluster: FakeCluster, request: Request) -> Answer:
    async def ask() -> Answer:
        loop = cast(NodeLoop, asyncio.get_running_loop())
        frontend = Frontend("n1", loop, cast(Replica, cluster), cast(Calls, cluster), random.Random(0), lambda *_: None)
        serving = asyncio.ensure_future(frontend.serve(request))
        while not serving.done():
            frontend.leadership_changed()
            await asyncio.sleep(0)
        return serving.result()

    return asyncio.run(ask())


def keys_used(key: str | None) -> list[str | None]:
    cluster = FakeCluster(Done({"status": "added", "work_id": "a"}))
    assert serve(cluster, Request("add", {"work_type": "selfplay"}, key)).ending is Ending.DONE
    return cluster.keys


def test_rejected_retry_without_a_key_has_an_unknown_outcome() -> None:
    """The first try may have started the item, and the lease may have expired since."""
    start = Request("start", {"work_id": "a", "token": 1}, None)
    assert serve(FakeCluster(Rejected("wrong_state", "it waits")), start).ending is Ending.UNKNOWN


def test_forwarded_request_without_a_key_gets_one_key_for_all_tries() -> None:
    keys = keys_used(None)
    assert len(keys) == 3
    assert keys[0] is not None
    assert len(set(keys)) == 1


def test_clients_idempotency_key_is_preserved() -> None:
    assert keys_used("mine") == ["mine"] * 3
