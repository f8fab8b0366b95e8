"""A worker makes room for a large item whose turn it is."""

from __future__ import annotations

import msgpack
import pytest

from ringraft.state import commands as ops
from ringraft.state.model import Limits
from tests.scheduling.scheduled import Scheduled
from tests.state.support import create, new_item

CARD = {"name": "A100", "vram_gb": 80}


def needs(gpus):
    return msgpack.packb({"gpu": {"count": gpus}} if gpus else {"cpus": 1})


class Fleet(Scheduled):
    """Workers with four GPUs, which zoe's items have filled. In a tie, bob has his turn before her."""

    checks_every = 7

    def __init__(self, *workers, small=1):
        super().__init__(Limits(lease_default_ms=600_000))
        self.running = {}
        for number in range(40):
            self.add(f"small-{number}", small, priority=0)
        for name in workers:
            self.done(
                ops.RegisterNode(
                    name, 1, ("worker",), None, msgpack.packb({"gpus": [CARD] * 4, "cpus": 8}), (), "1", slots=16
                )
            )
            self.running[name] = []
            self.take(name)

    def add(self, work_id, gpus, by="zoe", **fields):
        self.done(ops.Add(new_item(work_id, work_type="job", requirements=needs(gpus), **fields), by=by))

    def take(self, node_id):
        claimed = self.claim(node_id, 16, step_ms=10)
        for item in claimed:
            self.done(ops.Start(item["work_id"], item["lease"]["token"]))
        self.running[node_id] += claimed
        return [item["work_id"] for item in claimed]

    def refill(self, node_id, position=0):
        """End one of a worker's items, and return what it gets next."""
        item = self.running[node_id].pop(position)
        self.done(ops.Complete(item["work_id"], item["lease"]["token"]))
        return self.take(node_id)


@pytest.mark.parametrize("by", ["zoe", "bob"])
@pytest.mark.parametrize("small", [1, 0.5])
def test_an_item_for_all_gpus_starts_when_the_running_ones_have_ended(by, small):
    fleet = Fleet("w1", small=small)
    fleet.add("large", 4, by, priority=100)
    got = [fleet.refill("w1") for _ in range(len(fleet.running["w1"]))]
    assert got[-1] == ["large"] and not any(got[:-1])
    assert not fleet.reserved() and len(fleet.refill("w1")) == 4 / small


def test_one_worker_is_reserved_and_why_names_it():
    fleet = Fleet("w1", "w2")
    fleet.add("large", 4, priority=100)
    assert fleet.refill("w2") == fleet.refill("w2") == [] and not fleet.would_wake("w2")
    fleet.change_leader()
    assert fleet.refill("w1") == ["small-8"]
    assert fleet.why("large")["reasons"][0]["detail"].startswith("w2 is reserved for it")
    assert fleet.why("small-9")["rejections"] == {"w1": "busy", "w2": "reserved"}
    assert "reserved for large" in fleet.why("small-9")["reasons"][0]["detail"]


@pytest.mark.parametrize("fields", [{"gpus": 8}, {"depends_on": ("small-39",)}, {"priority": 0}, {"target_node": "w9"}])
def test_no_worker_is_reserved_for_an_item_that_could_not_start_or_is_not_next(fields):
    fleet = Fleet("w1")
    fleet.add("large", **{"gpus": 4, "priority": 100} | fields)
    assert fleet.refill("w1") == ["small-4"] and not fleet.reserved()


@pytest.mark.parametrize("op", [ops.Cancel("large"), ops.SetShares((("bob", "leases", 0),))])
def test_a_reservation_ends_when_its_item_can_no_longer_start(op):
    fleet = Fleet("w1")
    fleet.add("large", 4, "bob")
    assert fleet.refill("w1") == []
    fleet.done(op)
    assert fleet.take("w1") == ["small-4"] and not fleet.reserved()


def test_a_reserved_worker_takes_what_fits_beside_and_what_has_a_higher_priority():
    fleet = Fleet("w1")
    fleet.add("large", 4, priority=50)
    assert fleet.refill("w1") == []
    fleet.add("cpu", 0, priority=0)
    assert fleet.take("w1") == ["cpu"]
    fleet.add("urgent", 1, priority=90)
    assert fleet.take("w1") == ["urgent"] and fleet.refill("w1") == []


def test_a_reservation_leaves_a_drained_worker():
    fleet = Fleet("w1", "w2")
    fleet.add("large", 4, priority=100)
    assert fleet.refill("w1") == []
    fleet.done(ops.DrainNode("w1"))
    assert fleet.refill("w2") == [] and fleet.reserved() == ["w2"]


def test_a_campaign_with_large_items_gets_its_turns():
    fleet = Fleet("w1")
    create(fleet, requirements=needs(4))
    for _ in range(8):
        if fleet.refill("w1") and fleet.running["w1"][0]["work_type"] == "selfplay":
            break
    assert [item["work_type"] for item in fleet.running["w1"]] == ["selfplay"]
