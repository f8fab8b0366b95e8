"""A run's trainings stay on one machine while it is well, and never wait long for one that is not."""

from __future__ import annotations

from dataclasses import replace

import msgpack
import pytest

from ringraft.scheduling.plan import TRAINER_WAIT_MS_MAX
from ringraft.scheduling.scheduler import CLAIM_MS_MAX
from ringraft.state import commands as ops
from ringraft.state.model import Limits
from ringraft.state.records import EndlessOrder
from ringraft.state.training import placement
from tests.scheduling.scheduled import Scheduled
from tests.state.support import new_item, order, played, restored

HEX, DAY_MS = "hex8_2p", 86_400_000
TWO_GPUS = msgpack.packb({"gpus": [{"name": "a", "vram_gb": 24}] * 2})


def gpus(count):
    return msgpack.packb({"gpu": {"count": count}})


def workers():
    queue = Scheduled(Limits(lease_default_ms=DAY_MS, lease_max_ms=DAY_MS))
    for name in ("W1", "w2"):
        queue.done(ops.RegisterNode(name, 1, ("worker",), None, TWO_GPUS, (), "0.4"))
    return queue


def train(queue, name, **fields):
    queue.done(ops.Add(new_item(name, work_type="training", class_key=HEX, window=(0, 0, 5), **fields)))


def play(queue, name, **fields):
    queue.done(ops.Add(new_item(name, class_key=HEX, **fields)))


def finish(queue, item, **result):
    queue.done(ops.Complete(item["work_id"], item["lease"]["token"], msgpack.packb(result)))


def claimed(queue, node, count=1):
    return [item["work_id"] for item in queue.claim(node, count)]


def wait(queue, wait_ms):
    queue.done(ops.Tick(), wait_ms)


@pytest.fixture
def queue():
    """W1 has trained once."""
    made = workers()
    played(made, 1, 2)
    train(made, "first")
    finish(made, made.claim("W1")[0])
    return made


def test_a_training_is_kept_for_the_last_trainer_which_gets_it_before_older_work(queue):
    play(queue, "a")
    play(queue, "b")
    train(queue, "t")
    restored(queue)
    assert claimed(queue, "w2") == ["a"]
    why = queue.why("t")
    assert why["rejections"] == {"w2": "kept"} and "kept for W1" in why["reasons"][0]["detail"]
    assert claimed(queue, "W1") == ["t"] and claimed(queue, "W1") == ["b"]


def test_before_the_voters_agree_on_the_rule_any_worker_gets_the_training(monkeypatch):
    queue = workers()
    monkeypatch.setattr(placement, "PLACEMENT_SINCE", queue.machine.tables.version + 1)
    played(queue, 1, 2)
    train(queue, "first")
    finish(queue, queue.claim("W1")[0])
    train(queue, "t")
    assert claimed(queue, "w2") == ["t"] and not queue.machine.tables.datasets[HEX].trainer


def test_a_trainer_full_of_self_play_makes_room_for_its_training(queue):
    for name in "abc":
        play(queue, name, requirements=gpus(1))
    running = queue.claim("W1", 2)
    train(queue, "t", requirements=gpus(2))
    wait(queue, 2 * CLAIM_MS_MAX)
    finish(queue, running[0])
    assert not queue.would_wake("W1") and claimed(queue, "W1") == []
    assert claimed(queue, "w2", 2) == ["c"]
    finish(queue, running[1])
    assert claimed(queue, "W1") == ["t"]


def test_a_trainer_that_may_not_get_its_training_gets_other_work(queue):
    train(queue, "t")
    play(queue, "a")
    queue.done(ops.PauseType("training"))
    assert claimed(queue, "W1") == ["a"]


@pytest.mark.parametrize("is_waiting", [False, True])
@pytest.mark.parametrize(
    "fault", [ops.NodeStatus("W1", 1, up=False), ops.DrainNode("W1"), ops.DistrustNode("W1", 2**50)]
)
def test_a_training_moves_from_a_trainer_that_is_gone_drained_or_distrusted(queue, fault, is_waiting):
    if is_waiting:
        train(queue, "t")
    queue.done(fault)
    wait(queue, 1) if is_waiting else train(queue, "t")
    finish(queue, queue.claim("w2")[0])
    assert queue.machine.tables.datasets[HEX].trainer == "w2"


def test_after_a_failure_the_retry_and_the_next_training_run_elsewhere(queue):
    train(queue, "t")
    [item] = queue.claim("W1")
    queue.done(ops.Fail("t", item["lease"]["token"], "out of memory", retryable=False))
    train(queue, "next")
    assert claimed(queue, "w2") == ["next"]


@pytest.mark.parametrize(
    ("held", "wait_ms"),
    [
        (None, CLAIM_MS_MAX),
        ({"class_key": HEX}, TRAINER_WAIT_MS_MAX),
    ],
)
def test_the_wait_for_a_trainer_that_does_not_claim_is_bounded(queue, held, wait_ms):
    if held is not None:
        queue.done(ops.Add(new_item("held", **held)))
        queue.claim("W1")
    train(queue, "t")
    wait(queue, wait_ms - 1)
    assert claimed(queue, "w2") == []
    wait(queue, 1)
    assert claimed(queue, "w2") == ["t"]


def test_trainings_that_can_run_side_by_side_do_not_wait_for_one_machine(queue):
    for name in ("t1", "t2", "t3"):
        train(queue, name)
    assert claimed(queue, "w2", 3) == ["t1", "t2", "t3"]


def test_an_endless_loop_trains_on_one_machine_while_the_other_goes_on_playing():
    queue, trainers = workers(), []
    games = order(loop="loop-1", takes_best=True, item_units=2)
    training = replace(games, work_type="training", games=4, window=1, window_games=8)
    queue.done(ops.StartLoop("loop-1", b"\x80", EndlessOrder(games, training, msgpack.packb({}), b"\x80")))
    for node in ["W1"] * 3 + ["w2", "w2", "w2", "w2", "W1"] * 6:
        [item] = queue.claim(node)
        sha256 = f"{queue.index:064x}"
        if item["work_type"] == "training":
            trainers.append(node)
            finish(queue, item, model=sha256)
            queue.take_step(games.class_key, {"state": "done"})
        else:
            finish(queue, item, sha256=sha256, games=2, state="done")
        restored(queue)
    assert trainers == ["W1"] * 7
