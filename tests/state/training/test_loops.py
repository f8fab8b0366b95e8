"""Training loops in the state machine: an endless loop's items and their order, pauses, and every way to end."""

from __future__ import annotations

from dataclasses import replace
from itertools import pairwise

import msgpack
import pytest

from ringraft.state import commands as ops
from ringraft.state.model import Limits, Origin, Purpose
from ringraft.state.records import EndlessOrder
from ringraft.state.training.decide import loop as rules
from ringraft.state.training.decide import loop_items
from ringraft.state.training.loops import live_items
from ringraft.training.controller.failures import FIRST_WAIT_MS, TRIES_MAX
from tests.scheduling.scheduled import Scheduled
from tests.state.support import code, create, new_item, order, restored

LOOP, HEX = "loop-1", "hex8_2p"


def endless(loop=LOOP, variant=HEX, opening=None, gates_max=1, needs=(b"", b"")):
    play = order(loop=loop, class_key=variant, takes_best=True, item_units=2, max_attempts=1, requirements=needs[0])
    train = replace(play, work_type="training", games=4, window=1, window_games=8, requirements=needs[1])
    return EndlessOrder(play, train, msgpack.packb({"planner": "gauntlet"}), msgpack.packb(opening or {}), gates_max)


def started(limits=None, **fields):
    queue = Scheduled(limits or Limits())
    queue.done(ops.StartLoop(LOOP, b"\x80", endless(**fields)))
    return queue


def finish(queue, item, result, **more):
    return queue.done(ops.Complete(item["work_id"], item["lease"]["token"], msgpack.packb(result), **more))


def fail(queue, item):
    queue.done(ops.Fail(item["work_id"], item["lease"]["token"], "no engine", retryable=False))


def sha(queue):
    return f"{queue.index:064x}"


def next_training(queue, node="n1"):
    while (item := queue.claim(node)[0])["work_type"] == "selfplay":
        finish(queue, item, {"sha256": sha(queue), "games": 2})
    return item


def generation(queue):
    finish(queue, next_training(queue), {"model": (model := sha(queue))})
    best = queue.machine.tables.configs[HEX].model.hex()
    queue.take_step(HEX, {"state": "done", "promote": {"model": model, "over": best}})
    return model


def gate_match():
    return new_item(work_type="evaluation", class_key=HEX, group=LOOP, origin=Origin(LOOP, 1, Purpose.GATE))


def ends(queue):
    return [(name, data) for name, data in queue.events if name in ("LOOP_FINISHED", "LOOP_FAILED")]


def step(work_id=LOOP):
    return new_item(work_id, work_type="plan", config=msgpack.packb({"planner": "loop"}), class_key=HEX, group=LOOP)


def test_selfplay_fills_every_slot_and_takes_the_model_of_the_moment():
    queue = started(opening={"selfplay": {"simulations": 8}})
    assert [item["config"]["simulations"] for item in queue.claim("n2", 50)] == [8] * 50
    model = generation(queue)
    [item] = queue.claim()
    assert item["work_id"].startswith(f"{LOOP}.g2.play.") and item["config"]["model"] == model
    assert "simulations" not in item["config"]


def test_a_training_and_a_match_go_before_their_loops_selfplay_and_count_towards_its_share():
    queue = started()
    playing = queue.claim("n2", 2)
    queue.done(ops.StartLoop("loop-2", b"\x80", endless("loop-2", "nim_2p")))
    queue.done(ops.SetWeights(types=(("training", 1), ("evaluation", 1), ("selfplay", 100))))
    for item in playing:
        finish(queue, item, {"sha256": sha(queue), "games": 2})
    queue.done(ops.Add(gate_match()))
    items = [queue.claim()[0] for _ in range(6)]
    assert [item["work_type"] for item in items if item["group"] == LOOP] == ["training", "evaluation", "selfplay"]


def test_one_node_makes_room_for_a_training_that_needs_all_of_it():
    queue = started(needs=(msgpack.packb({"cpus": 1}), msgpack.packb({"cpus": 3})))
    for node in ("a", "b"):
        queue.done(ops.RegisterNode(node, 1, ("worker",), None, msgpack.packb({"cpus": 3}), (), "0.3.0"))
    held = {node: queue.claim(node, 3) for node in ("a", "b")}
    for node in held:
        finish(queue, held[node].pop(), {"sha256": sha(queue), "games": 2})
    assert queue.claim("a") == [] and not queue.would_wake("a")
    assert queue.claim("b")[0]["work_type"] == "selfplay"
    for item in held["a"]:
        finish(queue, item, {"sha256": sha(queue), "games": 2})
    assert queue.claim("a")[0]["work_type"] == "training"


@pytest.mark.parametrize("gates_max", [1, 2])
def test_trainings_wait_while_too_many_models_are_judged(gates_max):
    queue = started(gates_max=gates_max)
    generation(queue)
    for _ in range(gates_max):
        finish(queue, next_training(queue), {"model": sha(queue)})
        assert queue.claim() == [], "the slot stays free for the gate's games"
        queue.take_step(HEX, spawn=(gate_match(),), then=new_item(work_type="plan", class_key=HEX))
        assert queue.claim()[0]["work_type"] == "evaluation"
    for _ in range(5):
        [item] = queue.claim()
        assert item["work_type"] == "selfplay"
        finish(queue, item, {"sha256": sha(queue), "games": 2})


def test_games_that_end_during_a_training_count_for_the_next_generation():
    queue, totals = started(), [0]
    for _ in range(3):
        training = next_training(queue)
        totals.append(training["game_dataset"]["window"]["total_games"])
        finish(queue, queue.claim("n2")[0], {"sha256": sha(queue), "games": 1})
        finish(queue, training, {"model": sha(queue)})
        queue.take_step(HEX, {"state": "done"})
    history = msgpack.unpackb(queue.machine.tables.loops[LOOP].report)["history"]
    assert [one["games"] for one in history] == [after - before for before, after in pairwise(totals)]


def test_too_little_data_is_no_failure():
    queue = started()
    for _ in range(2 * TRIES_MAX):
        finish(queue, training := next_training(queue), {"model": None})
        assert ".g1.train." in training["work_id"] and queue.claim("n2")[0]["work_type"] == "selfplay"
    assert not ends(queue) and not queue.machine.tables.tallies[f"{LOOP}.train"].error


def test_the_state_does_not_grow_with_the_generations(monkeypatch):
    monkeypatch.setattr(loop_items, "HISTORY_MAX", 3)
    queue, sizes = started(Limits(retention_ms=10, key_grace_ms=10)), []
    for _ in range(24):
        generation(queue)
        queue.done(ops.Tick(), step_ms=100)
        tables = queue.machine.tables
        sizes.append((len(tables.items), len(tables.loops[LOOP].report)))
    assert sizes[-1] == sizes[5] and tables.loops[LOOP].trained == 24


@pytest.mark.parametrize("stage", ["selfplay", "training", "no model", "gate"])
def test_an_endless_loop_fails_once_stops_everything_and_is_resumed(stage):
    queue = started(Limits(campaign_failures_max=3))
    [bystander] = queue.claim()
    for _ in range(3):
        assert not ends(queue)
        item = queue.claim()[0] if stage == "selfplay" else next_training(queue)
        if stage == "gate":
            finish(queue, item, {"model": sha(queue)})
            item = queue.item(queue.take_step(HEX, error="no engine"))
        elif stage == "no model":
            finish(queue, item, {})
        else:
            fail(queue, item)
        queue.control(HEX)
    [(name, data)] = ends(queue)
    assert (name, data["id"], data["work_id"]) == ("LOOP_FAILED", LOOP, item["work_id"])
    assert data["error"] == (loop_items.NO_MODEL if stage == "no model" else "no engine")
    assert queue.item(bystander["work_id"])["state"] == "CANCELLED" and queue.claim() == []
    restored(queue)
    queue.done(ops.ControlLoop(LOOP, "resume"))
    generation(queue)
    assert not any(work_id.count(".") > 3 for work_id in queue.machine.tables.items), "no id is used twice"


def test_one_broken_machine_does_not_fail_the_loop():
    queue = started(Limits(campaign_failures_max=2))
    for node in ("good", "bad"):
        queue.done(ops.RegisterNode(node, 1, ("worker",), None, b"\x80", (), "0.3.0"))
    [slow] = queue.claim("good")
    queue.done(ops.Start(slow["work_id"], slow["lease"]["token"]), step_ms=1)
    for _ in range(4):
        fail(queue, queue.claim("bad", step_ms=2000)[0])
        queue.control(HEX)
    fail(queue, next_training(queue, "bad"))
    assert [queue.claim(node)[0]["work_type"] for node in ("bad", "good")] == ["selfplay", "training"]
    assert not ends(queue)


def test_a_pause_holds_the_items_that_wait_and_those_that_come():
    queue = Scheduled()
    queue.done(ops.Add(step()))
    [first] = queue.claim()
    queue.done(ops.ControlLoop(LOOP, "pause"))
    finish(
        queue,
        first,
        {"state": "running"},
        spawn=(new_item(f"{LOOP}.g1.play.0", work_type="selfplay"),),
        then=step(f"{LOOP}.1"),
    )
    restored(queue)
    assert queue.claim(step_ms=10**9) == []
    assert "loop-1 is paused" in queue.machine.why(f"{LOOP}.g1.play.0")["reasons"][0]["detail"]
    queue.done(ops.ControlLoop(LOOP, "resume"))
    assert [item["work_id"] for item in queue.claim("n1", 5)] == [f"{LOOP}.g1.play.0"]


@pytest.mark.parametrize(
    ("end", "event"),
    [
        (lambda queue, item: finish(queue, item, {"state": "done"}), "LOOP_FINISHED"),
        (lambda queue, item: finish(queue, item, {"state": "failed", "why": "no engine"}), "LOOP_FAILED"),
        (lambda queue, item: finish(queue, item, [1]), "LOOP_FAILED"),
        (fail, "LOOP_FAILED"),
        (lambda queue, item: queue.done(ops.Cancel(group=LOOP)), "LOOP_FINISHED"),
        (lambda queue, item: queue.done(ops.ResetQueue()), "LOOP_FINISHED"),
        (lambda queue, item: queue.done(ops.ControlLoop(LOOP, "cancel")), "LOOP_FINISHED"),
    ],
)
def test_every_end_of_a_loop_of_steps_has_one_event(end, event):
    queue = Scheduled()
    queue.done(ops.Add(step()))
    end(queue, queue.claim()[0])
    assert [name for name, _ in ends(queue)] == [event]
    assert code(queue.do(ops.ControlLoop(LOOP, "resume"))) == ("done" if event == "LOOP_FAILED" else "already_final")
    steps = [queue.item(item.spec.id) for item in live_items(queue.machine.tables, LOOP)]
    assert [item["config"]["resumed"] for item in steps] == ([True] if event == "LOOP_FAILED" else [])


@pytest.mark.parametrize("is_paused", [False, True])
def test_a_loop_from_before_the_upgrade_gets_its_record(is_paused):
    queue = Scheduled()
    tables = queue.machine.tables
    newest, tables.version = tables.version, 6
    queue.done(ops.Add(step(f"{LOOP}.4")))
    [item] = queue.claim()
    tables.version = newest
    assert not tables.loops
    if is_paused:
        queue.done(ops.ControlLoop(LOOP, "pause"))
    finish(queue, item, {"state": "done"})
    assert [name for name, _ in ends(queue)] == ["LOOP_FINISHED"]


def test_what_would_break_an_endless_loop_is_refused():
    queue = started()
    assert code(queue.do(ops.StartLoop("loop-2", b"\x80", endless("loop-2")))) == "conflict"
    assert code(queue.do(ops.EndCampaign(f"{LOOP}.play"))) == "conflict"
    assert code(queue.do(ops.ChangeLoop(LOOP, b"\x80", b"", endless(variant="nim_2p")))) == "conflict"
    assert code(queue.do(ops.ChangeLoop(LOOP, b"\x80", b"\x81", endless()))) == "conflict"


def test_ended_loops_and_campaigns_make_room_for_a_new_loop(monkeypatch):
    monkeypatch.setattr(rules, "LOOPS_MAX", 1)
    queue = started(Limits(campaigns_max=3))
    create(queue)
    assert code(queue.do(ops.StartLoop("loop-2", b"\x80", endless("loop-2", "nim_2p")))) == "queue_full"
    queue.done(ops.ControlLoop(LOOP, "cancel"))
    queue.done(ops.StartLoop("loop-2", b"\x80", endless("loop-2")))
    assert sorted(queue.machine.tables.campaigns) == ["k", "loop-2.play", "loop-2.train"]
    assert list(queue.machine.tables.loops) == ["loop-2"]


def test_without_a_judge_each_training_continues_from_the_one_before():
    queue = Scheduled()
    create(queue, "play", item_units=2, priority=0)
    config = msgpack.packb({"judge": None})
    create(queue, "train", work_type="training", config=config, games=2, window=1, takes_best=True)
    finish(queue, next_training(queue), {"model": (model := sha(queue))})
    assert next_training(queue)["config"]["model"] == model


def test_the_limit_of_a_group_does_not_end_a_long_loop():
    queue = Scheduled(Limits(group_items_max=2))
    queue.done(ops.Add(step()))
    for number in range(1, 5):
        queue.take_step(HEX, {"state": "running"}, then=step(f"{LOOP}.{number}"))
    assert code(queue.do(ops.Add(new_item("guest", group=LOOP)))) == "queue_full"


@pytest.mark.parametrize("is_endless", [True, False])
def test_a_trainer_that_adds_its_own_gauntlet_is_judged_in_its_loop_or_experiment(is_endless):
    queue = started() if is_endless else Scheduled()
    if not is_endless:
        create(queue, "play", item_units=2, experiment="a")
        create(queue, "train", work_type="training", games=2, window=1, experiment="a")
    own = new_item(work_type="plan", class_key=HEX)
    gate = queue.item(finish(queue, next_training(queue), {"model": sha(queue)}, then=own)["then"])
    assert gate["work_id"] == f"{LOOP}.g1.gate" if is_endless else gate["game_dataset"]["name"] == "a"


def test_a_model_that_is_the_same_as_the_best_is_listed_against_itself():
    queue = started()
    best = generation(queue)
    for model in (best, sha(queue)):
        finish(queue, next_training(queue), {"model": model})
        queue.take_step(HEX, {"state": "done"})
    history = msgpack.unpackb(queue.machine.tables.loops[LOOP].report)["history"]
    assert [(one["promoted"], one["against"]) for one in history] == [(True, None), (False, best), (False, None)]


def code_version(number):
    return ops.AddGame("hex8", bytes([number]) * 32, ("random",), (), b"\x80", "dev")


def with_params(**params):
    both = endless()
    play = replace(both.play, config=msgpack.packb({"params": params}))
    return ops.ChangeLoop(LOOP, basis=b"", changes=msgpack.packb({"params": params}), order=replace(both, play=play))


@pytest.mark.parametrize(
    ("before", "after", "is_blamed"),
    [
        pytest.param([], [], True, id="the same work"),
        pytest.param([code_version(3)], [], False, id="old code ends after bad code began"),
        pytest.param([with_params(depth=-1)], [], False, id="old parameters end after bad ones began"),
        pytest.param([], [code_version(3)], False, id="corrected code"),
        pytest.param([], [ops.RestoreGame("hex8", 1)], False, id="restored code"),
        pytest.param([], [with_params(depth=1)], False, id="corrected parameters"),
        pytest.param([], [ops.ControlLoop(LOOP, "pause"), ops.ControlLoop(LOOP, "resume")], False, id="another repair"),
    ],
)
def test_a_worker_is_not_blamed_for_failing_at_other_work_than_succeeds_elsewhere(before, after, is_blamed):
    queue = started()
    for number, node in enumerate(("a", "b"), 1):
        queue.done(code_version(number))
        queue.done(ops.RegisterNode(node, 1, ("worker",), None, b"", (), "0.4.0", games=msgpack.packb({"code": True})))
    running = [] if after else queue.claim("b", 2)
    for op in before:
        queue.done(op)
    for item in queue.claim("a", 3):
        queue.done(ops.Start(item["work_id"], item["lease"]["token"]))  # Failures of one setup would count as one.
        fail(queue, item)
    restored(queue)
    for op in after:
        queue.done(op)
    first, second = running or queue.claim("b", 2)
    for item in (first, second):
        finish(queue, item, {"sha256": sha(queue), "games": 1})
    assert ("NODE_OUT_OF_SERVICE" in dict(queue.events)) == is_blamed


def test_an_item_that_is_only_named_like_a_loop_s_is_not_held_counted_or_cancelled_with_it():
    queue = started()
    assert queue.claim()[0]["origin"] == {"loop": LOOP, "generation": 1, "purpose": "play"}
    queue.done(ops.ControlLoop(LOOP, "pause"))
    for number in (7, 8):
        queue.done(ops.Add(new_item(f"{LOOP}.g1.play.{number}", work_type="selfplay", class_key=HEX)))
    finish(queue, queue.claim()[0], {"sha256": sha(queue), "games": 2})
    assert queue.done(ops.ControlLoop(LOOP, "cancel"))["count"] == 1
    assert queue.machine.tables.loop_usage[LOOP].games == 0


def test_a_training_that_could_not_start_is_tried_on_another_machine():
    queue = started()
    queue.done(code_version(1))
    for node in ("good", "bad"):
        queue.done(ops.RegisterNode(node, 1, ("worker",), None, b"", (), "0.4.0", games=msgpack.packb({"code": True})))
    fail(queue, next_training(queue, "bad"))
    queue.control(HEX)
    assert queue.claim("good", step_ms=FIRST_WAIT_MS) == []
    queue.control(HEX)
    assert [queue.claim(node)[0]["work_type"] for node in ("bad", "good")] == ["selfplay", "training"]
