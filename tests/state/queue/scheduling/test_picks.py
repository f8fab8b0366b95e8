"""The state machine grants the leader's choice only as far as it still fits."""

import msgpack
import pytest

from ringraft.state import commands as ops
from ringraft.state.model import Limits
from ringraft.state.records import CAMPAIGN_SOURCE, QueueKey, Reservation
from ringraft.state.training.campaigns import shape_of
from tests.state.support import Queue, create, new_item, restored

ONE_CPU, TWO_CPUS = msgpack.packb({"cpus": 1}), msgpack.packb({"cpus": 2})
GANG = {"gang_size": 2, "gang_timeout_ms": 60_000}


@pytest.fixture
def queue():
    made = Queue(Limits(preempt_margin=10))
    for name in ("w1", "w2", "w3"):
        made.done(ops.RegisterNode(name, 1, ("worker",), None, TWO_CPUS, (), "1"))
    return made


def add(queue, *names, **fields):
    """Add items that are alike, and return their queue's key."""
    queue.done(ops.AddBatch(tuple(new_item(name, **fields) for name in names)))
    return QueueKey(queue.machine.tables.items[names[0]].spec.shape)


def granted(queue, *picks, members=(), work_types=None, max_items=9):
    leases = tuple((name, 7000) for name in members)
    return queue.done(ops.Claim("w1", work_types, max_items, None, None, picks=picks, members=leases))["claimed"]


def filling(node_id):
    large = new_item("large", work_type="job", requirements=TWO_CPUS)
    return [ops.Add(large), ops.Claim(node_id, ("job",), 1, None, None)]


def test_a_claim_gets_its_picks_in_order_and_nothing_else(queue):
    games, jobs = add(queue, "a", "b", "c"), add(queue, "x", work_type="job")
    assert granted(queue) == []
    assert granted(queue, (games, 1), (jobs, 5), (games, 1)) == ["a", "x", "b"]


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ([], ["a", "b"]),
        ([ops.Cancel("a")], ["b", "c"]),
        ([ops.Claim("w2", None, 2, None, None)], ["c"]),
        ([ops.Cancel(name) for name in "abc"], []),
        ([ops.SetShares((("*", "leases", 1),))], ["a"]),
        ([ops.SetNodeLimits((("w1", "selfplay", 1),))], ["a"]),
        ([ops.ChangeLimits((("node_leases_max", 1),))], ["a"]),
        ([ops.PauseType("selfplay")], []),
        ([ops.DrainNode("w1")], []),
        ([ops.DistrustNode("w1")], []),
        ([ops.RegisterNode("w1", 2, ("worker",), None, b"\x80", (), "1")], []),
        (filling("w1"), []),
    ],
)
def test_a_stale_pick_gets_only_what_still_fits(queue, changes, expected):
    key = add(queue, "a", "b", "c", requirements=ONE_CPU)
    for op in changes:
        queue.done(op)
    assert granted(queue, (key, 1), (key, 2)) == expected


@pytest.mark.parametrize("fields", [{"target_node": "w2"}, {"excluded_nodes": ("w1",)}, {"work_type": "job"}, GANG])
def test_a_pick_that_the_worker_may_not_run_is_skipped(queue, fields):
    wrong, right = add(queue, "x", **fields), add(queue, "a", "b", "c")
    assert granted(queue, (right, 1), (wrong, 1), (right, 2), work_types=("selfplay",), max_items=2) == ["a", "b"]


@pytest.mark.parametrize(("change", "count"), [(ops.Tick(), 2), (ops.PauseCampaign("k"), 0), (ops.EndCampaign("k"), 0)])
def test_a_picked_campaign_creates_only_what_it_still_wants(queue, change, count):
    create(queue, "other")
    create(queue, target=2, item_units=1)
    tables = queue.machine.tables
    key = QueueKey(shape_of(tables, tables.campaigns["k"].order), CAMPAIGN_SOURCE + "k", "k")
    queue.done(change)
    assert len(granted(queue, (key, 5))) == count


def test_a_gang_is_granted_only_as_a_pick_with_its_members(queue):
    key = add(queue, "g", **GANG)
    assert queue.claim("w1") == queue.claim("w2") == []
    assert granted(queue, (key, 1), members=["w2"], work_types=("job",)) == []
    assert granted(queue, (key, 1), members=["w2"]) == ["g"]
    members = queue.machine.tables.items["g"].members
    assert [(one.node_id, one.lease_ms) for one in members] == [("w2", 7000), ("w1", 30_000)]
    assert granted(queue, (key, 1), members=["w3"]) == []


@pytest.mark.parametrize("members", [[], ["W1"], ["w2", "W2"], ["w2", "w4"], ["W3"]])
def test_a_gang_with_wrong_members_is_granted_to_nobody(queue, members):
    key = add(queue, "g", excluded_nodes=("w3",), **GANG)
    assert granted(queue, (key, 1), members=members) == [] and queue.item("g")["state"] == "PENDING"


@pytest.mark.parametrize(
    "changes",
    [
        [ops.Cancel("g")],
        [ops.PauseType("selfplay")],
        [ops.DrainNode("w2")],
        [ops.DistrustNode("w2")],
        [ops.SetNodeLimits((("w2", "selfplay", 0),))],
        [ops.SetShares((("*", "leases", 1),))],
        filling("w1"),
        filling("w2"),
    ],
)
def test_a_gang_that_no_longer_fits_is_granted_to_nobody(queue, changes):
    key = add(queue, "g", requirements=ONE_CPU, **GANG)
    for op in changes:
        queue.done(op)
    assert granted(queue, (key, 1), members=["w2"]) == [] and not queue.machine.tables.items["g"].holders()


@pytest.mark.parametrize(
    ("change", "is_stopped"),
    [
        (ops.Tick(), True),
        (ops.Cancel("high"), False),
        (ops.Claim("w2", None, 1, None, None), False),
        (ops.ChangeLimits((("preempt_margin", 0),)), False),
        (ops.SetReservations(()), False),
    ],
)
def test_a_named_job_is_stopped_only_while_its_place_is_wanted(queue, change, is_stopped):
    add(queue, "low")
    token = queue.claim("w1")[0]["lease"]["token"]
    queue.done(ops.Start("low", token))
    key = add(queue, "high", priority=90)
    queue.done(ops.SetReservations((Reservation(key, "high", ("w1",), 0, 0, stops=(token,)),)))
    restored(queue)
    queue.done(change)
    [answer] = queue.done(ops.Renew("w1", (ops.LeaseRef("low", token, msgpack.packb({"files": ["ab"]})),)))["leases"]
    assert answer.get("code") == ("preempted" if is_stopped else None)
