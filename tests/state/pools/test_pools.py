"""The rules of pools that hold whatever a leader proposes."""

from __future__ import annotations

import msgpack
import pytest

from ringraft.state import commands as ops
from ringraft.state.pools.decide import AVOIDED_MAX, ENDED_MAX
from ringraft.state.pools.machines import is_given_back, label_prefix
from ringraft.state.records import PoolOrder, Setback
from tests.state.support import Queue, code

PRICE = 360_000
"""A hundred millionths of a dollar each second."""


def pool(**fields):
    queue = Queue()
    order = {"site": "vast", "machines_max": 2, "settings": b"\x80", "price_max_micros": PRICE, **fields}
    queue.done(ops.SetPool("p", PoolOrder(**order)))
    return queue


def rent(queue, name, *, price=PRICE, step_ms=0, behind=0):
    record = queue.machine.tables.pools["p"]
    basis = (record.revision, record.requested - behind)
    return queue.do(ops.RentMachine("p", name, basis, price, f"t{queue.index}", bytes(32)), step_ms)


def end(queue, name, step_ms=0, setback=None):
    queue.done(ops.MoveMachine(name, "deleting", "why", setback))
    queue.done(ops.MoveMachine(name, "ended"), step_ms)


@pytest.mark.parametrize(
    ("fields", "second", "said"),
    [
        ({"machines_max": 1}, {}, "machines_max"),
        ({}, {"price": PRICE + 1}, "above the limit"),
        ({"budget_micros": 1000}, {"step_ms": 10_000}, "budget is spent"),
        ({}, {"behind": 1}, "changed since"),
    ],
)
def test_a_request_beyond_a_limit_or_on_a_stale_view_is_refused(fields, second, said):
    queue = pool(**fields)
    assert code(rent(queue, "p-1")) == "done"
    assert said in rent(queue, "p-2", **second).detail


def test_a_machine_only_moves_forward_and_takes_its_token_and_its_drain_along():
    queue = pool()
    tables = queue.machine.tables
    rent(queue, "p-1")
    queue.done(ops.RegisterNode("p-1", 1, ("worker",), None, msgpack.packb({"labels": {"pool": "p"}}), (), "1"))
    queue.done(ops.NoteMachine("p-1", "77"))
    for state in ("ended", "refused", "nonsense"):
        assert code(queue.do(ops.MoveMachine("p-1", state))) == "conflict"
    queue.done(ops.MoveMachine("p-1", "draining"))
    assert code(queue.do(ops.MoveMachine("p-1", "running"))) == code(queue.do(ops.UndrainNode("p-1"))) == "conflict"
    assert not is_given_back(tables, "p-1")
    end(queue, "p-1")
    assert is_given_back(tables, "p-1") and not tables.drained
    assert [one.is_revoked for one in tables.tokens.values()] == [True]


def test_a_pool_stays_small_and_keeps_its_whole_spend():
    queue = pool()
    for number in range(AVOIDED_MAX + 5):
        rent(queue, f"p-{number}")
        end(queue, f"p-{number}", 1000, Setback(avoid=f"h{number}", avoid_ms=10**9))
    queue.done(ops.SetPool("p", PoolOrder("runpod", 3, b"\x80")))
    record = queue.machine.tables.pools["p"]
    assert (len(record.ended), len(record.avoided)) == (ENDED_MAX, AVOIDED_MAX)
    assert len(queue.machine.tables.tokens) == ENDED_MAX
    assert record.spent_micros == 100 * (AVOIDED_MAX + 5)


def test_offers_that_were_taken_leave_no_token_and_do_not_crowd_out_a_bad_host():
    queue = pool()
    for number in range(AVOIDED_MAX + 5):
        rent(queue, f"p-{number}")
        setback = Setback(avoid=f"a{number if number > 1 else 0}", avoid_ms=10**6 if number else 10**9)
        queue.done(ops.MoveMachine(f"p-{number}", "refused", "why", setback))
    assert not queue.machine.tables.tokens and queue.machine.tables.pools["p"].avoided[0][0] == "a0"


def test_a_pool_with_machines_cannot_move_to_another_site_or_be_changed_while_it_is_removed():
    queue = pool()
    rent(queue, "p-1")
    assert "remove the pool first" in queue.do(ops.SetPool("p", PoolOrder("runpod", 2, b"\x80"))).detail
    queue.done(ops.ControlPool("p", "remove"))
    assert "being removed" in queue.do(ops.SetPool("p", PoolOrder("vast", 2, b"\x80"))).detail
    assert code(queue.do(ops.ControlPool("p", "resume"))) == "conflict"
    queue.done(ops.ControlPool("p", "forget"))
    assert not queue.machine.tables.pools and not queue.machine.tables.machines


def test_neither_a_known_machine_nor_anothers_is_taken_for_a_stray():
    queue = pool()
    label = rent(queue, "p-1").value["label"]
    assert label == label_prefix(queue.machine.tables) + "p-1"
    assert code(queue.do(ops.AdoptMachine("p", "stray-1", label, "77"))) == "conflict"
    assert code(queue.do(ops.AdoptMachine("p", "stray-1", "rr-0000000000-p-1", "78"))) == "conflict"


@pytest.mark.parametrize("is_trusted", [True, False])
def test_a_machines_worker_is_as_trusted_as_its_pool(is_trusted):
    queue = pool()
    record = queue.machine.tables.pools["p"]
    queue.done(ops.RentMachine("p", "p-1", (record.revision, 0), PRICE, "t1", bytes(32), is_trusted=is_trusted))
    token_id = queue.done(ops.Enrol(join_id="t1", join_sha256=bytes(32), node_id="p-1", sha256=b"w" * 32))["token_id"]
    assert queue.machine.tables.tokens[token_id].is_trusted == is_trusted


def test_a_distrusted_workers_machine_is_given_back_and_every_pool_of_its_site_avoids_its_host():
    queue = pool()
    for name, site in (("same", "vast"), ("other", "runpod")):
        queue.done(ops.SetPool(name, PoolOrder(site, 1, b"\x80")))
    rent(queue, "p-1")
    queue.done(ops.NoteMachine("p-1", "77", host="host-3"))
    queue.done(ops.RegisterNode("p-1", 1, ("worker",), None, b"", (), "1"))
    queue.done(ops.DistrustNode("P-1"))
    tables = queue.machine.tables
    assert (tables.machines["p-1"].state, tables.machines["p-1"].why) == ("draining", "its worker is distrusted")
    assert [name for name, one in tables.pools.items() if "host-3" in dict(one.avoided)] == ["p", "same"]
    queue.done(ops.TrustNode("p-1"))
    assert "p-1" in tables.drained
