"""The simulator's front does with a call what the service does."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from typing import cast

from chaos.checkers.history import Ending
from chaos.sim.frontend import Answer, Frontend, Request
from chaos.sim.loop import NodeLoop
from chaos.sim.net import Calls
from ringraft.consensus.base import NotLeader
from ringraft.replica.replica import Replica
from ringraft.state.model import Command, Done, Outcome, Rejected

End = Callable[[str, Answer | None], None]


class Leaders:
    """Another node leads and never answers; the third try finds this node leading."""

    machine = None

    def __init__(self, outcome: Outcome) -> None:
        self.keys: list[str | None] = []
        self._outcome = outcome

    async def submit(self, command: Command, *, deadline_s: float) -> Outcome:
        if len(self.keys) < 2:
            raise NotLeader("n2")
        self.keys.append(command.key.key if command.key is not None else None)
        return self._outcome

    def begin(self, source: str, loop: object, target: str, request: Request, end: End) -> None:
        self.keys.append(request.key)
        end("no_answer", None)


def answered(leaders: Leaders, request: Request) -> Answer:
    async def ask() -> Answer:
        loop = cast(NodeLoop, asyncio.get_running_loop())
        door = Frontend("n1", loop, cast(Replica, leaders), cast(Calls, leaders), random.Random(0))
        serving = asyncio.ensure_future(door.serve(request))
        while not serving.done():
            door.leadership_changed()
            await asyncio.sleep(0)
        return serving.result()

    return asyncio.run(ask())


def asked(key: str | None) -> list[str | None]:
    leaders = Leaders(Done({"status": "added", "work_id": "a"}))
    assert answered(leaders, Request("add", {"work_type": "selfplay"}, key)).ending is Ending.DONE
    return leaders.keys


def test_the_refusal_of_a_repeat_without_a_key_says_that_nobody_knows() -> None:
    """The first try may have started the item, and its lease be over."""
    start = Request("start", {"work_id": "a", "token": 1}, None)
    assert answered(Leaders(Rejected("wrong_state", "it waits")), start).ending is Ending.UNKNOWN


def test_a_call_without_a_key_that_is_passed_on_gets_one_for_all_its_tries() -> None:
    keys = asked(None)
    assert len(keys) == 3
    assert keys[0] is not None
    assert len(set(keys)) == 1


def test_a_callers_key_stays() -> None:
    assert asked("mine") == ["mine"] * 3
