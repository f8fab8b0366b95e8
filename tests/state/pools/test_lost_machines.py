"""Items that die together with a pool's machine are retried apart, and only the guilty one runs out of attempts."""

import msgpack
import pytest

from ringraft.pools.losses import PROBATION_MS_MIN, clear_suspects
from ringraft.state import commands as ops
from ringraft.state.model import Limits
from ringraft.state.records import PoolOrder
from tests.state.support import Queue, code, new_item, restored
from tests.wording import Naming

LEASE_MS = 30_000
JOBS = ("hungry", "a", "b")
CAPABILITIES = msgpack.packb({"cpus": 8})


class Pods(Queue):
    """The three jobs run on the machine p-1."""

    def __init__(self, **fields):
        super().__init__(Limits(lease_default_ms=LEASE_MS))
        self.done(ops.SetPool("p", PoolOrder("kubernetes", 10, b"\x80")))
        for work_id in JOBS:
            self.done(ops.Add(new_item(work_id=work_id, **fields)))
        assert self.rent("p-1") == list(JOBS)

    def rent(self, name):
        pool = self.machine.tables.pools["p"]
        self.done(ops.RentMachine("p", name, (pool.revision, pool.requested), 0, f"t{self.index}", bytes(32)))
        self.register(name, 1)
        return self.start(name)

    def register(self, name, incarnation):
        self.done(ops.RegisterNode(name, incarnation, ("worker",), None, CAPABILITIES, (), "1"))

    def start(self, name):
        claimed = [item["work_id"] for item in self.claim(name, 8)]
        for work_id in claimed:
            self.done(ops.Start(work_id, self.token(work_id)), 1000)
            self.renew(name, work_id)
        return claimed

    def token(self, work_id):
        return self.machine.tables.items[work_id].grant.token

    def renew(self, name, work_id, step_ms=0):
        self.done(ops.Renew(name, (ops.LeaseRef(work_id, self.token(work_id)),)), step_ms)

    def expire(self):
        for _ in range(LEASE_MS // 1000):
            self.done(ops.Tick(), 1000)

    def explain(self, name, **fields):
        self.done(ops.NodeStatus(name, 1, False))
        self.done(ops.ExplainLoss(name, "OOMKilled", **fields))

    def attempts(self):
        return [self.item(work_id)["attempt"] for work_id in JOBS]


@pytest.mark.parametrize("requirements", [{}, {"cpus": 1}])
@pytest.mark.parametrize("is_late", [False, True])
def test_only_the_guilty_item_fails_and_all_get_the_reason(is_late, requirements):
    pods = Pods(max_attempts=2, requirements=msgpack.packb(requirements) if requirements else b"")
    for number, survivors in ((1, ["hungry"]), (2, ["hungry"]), (3, ["a"])):
        if is_late:
            pods.expire()
        restored(pods)
        pods.explain(f"p-{number}")
        assert pods.rent(f"p-{number + 1}") == survivors
        assert pods.start(f"p-{number + 1}") == []
    assert pods.attempts() == [2, 0, 0]
    assert (pods.item("hungry")["state"], pods.item("hungry")["error"]) == ("FAILED", Naming("p-3", "OOMKilled"))
    waiting = pods.item("b")
    assert waiting["history"][0]["reason"] == Naming("p-1", "OOMKilled", "no attempt")
    assert (waiting["is_suspect"], waiting["requirements"]) == (True, requirements)
    pods.done(ops.Complete("a", pods.token("a")))
    assert pods.start("p-4") == ["b"]


def test_a_suspect_shares_its_worker_with_other_work_and_pays_for_the_next_loss():
    pods = Pods()
    pods.register("p-1", 2)
    pods.done(ops.Add(new_item(work_id="new")))
    assert pods.start("p-1") == ["hungry", "new"]
    pods.expire()
    assert (pods.attempts(), pods.item("new")["attempt"]) == ([1, 0, 0], 0)


@pytest.mark.parametrize("is_late", [False, True])
def test_the_items_of_a_machine_that_was_taken_away_go_on_together(is_late):
    pods = Pods()
    if is_late:
        pods.expire()
    pods.explain("p-1", is_taken_away=True)
    assert (pods.rent("p-2"), pods.attempts()) == (list(JOBS), [0, 0, 0])


def test_a_worker_that_was_only_cut_off_reclaims_all_its_items():
    pods = Pods()
    pods.expire()
    assert code(pods.do(ops.ExplainLoss("p-1", "gone"))) == "conflict"
    for work_id in JOBS:
        pods.done(ops.Reclaim(work_id, pods.token(work_id)))
        assert not {"is_suspect", "attempts_given_back"} & pods.item(work_id).keys()
    for work_id in ("a", "b"):
        pods.done(ops.Complete(work_id, pods.token(work_id)))
    pods.expire()
    assert pods.attempts() == [1, 0, 0]


def test_an_item_with_one_attempt_still_starts_only_once():
    pods = Pods(max_attempts=1)
    pods.explain("p-1")
    assert [data["error"] for kind, data in pods.events if kind == "WORK_FAILED"] == [Naming("OOMKilled")] * 3


def test_a_suspect_that_outlasts_its_probation_makes_room_for_the_next():
    pods = Pods()
    pods.explain("p-1")
    assert pods.rent("p-2") == ["hungry"]
    for _ in range(PROBATION_MS_MIN // 20_000):
        assert not list(clear_suspects(pods.machine.tables))
        pods.renew("p-2", "hungry", 20_000)
    pods.done(*clear_suspects(pods.machine.tables))
    assert pods.start("p-2") == ["a"]
