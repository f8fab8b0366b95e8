"""The trainer's state: one training has it at a time, and only a completion replaces it."""

import random
from dataclasses import replace

import msgpack
import pytest

from ringraft.duties.file_references import referenced
from ringraft.state import commands as ops
from ringraft.state.model import NewItem
from ringraft.state.records import CampaignOrder
from tests.breadth import by_tier
from tests.scheduling.scheduled import Scheduled
from tests.state.support import LIMITS, code, restored

pack = msgpack.packb
NIM = ops.AddGame("nim", bytes(32), ("random",), (), b"\x80", has_state=True)
CONFIG = pack({"board_type": "nim"})
EXPIRY_MS = LIMITS.lease_default_ms + 1


def training(name, **fields):
    return ops.Add(NewItem("training", CONFIG, name, **{"class_key": "nim_2p", "max_attempts": 99, **fields}))


def claim(queue, node_id="w"):
    found = queue.done(ops.Claim(node_id, ("training",), 4, None, None))
    return dict(zip(found["claimed"], found["tokens"], strict=True))


def complete(queue, name, token, state, result=None, artifacts=None):
    files = (bytes([state]) * 32,)
    return code(queue.do(ops.Complete(name, token, pack(result), pack(artifacts), trainer_state=(files, 1))))


def state_of(queue, key="nim_2p"):
    dataset = queue.machine.tables.datasets.get(key)
    return dataset.state[0][0] if dataset and dataset.state else None


def with_trainings(*names):
    queue = Scheduled()
    queue.done(NIM)
    for name in names:
        queue.done(training(name))
    return queue


async def test_trainings_of_one_state_run_one_at_a_time_and_why_names_the_holder():
    queue = with_trainings("a", "b")
    queue.done(training("other", experiment="x"))
    leases = claim(queue)
    restored(queue)
    assert (sorted(leases), claim(queue, "w2")) == (["a", "other"], {})
    queue.done(ops.RegisterNode("w", 1, ("worker",), None, b"", (), "0.3.0"))
    [reason] = queue.machine.why("b")["reasons"]
    assert reason["code"] == "DependencyWait" and "trainer's state, which a has" in reason["detail"]
    assert queue.item("a")["game_dataset"]["has_state"] and queue.done(training("a"))["status"] == "exists"
    assert code(queue.do(ops.DeleteDataset("nim_2p"))) == "not_found"
    assert complete(queue, "a", leases["a"], 1) == complete(queue, "a", leases["a"], 2) == "done"
    assert (state_of(queue), state_of(queue, "nim_2p:x"), list(claim(queue))) == (1, None, ["b"])
    assert code(queue.do(ops.DeleteDataset("nim_2p"))) == "conflict"
    assert "01" * 32 in await referenced(queue.machine.tables)


def test_a_campaign_and_a_single_item_share_the_state():
    queue = with_trainings()
    queue.done(ops.CreateCampaign(CampaignOrder("training", CONFIG, "nim_2p", games=1, window=1), "k"))
    queue.done(ops.ImportGames("nim_2p", "", bytes(32), 0, ((0, 5, 0, ((bytes(32), 1),)),)))
    queue.done(training("single"))
    [(first, token)] = claim(queue).items()
    assert (first, claim(queue)) == ("single", {})
    complete(queue, first, token, 1)
    queue.done(training("later", priority=1))
    [second] = claim(queue)
    assert (queue.item(second)["campaign"], claim(queue)) == ("k", {})


def test_trainings_that_waited_for_their_game_run_one_at_a_time_too():
    queue = Scheduled()
    for name in "ab":
        queue.done(training(name))
    queue.done(NIM)
    assert (list(claim(queue)), claim(queue)) == (["a"], {})


def test_a_gang_waits_for_the_state_and_reserves_no_worker_meanwhile():
    queue = with_trainings("a")
    for node_id in ("w", "w2"):
        queue.done(ops.RegisterNode(node_id, 1, ("worker",), None, b"", (), "0.3.0"))
    token = claim(queue)["a"]
    queue.done(training("gang", gang_size=2, gang_timeout_ms=60_000))
    assert claim(queue) == claim(queue, "w2") == {}
    queue.done(training("other", experiment="x"))
    assert list(claim(queue, "w2")) == ["other"]
    complete(queue, "a", token, 1)
    assert "gang" in claim(queue) | claim(queue, "w2") | claim(queue)


@pytest.mark.parametrize("meanwhile", ["nothing", "claim", "completion", "import"])
@pytest.mark.parametrize("reclaims", [False, True])
def test_a_late_completion_counts_only_if_the_state_was_left_alone(meanwhile, reclaims):
    queue = with_trainings("a")
    token = claim(queue)["a"]
    queue.done(ops.Tick(), EXPIRY_MS)
    queue.done(training("b", priority=99))
    if meanwhile == "import":
        queue.done(ops.ImportGames("nim_2p", "", bytes(32), 0, (), state=(b"\x02" * 32,)))
    elif meanwhile != "nothing":
        other = claim(queue, "w2")["b"]
        assert meanwhile == "claim" or complete(queue, "b", other, 2) == "done"
    if reclaims:
        assert code(queue.do(ops.Reclaim("a", token))) == ("done" if meanwhile == "nothing" else "wrong_state")
        assert meanwhile != "nothing" or claim(queue, "w2") == {}
    expected = {"nothing": ("done", 1), "claim": ("conflict", None)}.get(meanwhile, ("conflict", 2))
    assert (complete(queue, "a", token, 1), state_of(queue)) == expected


@pytest.mark.parametrize("seed", range(by_tier(3, long=50)))
def test_the_states_form_one_line_whatever_happens_to_the_attempts(seed):
    rng, queue, attempts, completed = random.Random(seed), with_trainings(*"abcdefghijkl"), [], set()
    for _ in range(120):
        attempts += [(*lease, state_of(queue) or 0) for lease in claim(queue, rng.choice("vw")).items()]
        name, token, read = rng.choice(attempts[-3:])
        step = rng.choice(["complete", "fail", "expire", "expire", "promote"])
        if step == "complete" and complete(queue, name, token, read + 1) == "done":
            completed.add(name)
        elif step == "fail":
            queue.do(ops.Fail(name, token, "no"))
        elif step == "expire":
            queue.done(ops.Tick(), EXPIRY_MS)
        elif step == "promote":
            queue.done(training(None, priority=rng.randrange(100)))
        assert (state_of(queue) or 0) == len(completed)
    assert completed


def test_no_model_keeps_the_state_and_promotes_no_stray_file():
    queue = with_trainings("a")
    assert complete(queue, "a", claim(queue)["a"], 1, {"model": None}, [{"name": "log", "sha256": "ab" * 32}]) == "done"
    assert (state_of(queue), queue.machine.tables.lineages) == (1, {})


def test_only_a_training_with_a_state_may_leave_one():
    queue = Scheduled()
    queue.done(training("a"))
    assert complete(queue, "a", claim(queue)["a"], 1) == "invalid_field"


@pytest.mark.parametrize("feature", ["has_state", "has_new_fields", "directory", None])
def test_a_worker_of_an_earlier_release_gets_no_item_that_it_would_run_wrongly(feature):
    queue, offer = Scheduled(), pack({"code": True, "types": {"selfplay": [], "training": []}})
    queue.done(replace(NIM, has_state=feature == "has_state", has_new_fields=feature == "has_new_fields"))
    queue.done(ops.RegisterNode("old", 1, ("worker",), None, b"", (), "0.2.0", offer))
    queue.done(training("a"))
    result = {"model": "ab" * 32} | ({"model_files": 2} if feature == "directory" else {})
    queue.done(ops.Complete("a", claim(queue)["a"], pack(result)))
    for work_type in ("selfplay", "plan"):
        queue.done(ops.Add(NewItem(work_type, CONFIG, work_type, class_key="nim_2p")))
    assert len(queue.claim("old", 2)) == (0 if feature else 2)
    assert not feature or "upgrade old" in queue.machine.why("selfplay")["reasons"][0]["detail"]
