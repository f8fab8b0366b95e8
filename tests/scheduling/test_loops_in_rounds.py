"""A loop whose stages take turns, beside jobs that would take each place that it leaves."""

from dataclasses import replace

import msgpack
import pytest

from chaos.sim.scheduling.run import OFFER
from ringraft.problems.work import why_due_items_wait
from ringraft.scheduling.affinity import MATCHES_MS_MAX, UNREADY_MS_MAX, UPLOAD_MS_MAX
from ringraft.scheduling.reasons import standing_of, why_loop_waits
from ringraft.scheduling.usage import GAP_MS, HOUR_MS
from ringraft.state import commands as ops
from ringraft.state import invariants
from ringraft.state.model import Origin, Purpose
from ringraft.state.records import BackOff, Failures
from ringraft.state.training import declaration, loops
from ringraft.training.controller import surplus
from tests.scheduling.leader import HEX, ITEM_MS, Leader, gpus
from tests.state.support import code, new_item, played

LOOP = "loop-1"


class Rounds(Leader):
    def __init__(self, requirements):
        super().__init__()
        self.requirements = requirements
        self.done(ops.Add(self.step(LOOP)))

    def step(self, work_id):
        config, origin = msgpack.packb({"planner": "loop"}), Origin(LOOP, 1, Purpose.STEP)
        return new_item(work_id, work_type="plan", config=config, class_key=HEX, origin=origin)

    def add_stage(self, work_type, count=1, **fields):
        origin = Origin(LOOP, 1, Purpose.TRAIN if work_type == "training" else Purpose.PLAY)
        fields |= {"work_type": work_type, "class_key": HEX, "requirements": self.requirements, "origin": origin}
        items = tuple(new_item(f"{LOOP}.g{self.index}.{number}", **fields) for number in range(count))
        [step] = loops.due_steps(self.tables, HEX, self.tables.wall_ms)
        revision = loops.revision_of(self.tables, HEX, self.tables.loops[LOOP])
        self.done(ops.TakeStep(step.spec.id, revision, b"\x80", items, self.step(f"{LOOP}.g{self.index}")))

    def add_jobs(self, count):
        for number in range(count):
            self.done(ops.Add(new_item(f"job-{number}", work_type="job", requirements=self.requirements), by="bob"))

    def gets(self, node, count=1):
        return [item["work_type"] for item in self.claim(node, count)]


@pytest.fixture(params=[gpus(1), b""], ids=["a GPU", "a slot"])
def leader(request):
    """The loop plays its last item on w1, and a job runs on w2, which has had the loop's training."""
    leader = Rounds(request.param)
    for name in ("w1", "w2"):
        leader.register(name, slots=1)
    played(leader, 1, 2)
    leader.add_stage("training", window=(0, 0, 5))
    leader.finish(leader.start("w2", "training")[0], 1)
    leader.add_stage("selfplay")
    [leader.lease] = leader.start("w1")
    leader.add_jobs(2)
    assert leader.gets("w2") == ["job"]
    return leader


@pytest.mark.parametrize(("paused", "granted"), [("training", ["job"]), ("plan", ["job"]), ("evaluation", [])])
def test_no_place_is_kept_for_a_stage_that_is_paused(leader, paused, granted):
    leader.done(ops.PauseType(paused))
    leader.finish(leader.lease, 1)
    assert leader.gets("w1") == granted


def test_no_place_is_kept_after_a_training_while_the_loops_games_are_paused(leader):
    leader.finish(leader.lease, 1)
    leader.add_stage("training", window=(0, 0, 5))
    leader.advance(1)
    [training] = leader.start("w1", "training")
    leader.done(ops.PauseType("selfplay"))
    leader.finish(training, 1)
    assert leader.gets("w1") == []
    leader.add_stage("selfplay")
    assert leader.gets("w1") == ["job"]


def test_the_last_place_is_kept_from_long_jobs_while_a_retry_waits_for_another_worker(leader):
    leader.done(ops.Fail(*leader.lease, "crashed"))
    for _ in range(10):
        assert leader.gets("w1") == []
        leader.advance(1)
    leader.advance(0.6)
    assert leader.gets("w1") == ["selfplay"]


def test_no_place_is_kept_for_a_loop_that_backs_off(leader):
    leader.finish(leader.lease, 1)
    failure = Failures(1, Purpose.PLAY, leader.lease[0], "the setup failed")
    revision = loops.revision_of(leader.tables, HEX, leader.tables.loops[LOOP])
    leader.done(ops.BackOffLoop(LOOP, revision, BackOff(failure, 1, leader.tables.wall_ms + HOUR_MS)))
    assert leader.gets("w1") == ["job"]


def test_a_loop_says_that_its_steps_are_paused(leader):
    leader.done(ops.PauseType("plan"))
    assert "ringraft work resume plan" in why_due_items_wait(leader.tables, leader.tables.loops[LOOP])


def test_the_last_place_is_kept_until_the_training_has_given_up_its_trainer(leader):
    leader.finish(leader.lease, 1)
    assert leader.gets("w1") == []
    assert f"w1 keeps its room for the next stage of {LOOP}" in leader.why("job-1")["reasons"][0]["detail"]
    leader.add_stage("training", window=(0, 0, 5))
    if not leader.requirements:  # A GPU does not wait for a trainer that runs a long job.
        assert leader.gets("w1") == []
        leader.done(ops.Tick(), UNREADY_MS_MAX)
    assert leader.gets("w1") == ["training"]


@pytest.mark.parametrize(("op", "after_ms"), [(ops.Tick(), GAP_MS), (ops.ControlLoop(LOOP, "pause"), 0)])
def test_a_loop_that_does_not_go_on_keeps_nothing(leader, op, after_ms):
    leader.finish(leader.lease, 1)
    leader.done(op, after_ms)
    assert leader.gets("w1") == ["job"]


@pytest.mark.parametrize("has_new_leader", [False, True])
def test_the_place_is_kept_during_an_upload_but_not_for_ever(leader, has_new_leader):
    leader.done(ops.Renew("w1", (ops.LeaseRef(*leader.lease, has_exited=True),)))
    if has_new_leader:
        leader.change_leader()
    leader.done(ops.Tick(), UPLOAD_MS_MAX - 1)
    assert leader.gets("w1") == []
    leader.done(ops.Tick(), 1)
    assert leader.gets("w1") == ["job"]


def test_a_loop_that_has_waited_catches_up_above_its_share_and_then_gives_way():
    leader = Rounds(gpus(1))
    leader.register("w1", slots=4)
    leader.add_jobs(8)
    jobs = leader.start("w1", "job", count=4)
    leader.add_stage("selfplay", 8)
    leader.done(ops.Tick(), HOUR_MS)
    for lease in jobs:
        leader.finish(lease)
    leases = leader.start("w1", "job", "selfplay", count=4)
    assert [work_id.startswith(LOOP) for work_id, _ in leases] == [True] * 4
    leader.done(ops.Tick(), HOUR_MS)
    for lease in leases:
        leader.finish(lease)
    assert sorted(leader.gets("w1", 4)) == ["job", "job", "selfplay", "selfplay"]


def test_the_place_is_also_kept_from_another_loops_items(leader):
    leader.start_loop(9, "loop-2", class_key="go_2p", requirements=leader.requirements)
    leader.finish(leader.lease, 1)
    assert leader.start("w1") == []
    leader.done(ops.Tick(), GAP_MS)
    assert len(leader.start("w1")) == 1


def test_a_training_with_no_other_worker_names_the_job_in_its_way(leader):
    leader.finish(leader.lease, 1)
    leader.done(ops.DrainNode("w1"))
    leader.done(ops.Cancel("job-1"))
    leader.add_stage("training", window=(0, 0, 5))
    assert "too few free resources for it beside job-0" in why_loop_waits(leader.view(), LOOP)


def test_no_place_is_kept_on_a_worker_that_cannot_run_the_next_stage(leader):
    leader.finish(leader.lease, 1)
    leader.done(ops.SetNodeLimits((("w1", "training", 0),)))
    leader.add_stage("training", window=(0, 0, 5))
    assert leader.gets("w1") == ["job"]


@pytest.mark.parametrize("plays_on_gpus", [True, False])
def test_a_gpu_is_kept_for_a_while_during_matches_without_one_if_the_next_round_needs_it(plays_on_gpus):
    leader = Rounds(gpus(4) if plays_on_gpus else b"")
    leader.register("w1", slots=4)
    leader.add_stage("selfplay")
    leader.finish(leader.start("w1")[0], 1)
    leader.requirements = gpus(4)
    played(leader, 1, 2)
    leader.add_stage("training", window=(0, 0, 5))
    [training] = leader.start("w1", "training")
    leader.add_jobs(1)
    leader.finish(training, 1)
    leader.requirements = b""
    leader.add_stage("evaluation")
    assert sorted(leader.gets("w1", 2)) == (["evaluation"] if plays_on_gpus else ["evaluation", "job"])
    leader.done(ops.Tick(), MATCHES_MS_MAX)
    assert leader.gets("w1") == (["job"] if plays_on_gpus else [])


def test_no_gpu_is_kept_during_matches_that_are_known_to_take_too_long():
    leader = Rounds(b"")
    leader.register("w1", slots=4)
    leader.add_stage("evaluation")
    [match] = leader.start("w1", "evaluation")
    leader.finish(match, MATCHES_MS_MAX / ITEM_MS)
    leader.requirements = gpus(4)
    leader.add_stage("selfplay")
    [games] = leader.start("w1")
    leader.add_jobs(1)
    leader.finish(games, 1)
    leader.requirements = b""
    leader.add_stage("evaluation")
    assert sorted(leader.gets("w1", 2)) == ["evaluation", "job"]


@pytest.mark.parametrize("has_games", [True, False])
def test_a_loop_that_plays_on_cpus_keeps_its_gpu_during_a_gate_if_the_next_training_has_its_games(has_games):
    leader = Leader()
    leader.register("w1", slots=4)
    leader.start_loop(1, has_lead=False, train={"requirements": gpus(4)}, gates_max=1)
    first, second, _ = leader.start("w1", count=3)
    leader.finish(first, 1)
    [training] = leader.start("w1", "training")
    leader.done(ops.Add(new_item("job", work_type="job", requirements=gpus(4)), by="bob"))
    if has_games:
        leader.finish(second)
    leader.schedule()
    leader.finish(training)
    assert len(leader.start("w1", "job")) == (0 if has_games else 1)


def test_a_loop_is_not_stuck_while_an_item_avoids_the_only_worker_that_is_left(leader):
    leader.finish(leader.lease, 1)
    leader.add_stage("evaluation", avoided_nodes=("w1",))
    leader.done(ops.DrainNode("w2"))
    assert why_due_items_wait(leader.tables, leader.tables.loops[LOOP]) is None
    leader.done(ops.DrainNode("w1"))
    assert why_due_items_wait(leader.tables, leader.tables.loops[LOOP]).endswith(
        "drained: undrain one, or start another"
    )


def test_a_loop_whose_training_no_worker_can_run_says_what_would_change_that(leader):
    leader.finish(leader.lease, 1)
    leader.requirements = gpus(4)
    leader.add_stage("training", window=(0, 0, 5))
    assert why_due_items_wait(leader.tables, leader.tables.loops[LOOP]).endswith("): start a suitable worker")


@pytest.fixture
def stopped():
    """Three of a round's four engines were stopped after 20 of their 100 games."""
    leader = Rounds(gpus(1))
    declared = declaration.encode(declaration.Declaration(is_continuous=True))
    leader.done(ops.AddGame("hex8", bytes(32), ("random",), (), declared, is_continuous=True))
    leader.register("w1", slots=4, games=OFFER)
    leader.add_stage("selfplay", 4, config=msgpack.packb({"num_games": 100, "seed": 1}))
    *leases, leader.lease = leader.start("w1", count=4)
    for lease in leases:
        leader.finish(lease)
    return leader


def missing_games(leader):
    return surplus.add_missing_games(leader.tables, leader.tables.loops[LOOP])


def test_the_games_of_stopped_engines_become_items_of_their_round_once(stopped):
    command = missing_games(stopped)
    configs = [msgpack.unpackb(new.config) for new in command.items]
    assert [config["num_games"] for config in configs] == [60] * 4
    assert len({1, *(config["seed"] for config in configs)}) == 5
    for _ in range(2):
        stopped.done(command)
    assert missing_games(stopped) is None
    invariants.check(stopped.machine)
    stopped.finish(stopped.lease, games=100)
    leases = stopped.start("w1", count=4)
    assert len(leases) == 4 and not loops.due_steps(stopped.tables, HEX, stopped.tables.wall_ms)
    for lease in leases:
        stopped.finish(lease, games=60)
    assert loops.due_steps(stopped.tables, HEX, stopped.tables.wall_ms)
    invariants.check(stopped.machine)


def test_a_round_gets_further_items_after_its_first_ones_have_ended(stopped):
    stopped.done(missing_games(stopped))
    stopped.finish(stopped.lease, games=100)
    stopped.finish(stopped.start("w1", count=4)[0])
    assert sum(msgpack.unpackb(new.config)["num_games"] for new in missing_games(stopped).items) == 40


def test_a_round_that_has_ended_gets_no_further_items(stopped):
    command = missing_games(stopped)
    stopped.finish(stopped.lease, games=100)
    assert code(stopped.do(command)) == "conflict" and missing_games(stopped) is None


def test_large_files_make_the_added_items_of_a_round_needless(stopped):
    stopped.done(command := missing_games(stopped))
    cancelled = surplus.cancel_surplus(stopped.tables, stopped.tables.items[stopped.lease[0]], 230)
    assert {one.work_id for one in cancelled} == {new.work_id for new in command.items[2:]}


@pytest.fixture
def beside_preemptible_job():
    """An endless loop plays on w1, and has trained on w2, which now runs a job with a checkpoint."""
    leader = Leader()
    leader.done(ops.Configure(replace(leader.tables.limits, preempt_margin=20)))
    leader.register("w1", slots=2)
    leader.register("w2", slots=1)
    leader.start_loop(1, has_lead=False, requirements=gpus(1))
    leader.finish(leader.start("w1")[0], 1)
    leader.finish(leader.start("w2", "training")[0], 1)
    leader.done(ops.Add(new_item("job", work_type="job", requirements=gpus(1), priority=10), by="bob"))
    [(work_id, token)] = leader.start("w2", "job")
    leader.done(ops.Renew("w2", (ops.LeaseRef(work_id, token, msgpack.packb({"files": ["ab"]})),)))
    return leader


def end_gate(leader, *matches):
    [step] = loops.due_steps(leader.tables, HEX, leader.tables.wall_ms)
    revision = loops.revision_of(leader.tables, HEX, leader.tables.loops[LOOP])
    leader.done(ops.TakeStep(step.spec.id, revision, b"\x80", spawn=matches))


def test_a_training_takes_its_own_games_place_rather_than_preempt_a_job_on_its_trainer(beside_preemptible_job):
    leader = beside_preemptible_job
    end_gate(leader)
    leader.finish(leader.start("w1", count=2)[0], 1)
    assert [item["work_type"] for item in leader.claim("w1", 1)] == ["training"]


@pytest.mark.parametrize(("purpose", "reserved"), [(Purpose.GATE, ["w2"]), (Purpose.MILESTONE, [])])
def test_rating_games_preempt_no_job_while_their_loop_plays(beside_preemptible_job, purpose, reserved):
    leader = beside_preemptible_job
    leader.start("w1", count=2)
    fields = {"work_type": "evaluation", "class_key": HEX, "requirements": gpus(1), "origin": Origin(LOOP, 1, purpose)}
    end_gate(leader, new_item("match", **fields))
    leader.advance(1)
    assert leader.reserved() == reserved


@pytest.mark.parametrize("purpose", [Purpose.GATE, Purpose.TEST, Purpose.RATING])
def test_a_further_match_is_told_that_it_preempts_no_job(beside_preemptible_job, purpose):
    leader = beside_preemptible_job
    fields = {"work_type": "evaluation", "class_key": HEX, "requirements": gpus(1), "origin": Origin(LOOP, 1, purpose)}
    end_gate(leader, *(new_item(f"match-{number}", **fields) for number in range(3)))
    leader.start("w1", "evaluation", count=2)
    leader.advance(1)
    standing = standing_of(leader.scheduler.view(leader.tables, leader.log_ms), leader.tables.items["match-2"])
    assert leader.reserved() == []
    assert "it preempts no job while its loop goes on" in standing.why
