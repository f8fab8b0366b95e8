"""Submitters take turns before their classes do, so no submitter's backlog takes more than its share."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from typing import Any

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ringraft.state import commands as ops
from ringraft.state import invariants
from ringraft.state.encoding.versions import SINCE
from ringraft.state.machine import StateMachine
from ringraft.state.model import BASELINE, COMMAND_VERSION, Command, Limits, Rejected
from ringraft.state.queue.decide.claimant import COUNTED_SHAPES_MAX
from ringraft.state.records import VoterRecord
from tests.breadth import examples
from tests.state.strategies import entries_of, steps, with_current_tokens
from tests.state.support import PROFILE, Queue, new_item
from tests.wording import Naming

LONG = Limits(lease_default_ms=3_600_000)


FLOODS = {"one config": ["flood"] * 150, "as many configs as items": [f"flood{number}" for number in range(150)]}


@pytest.mark.parametrize("how", FLOODS)
def test_a_flood_leaves_each_other_submitter_every_second_grant(how: str) -> None:
    queue = Queue(LONG)
    queue.done(ops.AddBatch(tuple(new_item(f"a{n}", class_key=key) for n, key in enumerate(FLOODS[how])), by="a"))
    for number in range(30):
        queue.done(ops.Add(new_item(f"b{number}", class_key="flood", priority=0), by="b"))
        waited = 0
        while queue.claim()[0]["work_id"] != f"b{number}":
            waited += 1
        assert waited <= 2, f"b waited for {waited} grants of a's {how}"


@given(
    weights=st.tuples(*[st.integers(1, 20)] * 3),
    chunks=st.lists(st.integers(1, 7), min_size=10, max_size=20),
    comes_an_item_at_a_time=st.booleans(),
)
@settings(PROFILE, max_examples=examples(30))
def test_the_wait_of_a_submitter_is_bounded_by_the_weights(
    weights: tuple[int, int, int], chunks: list[int], comes_an_item_at_a_time: bool
) -> None:
    queue, weight_of = Queue(LONG), dict(zip("abc", weights, strict=True))
    queue.done(ops.SetShares(tuple((name, "weight", weight) for name, weight in weight_of.items())))
    left = {"a": 60, "b": 1 if comes_an_item_at_a_time else 60, "c": 60}
    for name, count in left.items():
        items = tuple(new_item(f"{name}{n}", class_key=f"{name}{n % 5}") for n in range(count))
        queue.done(ops.AddBatch(items, by=name))
    since = {name: Counter[str]() for name in "abc"}
    for chunk in chunks:
        for item in queue.claim(max_items=chunk):
            name = item["work_id"][0]
            left[name] -= 1
            since[name].clear()
            for other in since.keys() - {name}:
                since[other][name] += 1
                if not left[other]:
                    since[other].clear()
                # Virtual times are integers, so rounding may shift a weight slightly.
                most = weight_of[name] / weight_of[other] * 1.001 + 1
                assert since[other][name] <= most, f"{other} waits for {since[other]} with {weight_of}"
            if name == "b" and comes_an_item_at_a_time:
                queue.done(ops.Complete(item["work_id"], item["lease"]["token"]))
        if not left["b"] and comes_an_item_at_a_time:
            queue.done(ops.Add(new_item(f"b{queue.index}"), by="b"))
            left["b"] = 1
        if not left["a"] or not left["c"]:
            break


def test_an_empty_claim_counts_the_items_of_a_bounded_number_of_shapes() -> None:
    queue = Queue(LONG)
    for submitter, reasons in (("a", 200), ("b", COUNTED_SHAPES_MAX)):
        items = (new_item(requirements=msgpack.packb({"memory_gb": 1 + number})) for number in range(200))
        queue.done(ops.AddBatch(tuple(items), by=submitter))
        assert queue.done(ops.Claim("n1", None, 1, None, None))["reasons"] == {"NoMatchingWorker": reasons}


def test_quotas_bound_live_items_and_leases() -> None:
    queue = Queue(LONG)
    queue.done(ops.SetShares((("*", "leases", 2), ("a", "items", 3), ("b", "leases", 1))))
    queue.done(ops.AddBatch(tuple(new_item(f"a{n}") for n in range(3)), by="a"))
    outcome = queue.do(ops.Add(new_item("a3"), by="a"))
    assert isinstance(outcome, Rejected) and outcome.code == "queue_full" and "a may have" in outcome.detail
    queue.done(ops.AddBatch(tuple(new_item(f"b{n}") for n in range(3)), by="b"))
    assert [item["work_id"] for item in queue.claim(max_items=9)] == ["a0", "b0", "a1"]
    assert queue.done(ops.Claim("n1", None, 9, None, None))["reasons"] == {"QuotaExceeded": 3}
    assert not queue.machine.could_claim(ops.Claim("n1", None, 9, None, None))
    why = queue.machine.why("b1")
    assert why is not None and why["reasons"][0]["code"] == "NoMatchingWorker"
    queue.done(ops.RegisterNode("n1", 1, ("worker",), None, b"", (), "1"))
    why = queue.machine.why("b1")
    assert why is not None and why["reasons"][0] == {
        "code": "QuotaExceeded",
        "detail": Naming("b", "quota", "1"),
    }
    queue.done(ops.SetShares((("b", "leases", None), ("a", "items", None))))
    assert [item["work_id"] for item in queue.claim(max_items=9)] == ["b1"]
    assert queue.machine.tables.shares.keys() == {"*"}


def test_follow_up_items_inherit_the_submitter() -> None:
    queue = Queue(LONG)
    queue.done(ops.Add(new_item("first"), by="a"))
    [item] = queue.claim()
    queue.done(ops.Complete("first", item["lease"]["token"], then=new_item("next")))
    assert queue.machine.tables.items["next"].spec.submitter == "a"


@given(st.lists(steps, min_size=3, max_size=15), st.lists(steps, min_size=3, max_size=15))
@settings(PROFILE)
def test_the_command_version_can_rise_in_the_middle_of_a_log(before: list[Any], after: list[Any]) -> None:
    """Fair-share, load and node state stay valid when the voters agree on the newest command version."""
    machine = StateMachine(strict=True, version=BASELINE)
    voters = (VoterRecord("n1", "a:1", "d1", 1, True, COMMAND_VERSION),)
    agreed = (0, (Command(ops.FormVoters("f", voters)),))
    for entry in entries_of([(ms, without_voters(batch)) for ms, batch in before] + [agreed, *after]):
        machine.apply(machine.index + 1, with_current_tokens(entry, machine))
        invariants.check(machine)
    assert machine.tables.version == COMMAND_VERSION
    assert StateMachine.restore(machine.snapshot()).digest() == machine.digest()


def without_voters(batch: tuple[Command, ...]) -> tuple[Command, ...]:
    """Keep only the commands that the oldest version can send, and no ``FormVoters``."""
    known = [
        command for command in batch if not isinstance(command.op, ops.FormVoters) and type(command.op) not in SINCE
    ]
    return tuple(replace(one, op=replace(one.op, by="")) if isinstance(one.op, ops.Add) else one for one in known)
