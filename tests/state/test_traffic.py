"""The bytes that nodes report, in the sums of a node, a machine, a pool and a loop."""

from __future__ import annotations

from dataclasses import replace

import pytest

from ringraft.state import commands as ops
from ringraft.state.pools.machines import is_spent, spend_of, traffic_of
from ringraft.state.records import EndlessOrder, PoolOrder
from ringraft.state.traffic import LOOPS_MAX, PRICED_BYTES_PER_MS_MAX
from ringraft.state.view import traffic_view
from tests.state.support import LIMITS, Queue, code, order, restored

GB, HOUR_MS = 10**9, 3_600_000


@pytest.fixture
def queue():
    """A loop, a worker of one's own, and a machine that is an hour old and costs only its traffic."""
    made, play = Queue(), order(loop="loop-1")
    train = replace(play, work_type="training", games=4, window=1)
    made.done(ops.StartLoop("loop-1", b"\x80", EndlessOrder(play, train, b"\x80", b"\x80")))
    made.done(ops.SetPool("p", PoolOrder("vast", 2, b"\x80", budget_micros=1_000_000)))
    made.done(ops.RentMachine("p", "p-1", (made.index, 0), 0, "t", bytes(32), traffic_prices=(10_000, 20_000)))
    for name in ("Own", "p-1"):
        made.done(ops.RegisterNode(name, 1, ("worker",), None, b"", (), "1"))
    made.done(ops.Tick(), HOUR_MS)
    return made


def shown(traffic):
    return tuple(traffic_view(traffic).values())


def test_a_report_counts_once_for_its_node_and_its_loops_and_a_restarted_node_adds_to_it(queue):
    for report in ((1, 1), (1, 1), (1, 2), (1, 1), (2, 1)):
        queue.done(ops.NoteTraffic("Own", report, 100, 10, (("loop-1", 60, 10), ("loop-gone", 40, 0))))
        restored(queue)
    tables = queue.machine.tables
    assert shown(tables.traffic["own"].traffic) == (300, 30, None)
    assert shown(tables.loop_usage["loop-1"].traffic) == (180, 30, None) and len(tables.loop_usage) == 1


def test_a_pool_spends_its_budget_on_traffic_and_keeps_the_sums_of_an_ended_machine(queue):
    tables = queue.machine.tables
    queue.done(ops.NoteTraffic("p-1", (1, 1), 50 * GB, 20 * GB, (("loop-1", 10 * GB, 20 * GB),)))
    assert shown(tables.loop_usage["loop-1"].traffic) == (10 * GB, 20 * GB, 0.5)
    assert not is_spent(tables, tables.pools["p"], tables.wall_ms)
    queue.done(ops.NoteTraffic("p-1", (1, 2), 10 * GB, 0))
    assert is_spent(tables, tables.pools["p"], tables.wall_ms)
    for state in ("deleting", "ended"):
        queue.done(ops.MoveMachine("p-1", state))
    assert spend_of(tables, tables.pools["p"], tables.wall_ms) == 1_000_000
    assert shown(traffic_of(tables, tables.pools["p"])) == (60 * GB, 20 * GB, 1.0)


def test_a_false_report_adds_no_more_than_a_link_can_carry(queue):
    for number in (1, 2):
        queue.done(ops.NoteTraffic("p-1", (1, number), 2**62, 0, (("loop-1", 2**62, 5),) * 2))
    tables = queue.machine.tables
    assert tables.machines["p-1"].traffic[:2] == (PRICED_BYTES_PER_MS_MAX * HOUR_MS, 0)
    assert tables.loop_usage["loop-1"].traffic == tables.machines["p-1"].traffic


def test_only_known_nodes_have_sums(queue):
    assert code(queue.do(ops.NoteTraffic("other", (1, 1), 1, 1))) == "not_found"
    for bad in ((-1, 0), (1, 1, (("loop-1", 0, -1),)), (1, 1, (("loop-1", 0, 0),) * (LOOPS_MAX + 1))):
        assert code(queue.do(ops.NoteTraffic("Own", (1, 1), *bad))) == "invalid_field"
    queue.done(ops.NoteTraffic("Own", (1, 1), 1, 1))
    queue.done(ops.NodeStatus("Own", 1, up=False))
    queue.done(ops.Tick(), LIMITS.retention_ms)
    assert not queue.machine.tables.traffic
