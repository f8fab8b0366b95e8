"""What experiments and loops cost: shares of machines, attempts that end badly, and sums that outlive both."""

from __future__ import annotations

import msgpack
import pytest

from ringraft.state import commands as ops
from ringraft.state.matching import share_of
from ringraft.state.model import Limits, Origin, Purpose
from ringraft.state.training.decide import cost as rules
from ringraft.state.view import cost_view
from ringraft.training.controller.safeguards import dollars_spent
from tests.state.support import Queue, new_item, restored

HEX, MINUTE = "hex8_2p", 60_000
GPUS = {"cpus": 16, "memory_gb": 64, "gpus": [{"name": "RTX 4090"}] * 2}


def machine(queue, node="a", dollars=60, slots=4, incarnation=1):
    """By default it costs a dollar a minute."""
    price = None if dollars is None else dollars * 10**6
    offer = (("worker",), None, msgpack.packb(GPUS), (), "0.3.0")
    return queue.done(ops.RegisterNode(node, incarnation, *offer, price=price, slots=slots))


def priced(**fields):
    queue = Queue(Limits(lease_default_ms=60 * MINUTE))
    machine(queue, **fields)
    return queue


def run(queue, work_id, node="a", experiment="", needs=None, step_ms=0, **fields):
    needs = msgpack.packb(needs) if needs else b""
    queue.done(ops.Add(new_item(work_id, class_key=HEX, experiment=experiment, requirements=needs, **fields)), step_ms)
    return claim(queue, node)


def claim(queue, node="a"):
    [item] = queue.claim(node)
    return item["work_id"], item["lease"]["token"]


def complete(queue, lease, after_ms, **result):
    queue.done(ops.Complete(*lease, msgpack.packb(result)), after_ms)


def dollars(queue, key=HEX):
    return cost_view(queue.machine.tables.costs[key].cost)["dollars"]


@pytest.mark.parametrize(
    ("needs", "slots", "share"),
    [({}, 4, 1 / 4), ({"gpu": {"count": 1}}, 16, 1 / 2), ({"gpu": {"count": 0.25}}, 16, 1 / 8), ({}, 0, 1),
     ({"cpus": 12, "gpu": {"count": 1}}, 16, 3 / 4), ({"memory_gb": 32}, 16, 1 / 2), ({"cpus": 99}, 4, 1)],
)  # fmt: skip
def test_an_item_holds_its_largest_share_of_slots_cpus_memory_and_gpus(needs, slots, share):
    assert share_of(msgpack.packb(needs), msgpack.packb(GPUS), slots) == share * 10**9


def test_items_never_cost_more_than_their_machine():
    queue = priced()
    both_gpus = run(queue, "train", experiment="x", needs={"gpu": {"count": 2}})
    one_slot = run(queue, "play", experiment="y", step_ms=10 * MINUTE)
    complete(queue, both_gpus, 10 * MINUTE)
    complete(queue, one_slot, 8 * MINUTE)
    assert (dollars(queue, f"{HEX}:x"), dollars(queue, f"{HEX}:y")) == (10 + 8, 2 + 2)


def test_failed_lost_and_cancelled_attempts_count_and_the_sum_outlives_machine_and_items():
    queue = priced(slots=1)
    lease = run(queue, "it", max_attempts=9)
    queue.done(ops.Fail(*lease, "broken", retryable=True), MINUTE)
    queue.done(ops.Tick(), 30 * MINUTE)
    claim(queue)
    queue.done(ops.Tick(), 2 * MINUTE)
    machine(queue, dollars=120, slots=1, incarnation=2)
    assert dollars(queue) == 1 + 2, "the lost attempt is charged at the old price"
    claim(queue)
    queue.done(ops.Cancel("it"), 4 * MINUTE)
    queue.done(ops.NodeStatus("a", 2, up=False))
    queue.done(ops.Tick(), 600 * MINUTE)
    restored(queue)
    tables = queue.machine.tables
    assert not tables.nodes and not tables.items and not tables.meters
    assert (cost_view(tables.costs[HEX].cost)["dollars"], tables.costs[HEX].running_ms) == (3 + 8, 7 * MINUTE)


def test_a_machine_without_a_price_is_not_a_free_one():
    queue = priced(dollars=None)
    complete(queue, run(queue, "one"), MINUTE)
    assert cost_view(queue.machine.tables.costs[HEX].cost) == {"dollars": None, "unpriced_share": 1}
    assert machine(queue, "free", dollars=0)["knows_price"]
    complete(queue, run(queue, "two", "free"), 3 * MINUTE)
    restored(queue)
    assert cost_view(queue.machine.tables.costs[HEX].cost) == {"dollars": 0, "unpriced_share": 0.25}


def test_each_model_has_the_games_hours_and_dollars_that_it_took(monkeypatch):
    monkeypatch.setattr(rules, "MILESTONES_MAX", 3)
    queue = priced()
    for number in range(1, 6):
        training = run(queue, f"t{number}", work_type="training", step_ms=30 * MINUTE)
        complete(queue, run(queue, f"p{number}", step_ms=MINUTE), MINUTE, games=10, sha256=f"{number:064x}")
        complete(queue, training, MINUTE, model=str(number) * 64)
    assert queue.machine.tables.lineages[HEX].milestones == tuple(
        (bytes.fromhex(str(number) * 16), 10 * number, 3 * MINUTE * number, 10**9 * number) for number in (1, 3, 5)
    )


def test_a_loop_has_its_own_sum_and_a_match_between_experiments_has_none():
    queue = priced(slots=1)
    complete(queue, run(queue, "before"), MINUTE)
    step = run(queue, "loop-1", work_type="plan", config=msgpack.packb({"planner": "loop"}))
    complete(queue, run(queue, "loop-1.g1.play.0", origin=Origin("loop-1", 1, Purpose.PLAY)), 2 * MINUTE)
    complete(queue, run(queue, "match-1.test.o0.0", work_type="evaluation"), 5 * MINUTE)
    complete(queue, step, 0, state="done")
    assert (dollars(queue), cost_view(queue.machine.tables.loop_usage["loop-1"].cost)["dollars"]) == (3, 2)


def test_running_items_count_before_they_are_charged():
    queue = priced(slots=2)
    run(queue, "loop-1", work_type="plan", config=msgpack.packb({"planner": "loop"}))
    run(queue, "other")
    lease = run(queue, "loop-1.g1.play.0", origin=Origin("loop-1", 1, Purpose.PLAY))
    queue.done(ops.Tick(), 42 * MINUTE)
    tables = queue.machine.tables
    for _ in ("while it runs", "after its end"):
        assert dollars_spent(tables, tables.loops["loop-1"]) == 21
        assert cost_view(rules.cost_of_run(tables, HEX))["dollars"] == 42
        complete(queue, lease, 0)


def test_the_longest_idle_cost_makes_room(monkeypatch):
    monkeypatch.setattr(rules, "COSTS_MAX", 2)
    queue = priced()
    run(queue, "a", experiment="a")
    complete(queue, run(queue, "b", experiment="b"), MINUTE)
    run(queue, "c", experiment="c")
    complete(queue, run(queue, "d", experiment="d"), MINUTE)
    assert sorted(queue.machine.tables.costs) == [f"{HEX}:a", f"{HEX}:c"]
