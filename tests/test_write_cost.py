"""Counts the Python calls that one item costs from its add to its completion.

The speed of writes is limited by CPU time in Python, and is lost a few calls at a time. Unlike a time, the count is the
same on every machine and in every run.
"""

from __future__ import annotations

import gc
import sys
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from types import CodeType
from typing import Any

import pytest

import ringraft
from bench.peers import PAYLOAD, batch_lifecycle, one_lifecycle
from ringraft.client import Client
from ringraft.state.commands import Add, Claim, Complete
from ringraft.state.model import Command, Key, NewItem
from tests.api.fake_node import SECRET, one_node
from tests.consensus.raft_kit import cluster, run
from tests.waiting import advance

CALLS = {"one item at a time": 400, "batches of 100": 117, "three voters": 2063}
"""The calls of ringraft's own functions for each item."""
SLACK = 0.03
"""The share by which a count may differ, so that not every change has to edit this file."""

PACKAGE = f"{Path(ringraft.__file__).parent}/"
INLINED = ("<listcomp>", "<dictcomp>", "<setcomp>")
"""These are calls only before Python 3.12."""
WARM_UPS = 2
"""Rounds that fill the caches, whatever other tests have left in them."""


@contextmanager
def counting() -> Iterator[Counter[CodeType]]:
    calls: Counter[CodeType] = Counter()

    def count(frame: Any, event: str, _: Any) -> None:
        if event == "call":
            calls[frame.f_code] += 1

    # A collection would run the finalizers of other tests' objects.
    was_enabled, before = gc.isenabled(), sys.getprofile()
    gc.disable()
    sys.setprofile(count)
    try:
        yield calls
    finally:
        sys.setprofile(before)
        if was_enabled:
            gc.enable()


async def calls_per_item(lifecycle: Callable[[], Awaitable[int]], rounds: int) -> dict[str, float]:
    for _ in range(WARM_UPS):
        await lifecycle()
    with counting() as calls:
        items = sum([await lifecycle() for _ in range(rounds)])
    found: Counter[str] = Counter()
    for code, count in calls.items():
        if code.co_filename.startswith(PACKAGE) and code.co_name not in INLINED:
            found[f"{code.co_filename.removeprefix(PACKAGE)} {code.co_qualname}"] += count
    return {name: count / items for name, count in sorted(found.items())}


def check(name: str, calls: dict[str, float]) -> None:
    total, expected = sum(calls.values()), CALLS[name]
    print("\n".join(f"{count:8.2f} {function}" for function, count in calls.items()))
    found = f"{name}: an item takes {total:.1f} calls, and CALLS has {expected}."
    assert total <= expected * (1 + SLACK), (
        f"{found} To see which are new, run this test with -s before and after your change, and compare the lists. "
        "Skip them for items that do not use your feature. If every item needs them, raise the number, and give the "
        "figures of `python -m bench.peers` in the commit."
    )
    assert total >= expected * (1 - SLACK), f"{found} Lower the number, so that the gain is kept."


@pytest.mark.parametrize(("name", "per_call", "rounds"), [("one item at a time", 1, 10), ("batches of 100", 100, 1)])
async def test_calls_from_the_stream_to_the_state(name: str, per_call: int, rounds: int) -> None:
    async with one_node() as node, Client([node.url], token=SECRET) as client, client.stream() as stream:
        node.metrics.follow_items(node.replica.machine.tables.item)
        node.replica.listen(node.metrics.applied)

        def lifecycle() -> Awaitable[int]:
            return one_lifecycle(stream.call, "w1") if per_call == 1 else batch_lifecycle(stream.call, "w1", per_call)

        calls = await calls_per_item(lifecycle, rounds)
    # The client has a timer on real time.
    check(name, {function: count for function, count in calls.items() if not function.startswith("client/")})


def test_calls_from_a_proposal_to_the_state_of_three_voters() -> None:
    async def scenario() -> dict[str, float]:
        async with cluster(3) as voters:
            await voters.write("first")
            await voters.converged()
            leader, keys = voters.consensus[await voters.leader()], map(str, range(1000))

            async def write(op: Any, *, is_keyed: bool) -> Any:
                key = Key("admin", next(keys), b"") if is_keyed else None
                return (await leader.propose(Command(op, key), deadline_s=30)).value

            async def lifecycle() -> int:
                await write(Add(NewItem("bench", PAYLOAD)), is_keyed=True)
                got = await write(Claim("w1", None, 1, None, None), is_keyed=True)
                await write(Complete(got["claimed"][0], got["tokens"][0]), is_keyed=False)
                return 1

            async def lifecycles() -> int:
                done = sum([await lifecycle() for _ in range(10)])
                await advance(0.01)  # The followers apply the last entries.
                return done

            return await calls_per_item(lifecycles, 2)

    check("three voters", run(scenario()))
