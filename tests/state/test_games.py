"""Registered games: which version an item runs, which workers get it, and what its completion sets off."""

from dataclasses import replace

import msgpack
import pytest

from ringraft.state import commands as ops
from ringraft.state import standing_commands as standing
from ringraft.state.agreement import fitted
from ringraft.state.model import Command, NewItem
from ringraft.state.records import VoterRecord, VoterTable
from ringraft.state.standing import CampaignOrder
from tests.state.test_campaigns import restored
from tests.state.test_model_properties import Queue, code

pack = msgpack.packb
STAGES = ("selfplay", "training", "evaluation")
TWO_CPUS = pack({"cpus": 2})


def nim(version=1, stages=()):
    return standing.AddGame("nim", bytes([version]) * 32, ("greedy", "random"), stages, b"\x80", "dev")


def item(game, work_id=None, work_type="selfplay", config=None, **fields):
    return NewItem(work_type, pack({"board_type": game, **(config or {})}), work_id, class_key=f"{game}_2p", **fields)


def offer(*names, allow_code=False):
    return pack({"code": allow_code, "types": dict.fromkeys(STAGES, names)})


STOCK = offer("hex8", "open_spiel/nim", "open_spiel/go")
CODE = offer("hex8", "open_spiel/nim", allow_code=True)


def register(queue, node_id, games, cpus=8):
    queue.done(ops.RegisterNode(node_id, 1, ("worker",), STAGES, pack({"cpus": cpus}), (), "", games))


def granted(queue, node_id):
    return [each["work_id"] for each in queue.claim(node_id, 100)]


def test_an_item_keeps_the_version_that_it_was_made_with():
    queue = Queue()
    assert queue.done(nim(1))["version"] == 1
    queue.done(ops.Add(item("nim", "old")))
    assert queue.done(nim(1)) == {"status": "exists", "name": "nim", "version": 1}
    assert queue.done(nim(2, (("selfplay", TWO_CPUS, 1000, 7),)))["version"] == 2
    queue.done(ops.Add(item("nim", "new")))
    assert queue.done(ops.Add(item("nim", "old")))["status"] == "exists"
    assert queue.done(ops.Add(item("nim", "new")))["status"] == "exists"
    assert code(queue.do(ops.Add(item("nim", "new", requirements=pack({"cpus": 1}))))) == "work_id_taken"
    queue.done(standing.RemoveGame("nim"))
    restored(queue)
    assert [queue.item(name)["game"]["bundle"] for name in ("old", "new")] == ["01" * 32, "02" * 32]
    register(queue, "stock", STOCK)
    register(queue, "code", CODE)
    assert (granted(queue, "stock"), granted(queue, "code")) == ([], ["old", "new"])


def test_a_stage_gives_defaults_and_the_item_overrides_them():
    queue = Queue()
    queue.done(nim(1, (("selfplay", pack({"cpus": 2, "memory_gb": 4}), 60_000, 5),)))
    queue.done(ops.Add(item("nim", "plain")))
    queue.done(ops.Add(item("nim", "own", requirements=pack({"cpus": 1}), timeout_ms=1000, max_attempts=1)))
    shown = [
        [queue.item(name)[key] for key in ("requirements", "timeout_s", "max_attempts")] for name in ("plain", "own")
    ]
    assert shown == [[{"cpus": 2, "memory_gb": 4}, 60, 5], [{"cpus": 1, "memory_gb": 4}, 1, 1]]


def test_a_worker_is_granted_only_games_that_it_can_play():
    queue = Queue()
    register(queue, "stock", STOCK)
    for game in ("hex8", "square8", "go.board_size-9", "nim"):
        queue.done(ops.Add(item(game, game)))
    assert sorted(granted(queue, "stock")) == ["go.board_size-9", "hex8", "nim"]
    [reason, *_] = queue.machine.why("square8")["reasons"]
    assert reason["code"] == "NoMatchingWorker" and "for game square8" in reason["detail"]
    assert code(queue.do(ops.Add(item("square8", strict=True)))) == "unsatisfiable"
    assert granted(queue, "over-rest") == ["square8"]


def test_a_claim_may_name_its_games():
    queue = Queue()
    for game in ("a", "b"):
        queue.done(ops.Add(item(game, game)))
    assert queue.done(ops.Claim("w", None, 9, None, None, (), offer("b")))["claimed"] == ["b"]
    assert code(queue.do(ops.Claim("w", None, 9, None, None, (), pack({"types": 7})))) == "invalid_field"


@pytest.mark.parametrize("own", [b"", offer("nim")])
def test_a_game_of_a_declared_executor_is_not_played_as_openspiels_of_the_same_name(own):
    queue = Queue()
    register(queue, "stock", STOCK)
    register(queue, "own", own)
    for number in range(8):
        queue.done(ops.Add(item("nim", f"nim-{number}")))
    queue.done(ops.Add(item("hex8", "hex")))
    assert granted(queue, "stock") == ["hex"]
    assert len(granted(queue, "own")) == 8


def test_only_workers_that_allow_code_get_a_registered_game_and_why_says_so():
    queue = Queue()
    register(queue, "stock", STOCK)
    queue.done(nim())
    assert "worker.allow_code" in queue.done(ops.Add(item("nim", "a")))["warnings"][0]
    assert granted(queue, "stock") == []
    why = queue.machine.why("a")
    assert why["rejections"] == {"stock": "allow_code"} and "worker.allow_code" in why["reasons"][0]["detail"]
    register(queue, "code", CODE)
    assert granted(queue, "code") == ["a"]


def test_an_item_that_waited_for_its_game_runs_once_the_game_is_added():
    queue = Queue()
    register(queue, "small", offer(allow_code=True), cpus=1)
    register(queue, "large", offer(allow_code=True))
    queue.done(ops.Add(item("nim", "early")))
    assert granted(queue, "large") == []
    queue.done(nim(1, (("selfplay", TWO_CPUS, None, 3),)))
    assert granted(queue, "small") == []
    [claimed] = queue.claim("large")
    assert (claimed["game"]["version"], claimed["requirements"]) == (1, {"cpus": 2})


def finish(queue, work_type, result, artifacts=None):
    [work_id] = queue.done(ops.Claim("code", (work_type,), 1, None, None))["claimed"]
    shown = queue.item(work_id)
    return shown, queue.done(ops.Complete(work_id, shown["lease"]["token"], pack(result), pack(artifacts)))


def campaigns(queue, training=None):
    config = {"board_type": "nim", "params": {"piles": 3}}
    queue.done(standing.CreateCampaign(CampaignOrder("selfplay", pack(config), "nim_2p", item_units=10), "play"))
    order = CampaignOrder("training", pack(config | (training or {})), "nim_2p", games=10, window=60)
    queue.done(standing.CreateCampaign(order, "train"))
    return finish(queue, "selfplay", None, [{"name": name, "sha256": name * 32} for name in ("aa", "bb")])[0]


@pytest.mark.parametrize("result", [None, {"model": "model.pt"}, {"model": "cd" * 32}])
def test_the_model_of_a_campaign_is_judged_whoever_trained_it(result):
    queue = Queue()
    register(queue, "code", CODE)
    queue.done(nim(1, (("selfplay", TWO_CPUS, None, 3),)))
    played = campaigns(queue)
    assert (played["game"]["version"], played["requirements"]) == (1, {"cpus": 2})
    training, answer = finish(queue, "training", result, [{"name": "model.pt", "sha256": "cd" * 32}])
    assert training["config"]["files"] == ["aa" * 32, "bb" * 32]
    assert queue.item(answer["then"])["config"] == {
        "baselines": ["greedy", "random"], "board_type": "nim", "candidate": "cd" * 32, "opponents": [],
        "params": {"piles": 3}, "planner": "gauntlet", "promote": True, "source": "bundle",
    }  # fmt: skip
    assert queue.machine.tables.lineages["nim_2p"].models == (b"\xcd" * 32,)
    assert queue.machine.tables.configs["nim_2p"].files == (b"\xaa" * 32, b"\xbb" * 32)
    assert "play, train" in queue.do(standing.RemoveGame("nim")).detail
    restored(queue)


def test_a_campaign_says_when_its_training_left_no_model_to_judge():
    queue = Queue()
    campaigns(queue)
    assert finish(queue, "training", {"loss": 1})[1]["then"] is None
    assert "no model" in queue.machine.tables.tallies["train"].error


def test_judging_can_be_turned_off():
    queue = Queue()
    campaigns(queue, {"judge": None})
    assert finish(queue, "training", {"model": "cd" * 32})[1]["then"] is None


def test_games_wait_for_the_last_voter_and_workers_do_not():
    table = VoterTable({"n1": VoterRecord("n1", "a:1", "d1", 1, True, 5)}, "f", 1, 5)
    assert fitted(Command(nim()), table).code == "upgrading"
    registration = ops.RegisterNode("w", 1, ("worker",), STAGES, b"", (), "", STOCK)
    assert fitted(Command(registration), table).op == replace(registration, games=b"")


def fail_everywhere(queue, work_id, *, starts):
    """Six failures on three workers: enough for a quarantine. Returns whether the game's self-play is held."""
    for node_id in ("w1", "w2", "w3") * 2:
        for claimed in queue.claim(node_id, 1):
            token = claimed["lease"]["token"]
            if starts:
                queue.done(ops.Start(work_id, token))
            queue.done(ops.Fail(work_id, token, "broken", retryable=False))
            queue.done(ops.Retry(work_id))
    return queue.machine.why(work_id)["reasons"][0]["code"] == "Held"


def test_only_the_programs_of_the_current_version_put_a_game_into_quarantine():
    queue = Queue()
    queue.done(nim(1))
    queue.done(ops.Add(item("nim", "a")))
    assert not fail_everywhere(queue, "a", starts=False), "its setup failed"
    assert fail_everywhere(queue, "a", starts=True)
    queue.done(nim(2))
    restored(queue)
    assert not fail_everywhere(queue, "a", starts=True), "the new version has lifted it, and the old one counts no more"
