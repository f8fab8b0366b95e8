"""Which engines of continuous self-play keep their slots, on virtual time."""

from collections import Counter

import msgpack
import pytest

from chaos.sim.scheduling.promises import ENGINE_LOSS_MAX
from ringraft.scheduling import engines, reasons
from ringraft.scheduling.ledger import TURN_WARM_UPS
from ringraft.state import commands as ops
from ringraft.state.model import Origin, Purpose
from ringraft.state.training import declaration
from tests.scheduling.leader import Leader, gpus
from tests.state.support import code, new_item

REPORT_MS, WARM_UP_MS = 60_000, 240_000
ENGINE = engines.Engine(20, is_due=True, has_room=True, switches_models=True, warm_up_ms=WARM_UP_MS, worker_slots=1)
OFFER = msgpack.packb({"code": True, "types": {"selfplay": [], "evaluation": [], "training": []}})


def match(purpose=Purpose.GATE, **fields):
    return new_item(work_type="evaluation", class_key="a_2p", origin=Origin("loop-a", 1, purpose), **fields)


class Fleet(Leader):
    """Workers of one slot each. Self-play reports each minute, and other items never end."""

    checks_every = 23

    def __init__(self, workers):
        super().__init__()
        self.starts, self.held = 0, Counter()
        self.leases = dict.fromkeys(f"w{number}" for number in range(workers))
        for node in self.leases:
            self.join(node)

    def join(self, node, version="0.8.0", capabilities=b"", slots=0):
        self.done(ops.RegisterNode(node, 1, ("worker",), None, capabilities, (), version, OFFER, slots=slots))

    def add_run(self, name, weight=10, items=10**6, **fields):
        stored = declaration.encode(declaration.Declaration(is_continuous=True))
        self.done(ops.AddGame(name, name.encode() * 32, ("random",), (), stored, needs_release=8, is_continuous=True))
        self.done(ops.SetWeights(configs=((f"{name}_2p", weight),)))
        self.start_loop(items, f"loop-{name}", has_lead=False, class_key=f"{name}_2p", **fields)

    def claim_on(self, node):
        return self._started(self.done(ops.Claim(node, None, 1, None, None)))

    def _started(self, answer):
        for lease in zip(answer["claimed"], answer["tokens"], strict=True):
            self.done(ops.Start(*lease))
            return lease
        return None

    def run(self, reports, report_ms=REPORT_MS):
        for _ in range(reports):
            for node, lease in self.leases.items():
                if lease is not None and self.tables.items[lease[0]].spec.new.work_type == "selfplay":
                    self.leases[node] = self.report(lease)
                if self.leases[node] is None:
                    self.leases[node] = self.claim_on(node)
                    self.starts += 1
            self.held.update(self.holders())
            self.done(ops.Tick(), report_ms)

    def ask(self, lease, slots=1):
        item = self.tables.items[lease[0]]
        verdict = engines.decide(self.tables, self.scheduler, item, ENGINE._replace(worker_slots=slots), self.log_ms)
        return verdict.action

    def report(self, lease, items=0):
        successor = None
        if self.ask(lease) == "next":
            successor = self._started(self.done(ops.GrantSuccessor(*lease)))
        assert self.finish(lease, items, engine={"item": 2}) == "done"
        return successor

    def holders(self):
        items = (self.tables.items[lease[0]].spec.new for lease in self.leases.values() if lease)
        return Counter(new.class_key[0] if new.work_type == "selfplay" else new.work_type for new in items)


def test_whole_shares_are_reached_within_a_few_warm_ups_and_then_no_slot_moves():
    fleet = Fleet(6)
    fleet.add_run("a")
    fleet.run(2)
    fleet.add_run("b", weight=20)
    fleet.run(20)
    assert fleet.holders() == {"a": 2, "b": 4} and fleet.starts == 6 + 4


def test_the_odd_slot_follows_the_weights_and_moves_rarely():
    fleet = Fleet(1)
    fleet.add_run("a", weight=30)
    fleet.add_run("b")
    fleet.run(100, 4 * WARM_UP_MS)
    assert fleet.held["b"] == pytest.approx(25, abs=5)
    assert fleet.starts < ENGINE_LOSS_MAX * 100 * 4


@pytest.mark.parametrize("steps", ["aAbcBc", "abABc", "abAcBc", "aAcbBc", "abBcAc"])
def test_a_training_that_needs_a_whole_worker_stops_no_engine_of_another_at_any_moment(steps):
    """The engines a and b ask, A and B are their exits, and c is a claim of their worker."""
    fleet, cpus = Fleet(0), [msgpack.packb({"cpus": count}) for count in range(3)]
    for node in ("w0", "w1"):
        fleet.join(node, capabilities=cpus[2])
    fleet.add_run("a", items=1, requirements=cpus[1], train={"requirements": cpus[2]})
    own, others = {name: fleet.claim_on("w0") for name in "ab"}, [fleet.claim_on("w1") for _ in range(2)]
    fleet.done(ops.Tick(), WARM_UP_MS)
    own["a"] = fleet.report(own["a"])
    for step in steps:
        if step == "c":
            claimed = fleet.claim_on("w0")
        elif step in own:
            assert fleet.ask(own[step]) == "stop"
        else:
            assert fleet.finish(own[step.lower()]) == "done"
        for _ in range(2):
            assert [fleet.ask(lease) for lease in others] == ["next", "next"]
            fleet.done(ops.Tick(), 2000)
    assert fleet.tables.items[claimed[0]].spec.new.work_type == "training"


@pytest.mark.parametrize("slots", [1, 4])
def test_a_long_job_on_the_trainers_machine_does_not_stop_the_training(slots):
    """A worker claims only for a free slot."""
    fleet, cpus = Fleet(0), [msgpack.packb({"cpus": count}) for count in range(5)]
    running, trainers = {"w0": [], "w1": []}, []
    for node in running:
        fleet.join(node, capabilities=cpus[4])
    fleet.add_run("a", items=24, requirements=cpus[1], train={"requirements": cpus[4]})

    def go_on(lease):
        work_type = fleet.tables.items[lease[0]].spec.new.work_type
        if work_type == "training":
            trainers.append(fleet.tables.items[lease[0]].grant.node_id)
            assert fleet.finish(lease) == "done"
            return None
        return fleet.report(lease, items=0.001) if work_type == "selfplay" else lease

    def play_until(is_reached):
        for _ in range(60):
            for node, leases in running.items():
                leases[:] = filter(None, map(go_on, leases))
                while len(leases) < (slots if node == "w0" else 4) and (lease := fleet.claim_on(node)):
                    leases.append(lease)
                    fleet.starts += 1
            fleet.advance(0.25)
            if is_reached():
                return
        pytest.fail(f"the trainings ran on {trainers}")

    play_until(lambda: any(fleet.tables.items[name].spec.new.work_type == "training" for name, _ in running["w0"]))
    fleet.done(ops.Add(new_item("job", work_type="job", requirements=cpus[1], target_node="w0", priority=100)))
    fleet.done(ops.Complete(*running["w0"].pop(), msgpack.packb({"model": None})))
    running["w0"].append(fleet._started(fleet.done(ops.Claim("w0", ("job",), 1, None, None))))
    fleet.starts = 0
    play_until(lambda: "w1" in trainers)
    assert fleet.starts <= 3 + 2 + 1, "the engines beside the job, two that were stopped in vain, and the training"


@pytest.mark.parametrize(
    ("cpus", "slots", "action"),
    [(3, 3, "next"), (3, 1, "stop"), (2, 3, "stop")],
    ids=["beside", "no slot", "no room"],
)
def test_matches_wait_for_room_beside_an_engine_once_one_of_them_runs(cpus, slots, action):
    fleet = Fleet(0)
    fleet.join("w0", capabilities=msgpack.packb({"cpus": cpus}))
    fleet.add_run("a", requirements=msgpack.packb({"cpus": 2}))
    engine = fleet.claim_on("w0")
    for _ in range(2):
        fleet.done(ops.Add(match(requirements=msgpack.packb({"cpus": 1}))))
    if cpus > 2 and slots > 1:
        assert fleet.claim_on("w0") is not None
    fleet.done(ops.Tick(), 2 * WARM_UP_MS)
    assert fleet.ask(engine, slots) == action


def test_a_user_s_item_gets_one_slot_at_once():
    fleet = Fleet(2)
    fleet.add_run("a")
    fleet.run(1)
    fleet.done(ops.Add(new_item(work_type="job")))
    fleet.run(1)
    assert fleet.holders() == {"a": 1, "job": 1}


def test_a_job_for_a_whole_worker_stops_only_the_engines_of_one():
    fleet, cpus = Fleet(0), [msgpack.packb({"cpus": count}) for count in range(3)]
    running = {"w0": [], "w1": []}
    for node in running:
        fleet.join(node, capabilities=cpus[2])
    fleet.add_run("a", weight=24, requirements=cpus[1])
    fleet.done(ops.SetWeights(types=(("selfplay", 50),)))
    for node, leases in running.items():
        leases += [fleet.claim_on(node), fleet.claim_on(node)]
    fleet.done(ops.Add(new_item("first", work_type="job", requirements=cpus[2])))
    for name in ("first", "second"):
        if name == "second":
            fleet.done(ops.Add(new_item(name, work_type="job", requirements=cpus[2])))
        stops = 0
        for _ in range(200):
            for node, leases in running.items():
                for lease in list(leases):
                    leases.remove(lease)
                    if lease[0] == name:
                        assert fleet.finish(lease) == "done"
                    elif successor := fleet.report(lease):
                        leases.append(successor)
                    else:
                        stops += 1
                    while len(leases) < 2 and (started := fleet.claim_on(node)):
                        leases.append(started)
            fleet.done(ops.Tick(), REPORT_MS)
            if fleet.tables.items[name].end is not None:
                break
        assert fleet.tables.items[name].end is not None and stops == 2


def test_jobs_that_run_beside_the_engines_use_up_no_share_of_their_slots():
    fleet, cards = Fleet(0), msgpack.packb({"gpus": [{"name": "a", "vram_gb": 24}] * 4, "cpus": 16})
    fleet.join("w0", capabilities=cards, slots=16)
    fleet.add_run("a", requirements=gpus(1))
    playing = [fleet.claim_on("w0") for _ in range(4)]
    for _ in range(8):
        fleet.done(ops.Add(new_item(work_type="job", requirements=msgpack.packb({"cpus": 1}))))
        assert fleet.claim_on("w0")
    fleet.done(ops.Add(new_item(work_type="job", requirements=gpus(1))))
    assert Counter(fleet.ask(lease, slots=16) for lease in playing) == {"stop": 1, "next": 3}


def test_a_job_without_a_gpu_starts_although_only_an_engine_tells_the_worker_s_slots():
    fleet = Fleet(1)
    fleet.join("w0", capabilities=msgpack.packb({"gpus": [{"name": "a", "vram_gb": 24}]}))
    fleet.add_run("a", requirements=gpus(1))
    fleet.run(1)
    fleet.done(ops.Add(new_item(work_type="job")))
    fleet.run(2 + TURN_WARM_UPS, WARM_UP_MS)
    assert fleet.holders() == {"job": 1}


def test_a_lowered_limit_stops_only_the_engines_beyond_it():
    fleet = Fleet(0)
    fleet.join("w0")
    fleet.add_run("a")
    engines = [fleet.claim_on("w0") for _ in range(3)]
    fleet.done(ops.SetNodeLimits((("w0", "selfplay", 2),)))
    assert [fleet.ask(lease, slots=3) for lease in engines] == ["stop", "next", "next"]


def test_a_lowered_quota_stops_only_the_engines_beyond_it_and_is_the_reason():
    fleet = Fleet(4)
    fleet.add_run("a")
    fleet.run(1)
    fleet.done(ops.SetShares((("", "leases", 2),)))
    fleet.done(ops.Add(new_item("job", work_type="job")))
    assert all("quota" in reason["detail"] for reason in fleet.why("job")["reasons"])
    assert [fleet.ask(lease) for lease in fleet.leases.values()] == ["stop", "stop", "stop", "next"]  # One for the job.
    fleet.run(3)
    assert fleet.holders() == {"a": 1, "job": 1}


def test_an_engine_plays_on_until_the_one_that_reports_rarely_has_stopped_for_the_gang():
    fleet = Fleet(2)
    fleet.add_run("a")
    endless = fleet.claim_on("w0")
    new = fleet.tables.items[endless[0]].spec.new
    for name in ("round-1", "round-2"):
        fleet.done(ops.Add(new_item(name, work_type="selfplay", class_key="a_2p", config=new.config, priority=90)))
    queued = fleet.claim_on("w1")
    assert queued[0] == "round-1"
    fleet.done(ops.Add(new_item("gang", work_type="job", gang_size=2, gang_timeout_ms=REPORT_MS), by="bob"))
    assert [fleet.ask(lease) for lease in (endless, queued, endless)] == ["next", "stop", "stop"]


def test_an_engine_does_not_stop_to_make_room_for_one_like_it():
    fleet, quarter = Fleet(0), msgpack.packb({"gpu": {"count": 0.25}})
    fleet.join("w0", capabilities=msgpack.packb({"gpus": [{"name": "a", "vram_gb": 24}] * 2}))
    fleet.done(ops.Add(new_item(work_type="job", requirements=quarter)))
    fleet.claim_on("w0")
    fleet.add_run("a", weight=100, requirements=gpus(1))
    engine = fleet.claim_on("w0")
    fleet.done(ops.Add(new_item(work_type="job", requirements=quarter)))
    fleet.claim_on("w0")
    assert fleet.ask(engine, slots=4) == "next"


def test_an_item_has_one_successor_and_an_older_worker_gets_no_item():
    fleet = Fleet(1)
    fleet.add_run("a")
    fleet.join("old", "0.7.0")
    assert fleet.claim_on("old") is None
    lease = fleet.claim_on("w0")
    assert [code(fleet.do(ops.GrantSuccessor(*lease))) for _ in range(2)] == ["done", "wrong_state"]


def test_the_reason_tells_an_engine_that_is_exiting_from_one_that_has_yet_to_report():
    fleet = Fleet(1)
    fleet.add_run("a")
    fleet.run(1)
    fleet.done(ops.Add(new_item("job", work_type="job")))
    fleet.schedule()
    assert "next report" in str(fleet.why("job"))
    assert fleet.ask(fleet.leases["w0"]) == "stop"
    assert "grace_s" in str(fleet.why("job")) and "next report" not in str(fleet.why("job"))


def test_a_loop_says_why_its_match_does_not_use_the_worker_of_its_engines():
    fleet = Fleet(2)
    fleet.done(ops.Add(new_item(work_type="job")))
    fleet.run(1)
    fleet.add_run("a")
    fleet.run(1)
    fleet.done(ops.Add(match(avoided_nodes=("w1",))))
    assert "other than w1, so that one machine cannot decide" in reasons.why_loop_waits(fleet.view(), "loop-a")


def test_a_loop_names_the_job_that_has_its_slot():
    fleet = Fleet(1)
    fleet.add_run("a")
    fleet.run(1)
    for name in ("first", "second"):
        fleet.done(ops.Add(new_item(name, work_type="job"), "bob"))
    fleet.run(2)
    why = reasons.why_loop_waits(fleet.view(), "loop-a")
    assert "first of bob" in why and "bob holds 1" in why
    fleet.done(ops.Complete(*fleet.leases["w0"]))
    assert fleet.claim_on("w0")[0].startswith("loop-a")


def test_a_gang_with_too_few_workers_is_not_said_to_go_first():
    fleet = Fleet(1)
    for name in ("first", "second"):
        fleet.done(ops.Add(new_item(name, work_type="job")))
    fleet.run(1)
    fleet.done(ops.Add(new_item("gang", work_type="job", gang_size=2, gang_timeout_ms=REPORT_MS), "bob"))
    assert "bob" not in str(fleet.why("second"))


def test_engines_make_room_in_the_order_of_priority_across_one_submitter_s_queues():
    fleet = Fleet(4)
    fleet.add_run("a")
    fleet.run(1)
    for name, priority, excluded in [("high", 90, ()), ("low", 50, ()), ("middle", 70, ("other",))]:
        fleet.done(ops.Add(new_item(name, work_type="job", priority=priority, excluded_nodes=excluded), "bob"))
    fleet.run(3)
    assert [fleet.item(name)["state"] for name in ("high", "middle", "low")] == ["RUNNING", "RUNNING", "PENDING"]


def add_version(fleet, bundle, gpu_count):
    stored = declaration.encode(declaration.Declaration(is_continuous=True))
    stages = (("selfplay", msgpack.packb({"gpu": {"count": gpu_count}}), None, 3),)
    fleet.done(ops.AddGame("a", bundle * 32, ("random",), stages, stored, needs_release=8, is_continuous=True))


def fleet_with_four_gpus():
    fleet = Fleet(0)
    fleet.join("w", capabilities=msgpack.packb({"gpus": [{"name": "A100", "vram_gb": 80}] * 4}), slots=8)
    fleet.add_run("a")
    add_version(fleet, b"1", 1)
    return fleet


def test_a_loop_keeps_its_gpus_for_the_larger_engine_of_a_new_version():
    fleet = fleet_with_four_gpus()
    old = [fleet.claim_on("w") for _ in range(2)]
    for _ in range(4):
        fleet.done(ops.Add(new_item(work_type="job", requirements=msgpack.packb({"gpu": {"count": 1}})), by="alice"))
    assert len(fleet.start("w", "job", count=2)) == 2
    first, second = map(fleet.report, old)
    add_version(fleet, b"2", 2)
    assert fleet.report(first) is None and fleet.claim_on("w") is None
    assert fleet.report(second) is None and "play" in fleet.claim_on("w")[0]


def test_a_lost_engine_starts_again_with_the_newest_code():
    fleet = fleet_with_four_gpus()
    lost = fleet.claim_on("w")
    fleet.done(ops.Release(*lost))
    add_version(fleet, b"2", 1)
    again = fleet.claim_on("w")
    assert again[0] == lost[0] and fleet.ask(again) == "next"


def claim_is_on_its_way(fleet):
    assert fleet.chosen(ops.Claim("w", None, 1, None, None)).picks


def place_is_kept(fleet):
    fleet.done(ops.Add(match(requirements=gpus(1))))
    [lease] = fleet.start("w", "evaluation")
    fleet.done(ops.Renew("w", (ops.LeaseRef(*lease, has_exited=True),)))
    assert fleet.view().kept


@pytest.mark.parametrize("let_work_arrive", [claim_is_on_its_way, place_is_kept])
def test_no_job_passes_a_large_one_while_other_work_is_about_to_start(let_work_arrive):
    fleet = Fleet(0)
    fleet.join("w", capabilities=msgpack.packb({"gpus": [{"name": "A100", "vram_gb": 80}] * 8}), slots=16)
    fleet.done(ops.Add(new_item("long", work_type="job", requirements=gpus(1)), by="alice"))
    fleet.claim_on("w")
    fleet.add_run("a")
    add_version(fleet, b"1", 1)
    running = [fleet.claim_on("w") for _ in range(6)]
    let_work_arrive(fleet)
    for name, count in (("large", 8), ("small", 1)):
        fleet.done(ops.Add(new_item(name, work_type="job", requirements=gpus(count)), by="alice"))
    assert [fleet.ask(lease, slots=16) for lease in running] == ["next"] * len(running)
    assert "for it: it waits for the end of long of alice" in fleet.why("large")["reasons"][0]["detail"]


def test_a_loop_keeps_its_gpu_while_a_stage_without_one_has_the_cpus():
    fleet = Fleet(0)
    fleet.join("w", capabilities=msgpack.packb({"gpus": [{"name": "A100", "vram_gb": 80}] * 2, "cpus": 8}), slots=8)
    fleet.add_run("a", requirements=msgpack.packb({"gpu": {"count": 1}, "cpus": 4}))
    engine = fleet.claim_on("w")
    for _ in range(3):
        fleet.done(ops.Add(new_item(work_type="job", requirements=msgpack.packb({"gpu": {"count": 1}})), by="alice"))
    assert len(fleet.start("w", "job")) == 1
    fleet.done(ops.Add(match(requirements=msgpack.packb({"cpus": 6}))))
    assert fleet.report(engine) is None and fleet.claim_on("w") is not None
    assert fleet.claim_on("w") is None


def test_a_claim_that_overtakes_the_result_of_a_gates_match_starts_no_engine():
    fleet = Fleet(0)
    fleet.join("w", slots=1)
    fleet.add_run("a")
    fleet.done(ops.Add(match()))
    [lease] = fleet.start("w", "evaluation")
    assert fleet.claim_on("w") is None
    fleet.done(ops.Complete(*lease, b"\x80"))
    assert "play" in fleet.claim_on("w")[0]


def test_a_loop_trains_while_a_gang_waits_for_an_item_that_is_played_to_its_end():
    fleet = Fleet(2)
    fleet.add_run("a", items=2)
    fleet.leases = {"w0": fleet.claim_on("w0")}
    config = fleet.tables.items[fleet.leases["w0"][0]].spec.new.config
    fleet.done(ops.Add(new_item("hand", work_type="selfplay", class_key="a_2p", config=config), by="bob"))
    assert fleet.claim_on("w1")[0] == "hand"
    fleet.done(ops.Add(new_item("gang", work_type="job", gang_size=2, gang_timeout_ms=REPORT_MS), by="carol"))
    fleet.run(5)
    assert fleet.holders() == {"training": 1}


def test_a_claim_that_overtakes_an_exit_gets_no_slot_without_its_memory():
    fleet = Fleet(0)
    fleet.join("w", capabilities=msgpack.packb({"memory_gb": 32}), slots=1)
    fleet.done(ops.Add(new_item(work_type="job", requirements=msgpack.packb({"memory_gb": 20}))))
    [lease] = fleet.start("w", "job")
    fleet.add_run("a")
    assert fleet.claim_on("w") is None
    fleet.done(ops.Complete(*lease, b"\x80"))
    assert fleet.claim_on("w") is not None
