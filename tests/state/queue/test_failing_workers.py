"""A broken or vanishing machine fails no job, and a bug that fails everywhere disables no machine."""

from collections import Counter

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ringraft.state import commands as ops
from ringraft.state.model import Limits
from ringraft.state.queue.decide.retries import CHECK_MS, GIVEN_BACK_MAX, WAIT_MS_MAX
from ringraft.state.queue.scheduling.suspension import explanation
from ringraft.state.waiting import explain
from tests.breadth import examples
from tests.scheduling.scheduled import Scheduled
from tests.state.support import create, new_item, restored

HOUR_MS = 3_600_000


class Fleet(Scheduled):
    """Workers that fail an item at once if they are broken or it has a bug, and else take ``run_ms`` for it."""

    def __init__(self, names, broken=(), run_ms=1000, slots=1, retryable=True):
        super().__init__(Limits(retention_ms=1000 * HOUR_MS, lease_default_ms=HOUR_MS))
        self.names, self.broken, self.run_ms, self.slots, self.retryable = names, set(broken), run_ms, slots, retryable
        self.running = {}
        self.starts = Counter()
        for name in names:
            self.done(ops.RegisterNode(name, 1, ("worker",), None, b"", (), "1.0"))

    def run(self, steps, step_ms, until=lambda: False):
        for _ in range(steps):
            if until():
                return
            self.do(ops.Tick(), step_ms)
            for name in self.names:
                self.work(name)

    def work(self, name):
        for (node_id, work_id, token), end_ms in list(self.running.items()):
            if node_id == name and end_ms <= self.log_ms:
                del self.running[node_id, work_id, token]
                self.do(ops.Complete(work_id, token))
        claim = ops.Claim(name, None, self.slots - sum(one[0] == name for one in self.running), None, None)
        if not self.machine.could_claim(claim):
            return
        granted = self.done(claim)
        for work_id, token in zip(granted["claimed"], granted["tokens"], strict=True):
            self.starts[work_id] += 1
            self.do(ops.Start(work_id, token))
            if name in self.broken or work_id.startswith("bug"):
                self.do(ops.Fail(work_id, token, "no CUDA device", self.retryable))
            else:
                self.running[name, work_id, token] = self.log_ms + self.run_ms

    def states(self):
        return {name: item.state for name, item in self.machine.tables.items.items()}

    def is_done(self):
        return all(item.is_final for item in self.machine.tables.items.values())

    def taken_out(self):
        return {data["node_id"] for kind, data in self.events if kind == "NODE_OUT_OF_SERVICE"}


@settings(max_examples=examples(60), derandomize=True, deadline=None)
@given(
    names=st.lists(st.sampled_from(["bad1", "bad2", "good1", "good2"]), min_size=1, unique=True),
    items=st.lists(st.tuples(st.sampled_from(["ok", "ok", "bug"]), st.sampled_from([1, 3, 5])), max_size=10),
    run_ms=st.sampled_from([1000, 50_000, 900_000]),
    slots=st.integers(1, 3),
)
def test_only_bugs_fail_and_only_broken_workers_are_taken_out(names, items, run_ms, slots):
    fleet = Fleet(names, [name for name in names if name.startswith("bad")], run_ms, slots)
    for number, (kind, attempts) in enumerate(items):
        fleet.done(ops.Add(new_item(f"{kind}{number}", max_attempts=attempts)))
    fleet.run(3, 1000)
    restored(fleet)
    fleet.run(400, max(10_000, run_ms // 4), fleet.is_done)
    for number, (kind, attempts) in enumerate(items):
        state = fleet.states()[f"{kind}{number}"]
        if kind == "bug" or fleet.broken == set(names):
            assert state == "FAILED"
        elif attempts > 1:
            assert state == "COMPLETED"
        assert attempts > 1 or fleet.starts[f"{kind}{number}"] == 1
    assert fleet.taken_out() <= fleet.broken


@pytest.mark.parametrize("run_ms", [1000, 1_800_000])
def test_twelve_items_complete_beside_a_worker_that_fails_everything(run_ms):
    fleet = Fleet(["bad", "good"], ["bad"], run_ms)
    fleet.done(ops.AddBatch(tuple(new_item(f"i{number}") for number in range(12))))
    fleet.run(12, 100)
    fleet.run(200, run_ms // 2, fleet.is_done)
    assert set(fleet.states().values()) == {"COMPLETED"}
    [shown] = explain.out_of_service(fleet.machine.tables)
    assert shown["node_id"] == "bad"
    assert "no CUDA device" in shown["reason"]
    assert sum(item.attempt for item in fleet.machine.tables.items.values()) <= 2


@pytest.mark.parametrize("retryable", [True, False])
@pytest.mark.parametrize("broken", [["b1"], ["b1", "b2", "b3"]])
def test_broken_workers_neither_pause_a_campaign_nor_quarantine_its_variant(broken, retryable):
    fleet = Fleet(["good", *broken], broken, run_ms=300_000, slots=8, retryable=retryable)
    create(fleet, target=24, item_units=1, max_attempts=5)
    fleet.run(100, 30_000, lambda: fleet.machine.tables.campaigns["k"].has_ended)
    assert fleet.machine.tables.campaigns["k"].state == "DONE"
    assert not {"CAMPAIGN_PAUSED", "CONFIG_QUARANTINED"} & {kind for kind, _ in fleet.events}
    assert fleet.taken_out() == set(broken)


def test_a_campaign_creates_few_items_for_a_worker_that_is_not_proven_broken_yet():
    fleet = Fleet(["bad", "good"], ["bad"], run_ms=HOUR_MS)
    create(fleet, item_units=1)
    fleet.run(100, 5000)
    assert len(fleet.states()) < 20, "it would be 100 without a pause"


@pytest.mark.parametrize("count", [1, 2, 4])
def test_a_campaign_that_fails_everywhere_still_stops_and_no_worker_is_blamed(count):
    names = [f"w{number}" for number in range(count)]
    fleet = Fleet(names, names, slots=4)
    create(fleet, item_units=1)
    fleet.run(100, 5000, lambda: "CAMPAIGN_PAUSED" in dict(fleet.events))
    assert "CAMPAIGN_PAUSED" in dict(fleet.events) and "CONFIG_QUARANTINED" not in dict(fleet.events)
    assert not fleet.taken_out()


def test_an_idle_worker_is_not_blamed_after_a_campaign_was_repaired_and_resumed():
    fleet = Fleet(["idle", "busy"], ["idle", "busy"], slots=4)
    create(fleet, item_units=1)
    fleet.run(100, 5000, lambda: "CAMPAIGN_PAUSED" in dict(fleet.events))
    fleet.names, fleet.broken = ["busy"], set()
    fleet.done(ops.ResumeCampaign("k"))
    fleet.run(20, 30_000)
    assert Counter(fleet.states().values())["COMPLETED"] > 2 and not fleet.taken_out()


def out_of_service():
    fleet = Fleet(["bad", "good"], ["bad"], slots=4)
    fleet.done(ops.AddBatch(tuple(new_item(f"i{number}") for number in range(4))))
    fleet.run(10, 1000, fleet.is_done)
    assert fleet.taken_out() == {"bad"}
    fleet.done(ops.AddBatch(tuple(new_item(f"j{number}") for number in range(4))))
    return fleet


def test_a_restarted_worker_is_on_trial_at_once_and_a_completion_puts_it_back():
    fleet = out_of_service()
    assert fleet.claim("bad", 4) == []
    fleet.done(ops.RegisterNode("bad", 2, ("worker",), None, b"", (), "1.0"))
    [item] = fleet.claim("bad", 4)
    fleet.done(ops.Complete(item["work_id"], item["lease"]["token"]))
    assert fleet.events[-1] == ("NODE_IN_SERVICE", {"node_id": "bad", "work_type": "selfplay"})
    assert len(fleet.claim("bad", 4)) == 3


def test_a_long_item_on_trial_does_not_keep_the_other_slots_empty():
    fleet = out_of_service()
    [item] = fleet.claim("bad", 4, step_ms=300_000)
    fleet.done(ops.Start(item["work_id"], item["lease"]["token"]))
    assert fleet.claim("bad", 4, step_ms=60_000) == []
    assert len(fleet.claim("bad", 4, step_ms=1)) == 3


def test_a_worker_that_is_out_of_service_still_runs_other_work_types_and_is_forgotten_like_any():
    fleet = out_of_service()
    fleet.done(ops.Add(new_item("other", work_type="sync")))
    [item] = fleet.claim("bad", 4)
    fleet.done(ops.Complete("other", item["lease"]["token"]))
    fleet.done(ops.NodeStatus("bad", 1, False))
    fleet.done(ops.Tick(), 1000 * HOUR_MS)
    assert not fleet.machine.tables.worker_faults


def failed_once(**fields):
    fleet = Fleet(["w1", "w2"])
    fleet.done(ops.Add(new_item("a", **fields)))
    fleet.done(ops.Fail("a", fleet.claim("w1")[0]["lease"]["token"], "x"))
    return fleet


def test_an_item_that_only_one_worker_can_run_is_retried_there():
    assert failed_once(target_node="w1").claim("w1", step_ms=1000)


@pytest.mark.parametrize("op", [ops.NodeStatus("w2", 1, False), ops.DrainNode("w2")])
def test_an_item_stops_waiting_for_a_worker_that_is_gone(op):
    fleet = failed_once()
    fleet.done(op)
    assert fleet.claim("w1", step_ms=CHECK_MS)


def test_an_item_stops_waiting_for_an_idle_worker_that_never_claims():
    fleet = failed_once()
    assert not fleet.claim("w1", step_ms=CHECK_MS)
    assert fleet.claim("w1", step_ms=CHECK_MS)


@pytest.mark.parametrize(("attempts", "goes_back"), [(3, True), (2, False)])
def test_only_the_last_attempt_waits_for_a_busy_worker_without_a_limit(attempts, goes_back):
    fleet = failed_once(max_attempts=attempts)
    fleet.done(ops.Add(new_item("long")))
    fleet.claim("w2")
    assert not fleet.claim("w1", step_ms=WAIT_MS_MAX - CHECK_MS)
    assert bool(fleet.claim("w1", step_ms=CHECK_MS)) is goes_back


def test_a_time_out_sends_the_item_to_another_worker():
    fleet = Fleet(["w1", "w2"])
    fleet.done(ops.Add(new_item("a", timeout_ms=1000)))
    fleet.done(ops.Start("a", fleet.claim("w1")[0]["lease"]["token"]))
    assert fleet.claim("w1", step_ms=1000) == fleet.claim("w1", step_ms=5000) == []
    assert fleet.claim("w2")


@pytest.mark.parametrize(("names", "members"), [(["w1", "w2", "w3"], {"w1", "w3"}), (["w1", "w2"], {"w1", "w2"})])
def test_a_gang_forms_again_without_the_member_that_failed_if_it_can(names, members):
    fleet = Fleet(names)
    fleet.done(ops.Add(new_item("g", gang_size=2, gang_timeout_ms=60_000)))
    fleet.claim("w1"), fleet.claim("w2")
    fleet.done(ops.Fail("g", fleet.machine.tables.items["g"].members[1].token, "no CUDA device"))
    for name in names:
        fleet.claim(name, step_ms=1000)
    assert set(fleet.machine.tables.items["g"].holders()) == members


def test_a_training_that_loses_every_machine_after_a_checkpoint_ends_at_the_bound():
    fleet = Fleet([])
    fleet.done(ops.Add(new_item("a", config=msgpack.packb({}))))
    runs = 0
    while granted := fleet.claim(f"spot{runs}", step_ms=HOUR_MS):
        token, runs = granted[0]["lease"]["token"], runs + 1
        fleet.done(ops.Start("a", token))
        fleet.done(ops.SaveCheckpoint("a", token, 1, (bytes(32),), 1))
    assert (runs, fleet.item("a")["state"]) == (GIVEN_BACK_MAX + 3, "FAILED")
    fleet.done(ops.Retry("a"))
    assert "attempts_given_back" not in fleet.item("a")


@pytest.mark.parametrize(("setups", "taken_out"), [(1, set()), (2, set()), (3, {"fresh"})])
def test_one_failed_setup_is_one_failure_however_many_items_waited_for_it(setups, taken_out):
    fleet = Fleet(["fresh", "good"], slots=9)
    for setup in range(setups):
        fleet.done(ops.Tick(), 61_000)
        for number in range(9):
            fleet.done(ops.Add(new_item(f"a{setup}-{number}", requirements=msgpack.packb({"code": True}))))
        for item in fleet.claim("fresh", 9):
            fleet.done(ops.Fail(item["work_id"], item["lease"]["token"], "the setup failed: apt is locked", True))
        fleet.names = ["good"]
        fleet.run(60, 1000, fleet.is_done)
        assert set(fleet.states().values()) == {"COMPLETED"}
    assert fleet.taken_out() == taken_out
    assert explanation(fleet.machine.tables.worker_faults["fresh", "selfplay"]).startswith(f"{setups} selfplay")
    restored(fleet)
