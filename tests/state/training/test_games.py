"""Registered games: the version that an item runs, the workers that get it, and the effects of its completion."""

import itertools
import random
from dataclasses import replace

import msgpack
import pytest

from ringraft.duties.file_references import referenced
from ringraft.state import commands as ops
from ringraft.state.encoding.versions import fit_to_version
from ringraft.state.machine import StateMachine
from ringraft.state.matching import gpu_count
from ringraft.state.model import Command, NewItem
from ringraft.state.records import CampaignOrder, ScheduleOrder, VoterRecord, VoterTable
from ringraft.state.training.datasets import newest_files, size_of
from ringraft.training.planners import gauntlet
from tests.breadth import by_tier
from tests.scheduling.scheduled import Scheduled
from tests.state.support import LIMITS, Queue, code, restored

pack = msgpack.packb
STAGES = ("selfplay", "training", "evaluation")
TWO_CPUS = pack({"cpus": 2})


def nim(version=1, stages=()):
    return ops.AddGame("nim", bytes([version]) * 32, ("greedy", "random"), stages, b"\x80", "dev")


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
    queue.done(ops.RemoveGame("nim"))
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
    queue.done(ops.CreateCampaign(CampaignOrder("selfplay", pack(config), "nim_2p", item_units=10), "play"))
    order = CampaignOrder("training", pack(config | (training or {})), "nim_2p", games=10, window=60)
    queue.done(ops.CreateCampaign(order, "train"))
    return finish(queue, "selfplay", None, [{"name": name, "sha256": name * 32} for name in ("aa", "bb")])[0]


@pytest.mark.parametrize("result", [None, {"model": "model.pt"}, {"model": "cd" * 32}])
def test_a_campaign_model_is_evaluated_however_the_result_names_it(result):
    queue = Queue()
    register(queue, "code", CODE)
    queue.done(nim(1, (("selfplay", TWO_CPUS, None, 3),)))
    played = campaigns(queue)
    assert (played["game"]["version"], played["requirements"]) == (1, {"cpus": 2})
    training, answer = finish(queue, "training", result, [{"name": "model.pt", "sha256": "cd" * 32}])
    assert training["config"]["files"] == ["aa" * 32, "bb" * 32]
    assert queue.item(answer["then"])["config"] == {
        "baselines": ["greedy", "random"], "board_type": "nim", "candidate": "cd" * 32, "opponents": [],
        "params": {"piles": 3}, "planner": "gauntlet", "played": 10, "promote": True, "source": "bundle",
    }  # fmt: skip
    assert queue.machine.tables.lineages["nim_2p"].models == (b"\xcd" * 32,)
    assert newest_files(queue.machine.tables, queue.machine.tables.datasets["nim_2p"], (0, 0, 9)) == [
        "aa" * 32,
        "bb" * 32,
    ]
    assert "play, train" in queue.do(ops.RemoveGame("nim")).detail
    restored(queue)


def test_a_campaign_reports_a_training_that_produced_no_model():
    queue = Queue()
    campaigns(queue)
    assert finish(queue, "training", {"loss": 1})[1]["then"] is None
    assert "no model" in queue.machine.tables.tallies["train"].error


def test_evaluation_can_be_turned_off():
    queue = Queue()
    campaigns(queue, {"judge": None})
    assert finish(queue, "training", {"model": "cd" * 32})[1]["then"] is None


def test_adding_a_game_needs_upgraded_voters_but_registering_a_worker_does_not():
    table = VoterTable({"n1": VoterRecord("n1", "a:1", "d1", 1, True, 5)}, "f", 1, 5)
    assert fit_to_version(Command(nim()), table).code == "upgrading"
    registration = ops.RegisterNode("w", 1, ("worker",), STAGES, b"", (), "", STOCK)
    assert fit_to_version(Command(registration), table).op == replace(registration, games=b"")


def fail_everywhere(queue, work_id, *, starts):
    """Fail an item six times on three workers, enough for a quarantine. Returns whether its config is quarantined."""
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
    assert not fail_everywhere(queue, "a", starts=True), "failures of the old version no longer count"


HALF_GPU = pack({"gpu": {"count": 0.5}})
ONE_GPU = pack({"cpus": 8, "gpus": [{"name": "A100", "vram_gb": 80}]})


@pytest.mark.parametrize("gang", [{}, {"gang_size": 1, "gang_timeout_ms": 1000}])
def test_items_added_before_their_game_count_against_the_worker_with_its_requirements(gang):
    queue = Scheduled()
    queue.done(ops.RegisterNode("w", 1, ("worker",), STAGES, ONE_GPU, (), "", offer(allow_code=True)))
    for number in range(4):
        queue.done(ops.Add(item("nim", f"early-{number}", **gang)))
    queue.done(nim(1, (("selfplay", HALF_GPU, 60_000, 5),)))
    claimed = [each for _ in range(4) for each in queue.claim("w", 9)]
    assert [(each["timeout_s"], each["max_attempts"]) for each in claimed] == [(60, 5)] * 2
    assert claimed[0]["lease"]["shared_gpu"] == claimed[1]["lease"]["shared_gpu"]
    restored(queue)


def test_an_item_added_before_its_game_keeps_the_version_of_its_first_grant():
    queue = Queue()
    register(queue, "code", CODE)
    queue.done(ops.Add(item("nim", "early", "evaluation")))
    queue.done(nim(1))
    [claimed] = queue.claim("code")
    queue.done(nim(2))
    assert queue.done(ops.Add(item("nim", "early", "evaluation")))["status"] == "exists"
    queue.done(ops.Complete("early", claimed["lease"]["token"]))
    assert queue.item("early")["game"] == claimed["game"]
    restored(queue)


def test_an_item_that_runs_as_openspiels_game_does_not_become_a_game_that_is_added_meanwhile():
    queue = Queue()
    register(queue, "stock", STOCK)
    queue.done(ops.Add(item("nim", "a")))
    assert granted(queue, "stock") == ["a"]
    queue.done(nim())
    assert "game" not in queue.item("a")


@pytest.mark.parametrize("version", ["0.1.0", "0.2.0.dev0"])
def test_an_old_worker_gets_no_bundle_and_no_plan_that_it_would_fail(version):
    queue = Queue()
    queue.done(ops.RegisterNode("old", 1, ("worker",), (*STAGES, "plan", "sync"), b"", (), version))
    queue.done(ops.RegisterNode("rest", 1, ("worker",), STAGES, b"", (), "0.1.0"))
    queue.done(nim())
    for game in ("nim", "square8", "hex8"):
        queue.done(ops.Add(item(game, game)))
        queue.done(ops.Add(item(game, f"plan-{game}", "plan")))
    assert sorted(granted(queue, "old")) == ["hex8", "plan-hex8", "square8"]
    assert "nim" in granted(queue, "rest")


def test_a_worker_that_takes_every_type_has_precedence_over_openspiel():
    queue = Queue()
    register(queue, "stock", STOCK)
    queue.done(ops.RegisterNode("any", 1, ("worker",), None, b"", (), ""))
    queue.done(ops.Add(item("nim", "a")))
    assert (granted(queue, "stock"), granted(queue, "any")) == ([], ["a"])


def test_a_parameter_suffix_matches_the_base_game_but_other_suffixes_do_not():
    queue = Queue()
    register(queue, "stock", STOCK)
    register(queue, "own", offer("go"))
    for game in ("go.board_size-9", "go.0123456789ab", "go.v2", "nim.v2"):
        queue.done(ops.Add(item(game, game)))
    assert (granted(queue, "stock"), sorted(granted(queue, "own"))) == ([], ["go.0123456789ab", "go.board_size-9"])


def test_a_game_that_a_schedule_uses_is_not_removed():
    queue = Queue()
    queue.done(nim())
    queue.done(ops.CreateSchedule(ScheduleOrder(item("nim"), "", 60_000, "UTC", "skip", 0), 1, "nightly"))
    assert "nightly" in queue.do(ops.RemoveGame("nim")).detail
    queue.done(ops.DeleteSchedule("nightly"))
    queue.done(ops.RemoveGame("nim"))


def test_the_model_of_a_removed_game_is_not_evaluated_with_openspiel():
    queue = Queue()
    queue.done(nim())
    queue.done(ops.Add(item("nim", "a", "training", {"judge": {}})))
    queue.done(ops.RemoveGame("nim"))
    _, answer = finish(queue, "training", {"model": "cd" * 32})
    assert queue.item(answer["then"])["config"]["source"] == "bundle"


def test_the_model_of_a_declared_game_is_evaluated_without_built_in_search_options():
    queue = Queue()
    register(queue, "code", offer("nim"))
    campaigns(queue)
    _, answer = finish(queue, "training", {"model": "cd" * 32})
    step = gauntlet.plan("judge", queue.item(answer["then"])["config"], {})
    assert step.spawn and not any("simulations" in each["config"] for each in step.spawn)


def test_the_window_of_a_campaign_holds_all_files_of_its_newest_items():
    queue = Queue()
    order = CampaignOrder("training", pack({"board_type": "nim"}), "nim_2p", games=10, window=2)
    queue.done(ops.CreateCampaign(order, "train"))
    numbers, made = itertools.count(), []
    for count, in_window in ((1, 1), (5, 6), (3, 8), (1, 4), (1, 2), (200, 201), (200, 256)):
        made += [f"{next(numbers):064x}" for _ in range(count)]
        queue.done(ops.Add(item("nim")))
        finish(queue, "selfplay", {"games": 10}, [{"sha256": name} for name in made[-count:]])
        tables = queue.machine.tables
        assert newest_files(tables, tables.datasets["nim_2p"], size_of(order)) == made[-in_window:]
        restored(queue)
    assert finish(queue, "training", None)[0]["config"]["files"] == made[-256:]


def random_command(rng, machine):
    """A random command that probably takes effect: names are few, and a worker's command names an active lease."""
    pick, game, node_id = rng.choice, rng.choice(["nim", "nim", "go"]), rng.choice(["a", "b"])
    needs = [b"", TWO_CPUS, HALF_GPU, pack({"gpu": {"count": 0.3}}), pack({"gpu": "A100"})]
    offers = [b"", STOCK, CODE, CODE, offer("nim"), b"\xc1", pack({"types": [1]})]
    work_type, names = pick(STAGES), [f"i{number}" for number in range(12)]
    new = item(
        game, pick([None, *names]), work_type, pick([{}, {"judge": {}}]), requirements=pick([b"", *needs]),
        gang_size=pick([0, 0, 0, 1, 2]), gang_timeout_ms=4000, group=pick([None, "g"]), priority=pick([10, 50, 90]),
        depends_on=pick([(), (), (), (pick(names),)]),
    )  # fmt: skip
    leased = [one for one in machine.tables.items.values() if one.is_leased]
    if leased and rng.random() < 0.35:
        one = pick(leased)
        holder = pick(one.members or [one.grant])
        lease = one.spec.work_id, holder.token
        files = pack([{"sha256": rng.randbytes(32).hex()} for _ in range(pick([0, 1, 1, 3]))])
        result = pick([None, b"\xc1", pack([1]), pack({"games": 4}), pack({"model": {}}), pack({"model": "cd" * 32})])
        renewal = ops.Renew(holder.node_id, (ops.LeaseRef(*lease, pack({"files": ["ab"]})),))
        return pick([
            ops.Start(*lease), renewal, ops.Release(*lease), ops.Fail(*lease, "broke", pick([True, False])),
            ops.Complete(*lease, result, files), ops.Complete(*lease, result, pick([files, b"\xc1"])),
        ])  # fmt: skip
    stages = tuple((name, pick(needs), pick([None, 3000]), pick([1, 3])) for name in STAGES)
    rule = {"games": 4, "window": 2} if work_type == "training" else {"item_units": 2, "target": 8}
    order = CampaignOrder(work_type, new.config, new.class_key, requirements=new.requirements, **rule)
    claim = ops.Claim(node_id, None, pick([1, 3]), None, None, (), pick([None, None, None, *offers]))
    return pick([
        *[ops.Add(new)] * 5, *[claim] * 6, nim(pick([1, 2, 3]), stages), *[ops.RemoveGame("nim")] * 2,
        ops.RestoreGame("nim", pick([1, 2, 3, 5, 8])),
        ops.RegisterNode(node_id, 1, ("worker",), pick([STAGES, None]), ONE_GPU, (), "", pick(offers)),
        ops.CreateCampaign(order, work_type), ops.EndCampaign(work_type, "enough"),
        ops.Retry(pick(names), None), ops.Cancel(None, "g"), ops.SetPriority(90, pick(names), None),
    ])  # fmt: skip


@pytest.mark.parametrize("seed", range(by_tier(4, long=100)))
def test_a_replica_that_is_often_restored_agrees_on_games(seed):
    rng, queue = random.Random(seed), Queue(replace(LIMITS, preempt_margin=10))
    twin = StateMachine.restore(queue.machine.snapshot(), strict=True)
    for step in range(1, 3001):
        outcome = queue.do(random_command(rng, queue.machine), rng.choice([0, 0, 0, 100, 2000]))
        assert twin.apply(queue.index, queue.entries[-1]).outcomes == (outcome,)
        for node_id in "ab":
            needs = [each["requirements"] for each in queue.machine.items_for_node(node_id)]
            assert sum(gpu_count(each.get("gpu")) for each in needs) <= 1
        for one in twin.tables.items.values() if step % 7 == 0 else ():
            twin.pack(one)  # The archive adds items to the digest this way.
        if step % 15 == 0:
            twin = StateMachine.restore(twin.snapshot(), strict=True)
            assert twin.digest() == queue.machine.digest()
            if step >= 300 and sum(name == "WORK_COMPLETED" for name, _ in queue.events) > 3:
                return
    pytest.fail("too few items have completed for the comparison to show anything")


async def test_the_newest_game_files_stay_referenced_after_their_items_retire():
    queue = Queue()
    queue.done(ops.Add(item("nim", "a")))
    finish(queue, "selfplay", {"sha256": "ab" * 32})
    queue.do(ops.Tick(), LIMITS.retention_ms)
    assert queue.machine.item("a") is None
    assert "ab" * 32 in await referenced(queue.machine.tables)
