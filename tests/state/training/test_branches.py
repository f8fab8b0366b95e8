"""Forks, and trainings on another's games: what they start with, and that neither side disturbs the other."""

import random
from dataclasses import replace

import msgpack
import pytest

from chaos.sim.history_operator import history_command
from ringraft.duties.file_references import referenced
from ringraft.problems.training import of_training
from ringraft.run_key import RunKey
from ringraft.state import commands as ops
from ringraft.state.machine import StateMachine
from ringraft.state.model import Limits, NewItem
from ringraft.state.records import CampaignOrder, EndlessOrder, Selection
from ringraft.state.training import datasets, generations, pages
from ringraft.state.training.decide import branch
from tests.breadth import by_tier
from tests.state.support import Queue, code, restored
from tests.wording import Naming

NIM, A, B = "nim_2p", "nim_2p:a", "nim_2p:b"
WINDOW = (4, 0, 0)


def sha(kind, number):
    return bytes([kind]) + number.to_bytes(31, "big")


class Run:
    """A game with a trainer's state. Each item has 2 games and one file, and the window holds 2 items."""

    def __init__(self, **limits):
        self.queue, self.count = Queue(Limits(**limits)), 0
        self.queue.done(ops.AddGame("nim", bytes(32), ("random",), (), b"\x80", has_state=True))

    @property
    def tables(self):
        return self.queue.machine.tables

    def finish(self, item, result, **more):
        return self.queue.done(ops.Complete(item["work_id"], item["lease"]["token"], msgpack.packb(result), **more))

    def claim(self, work_type, node="w1"):
        claimed = self.queue.done(ops.Claim(node, (work_type,), 1, None, None))["claimed"]
        return self.queue.item(claimed[0]) if claimed else None

    def play(self, name="a", node="w1", item=None):
        best = self.tables.configs.get(RunKey.join(NIM, name))
        config = msgpack.packb({"num_games": 2, "model": best.model.hex() if best and best.model else None})
        if item is None:
            self.queue.done(ops.Add(NewItem("selfplay", config, class_key=NIM, experiment=name, priority=100)))
        self.count += 1
        self.finish(item or self.claim("selfplay", node), {"games": 2, "rows": 10, "sha256": sha(1, self.count).hex()})

    def train(self, name="a"):
        self.queue.done(ops.Add(NewItem("training", b"\x80", class_key=NIM, experiment=name, window=WINDOW)))
        model = self.trained(self.claim("training"))
        self.queue.done(ops.PromoteModel(RunKey.join(NIM, name), model))
        self.queue.control(RunKey.join(NIM, name))

    def trained(self, item):
        number = generations.newest(self.tables, item["game_dataset"]["dataset"]) + 1
        model = sha(ord(item["game_dataset"]["name"]), number)
        self.finish(item, {"model": model.hex()}, trainer_state=((b"s" + model[:1] + model[2:],), 9))
        return model

    def generations(self, count):
        for _ in range(count):
            self.play()
            self.play(node="w2")
            self.train()
        return self

    def window(self, key, size=WINDOW):
        """The numbers of the files that a training of ``key`` would get."""
        files = datasets.newest_files(self.tables, datasets.games_of(self.tables, key), size)
        return [int(file[2:], 16) for file in files]

    def start(self, name, lead_games=0, window_games=4):
        loop = f"loop-{name}"
        play = CampaignOrder("selfplay", b"\x80", NIM, item_units=2, takes_best=True, experiment=name, loop=loop)
        train = replace(play, work_type="training", games=4, window=1, window_games=window_games)
        order = EndlessOrder(play, train, b"\x80", b"\x80", 2, lead_games)
        self.queue.done(ops.StartLoop(loop, b"\x80", order, generations.newest(self.tables, RunKey.join(NIM, name))))


@pytest.fixture
def run(monkeypatch):
    monkeypatch.setattr(pages, "PAGE_BYTES", 150)
    return Run()


async def test_a_fork_has_the_model_state_and_games_of_its_generation_and_outlives_its_parent(run):
    run.generations(5)
    state = generations.generation(run.tables, A, 4).state
    assert run.queue.done(ops.Fork(B, A, 4))["status"] == "forked"
    assert run.queue.done(ops.Fork(B, A, 4))["status"] == "exists"
    run.queue.done(ops.DeleteDataset(A))
    run.queue.do(ops.Tick(), run.tables.limits.retention_ms + 1)
    restored(run.queue)
    own = run.tables.datasets[B]
    assert (own.state, own.totals[:3], run.tables.configs[B].model) == (state, (8, 16, 80), sha(ord("a"), 4))
    assert {state[0].hex(), sha(1, 7).hex(), sha(1, 8).hex()} <= await referenced(run.tables)
    run.play("b")
    assert run.window(B) == [8, 11]
    run.train("b")
    first, second = (generations.generation(run.tables, B, number) for number in (4, 5))
    assert (first.parent_key, first.parent, second.parent, second.is_from_state) == (A, 4, 4, True)


def test_a_fork_keeps_the_exclusions_of_its_time_and_a_follower_has_those_of_now(run):
    everything, follower = (0, 0, 100), "nim_2p:c"
    run.generations(3).queue.done(ops.ExcludeGames(A, Selection(node="w2")))
    run.queue.done(ops.Fork(B, A, 3))
    run.queue.done(ops.SetGamesFrom(follower, A))
    run.queue.done(ops.ExcludeGames(A, Selection(file=sha(1, 3))))
    run.play("b", node="w2")
    assert (run.window(B, everything), run.window(follower, everything)) == ([1, 3, 5, 7], [1, 5])
    assert run.queue.do(ops.ExcludeGames(follower, Selection(node="w1"))).detail == Naming(A)
    run.queue.done(ops.SetGamesFrom(follower, ""))
    assert run.window(follower, everything) == [1, 5]


def test_a_fork_of_an_abandoned_generation_has_the_games_of_its_branch(run):
    everything = (0, 0, 100)
    run.generations(3).queue.done(ops.RollBack(A, 1))
    run.generations(1).queue.done(ops.Fork(B, A, 3))
    run.queue.done(ops.Fork("nim_2p:c", A, 4))
    run.play("c")
    run.train("c")
    run.queue.done(ops.RollBack("nim_2p:c", 4))
    assert run.window(B, everything) == [1, 2, 3, 4, 5, 6]
    assert run.window("nim_2p:c", everything) == [1, 2, 3, 4, 7, 8, 9]


def test_a_fork_has_no_games_of_a_branch_that_its_generation_had_left(run):
    run.generations(3).queue.done(ops.RollBack(A, 1))
    run.generations(1).queue.done(ops.RollBack(A, 3))
    run.queue.done(ops.Fork(B, A, 4))
    assert run.window(B, (0, 0, 100)) == [1, 2, 3, 4, 7, 8]


def test_a_rollback_excludes_no_games_that_another_training_has_played(run):
    run.generations(1).queue.done(ops.SetGamesFrom(B, A))
    run.train("b")
    run.train("b")
    run.generations(2)  # The second generation of a plays the files 5 and 6.
    assert run.queue.done(ops.RollBack(B, 1))["excluded"] == []
    run.queue.done(ops.RollBack(B, 2))
    run.queue.done(ops.SetGamesFrom(B, ""))
    run.play("b")
    run.queue.done(ops.RollBack(B, 1))
    assert run.window(B) == [5, 6]


def test_a_fork_whose_games_are_no_longer_listed_keeps_their_totals(run):
    run.generations(1).queue.done(ops.ImportGames(NIM, "a", bytes(32), items=((0, 2, 10, ((sha(2, 0), 9),) * 3),) * 4))
    own = run.tables.datasets[A]
    last = run.tables.game_pages[A, own.end_page - 1]
    run.queue.done(ops.SealGames(A, own.born, 0, last.number, bytes(32), 0, 0, b""))
    run.queue.done(ops.Fork(B, A, 1))
    assert run.window(B) == []
    run.queue.done(ops.SetGamesFrom("nim_2p:c", B))
    run.queue.done(ops.SetGamesFrom("nim_2p:c", ""))
    run.play("b")
    assert (run.window(B), run.tables.datasets[B].totals[2], run.tables.datasets["nim_2p:c"].totals[2]) == ([3], 30, 20)


def test_a_fork_copies_a_bounded_number_of_pages(run, monkeypatch):
    monkeypatch.setattr(branch, "WINDOW_FILES_MAX", 3)
    run.generations(8).queue.done(ops.Fork(B, A, 8))
    assert run.tables.datasets[B].totals == run.tables.datasets[A].totals
    assert 3 <= len(run.window(B, (0, 0, 100))) < 8


def test_a_fork_is_refused_without_a_state_or_over_a_lineage(run):
    run.generations(12)
    gone = next(number for number in range(5, 12) if number not in generations.kept(run.tables, A))
    assert run.queue.do(ops.Fork(B, A, gone)).detail == Naming(f"generation {gone}", "nearest")
    assert code(run.queue.do(ops.Fork(B, A, 13))) == "not_found"
    assert run.queue.do(ops.Fork(A, A, 12)).detail == Naming("model rollback")
    assert run.queue.do(ops.Fork("hex8_2p:b", A, 12)).detail == Naming("another game")
    run.play("c")
    assert run.queue.do(ops.Fork("nim_2p:c", A, 12)).detail == Naming("already has games")
    run.queue.done(ops.Fork(B, A, 12))
    assert run.queue.do(ops.Fork(B, A, 11)).detail == Naming(B, "already has models")
    run.start("b")
    assert code(run.queue.do(ops.Fork(B, A, 12))) == "conflict"


def test_a_trainer_on_other_games_plays_none_and_holds_nothing_back(run):
    run.start("a", lead_games=8)
    run.queue.done(ops.SetGamesFrom(B, A))
    run.start("b", lead_games=4)
    for _ in range(4):
        item = run.claim("selfplay")
        assert item["game_dataset"]["dataset"] == A
        run.play(item=item)
    assert run.claim("selfplay") is None
    trainings = {one["game_dataset"]["dataset"]: one for one in (run.claim("training"), run.claim("training"))}
    assert trainings[A]["game_dataset"]["window"] == trainings[B]["game_dataset"]["window"]
    run.trained(trainings[B])
    assert run.tables.datasets[B].state and not run.tables.datasets[A].state
    assert run.claim("selfplay")["game_dataset"]["dataset"] == A


async def test_a_slow_trainer_keeps_its_window_and_has_no_problems():
    run = Run(training_window=1)
    run.generations(1).queue.done(ops.SetGamesFrom(B, A))
    run.start("b", window_games=8)
    for _ in range(5):
        for _ in range(12):
            run.play()
        run.finish(run.claim("training"), {"model": None})
    run.queue.do(ops.Tick(), run.tables.limits.retention_ms + 1)
    files = {int(file[2:], 16) for file in await referenced(run.tables) if file.startswith("01")}
    assert set(range(59, 63)) <= files and 58 not in files
    assert list(of_training(run.tables)) == []
    assert run.queue.do(ops.DeleteDataset(A)).detail == Naming(B)


def test_games_come_only_from_a_training_that_plays_and_go_only_to_one_without_any(run):
    run.generations(1).play("c")
    run.queue.done(ops.SetGamesFrom(B, A))
    refusals = {
        ("nim_2p:d", B): "plays no games", (A, A): "cannot take", ("nim_2p:c", A): "other games",
        (B, "nim_2p:c"): "other games", ("nim_2p:d", "nim_2p:e"): "has no games", ("hex8_2p:d", A): "cannot take",
    }  # fmt: skip
    for (key, source), why in refusals.items():
        assert why in run.queue.do(ops.SetGamesFrom(key, source)).detail
    run.start("b")
    assert run.queue.do(ops.SetGamesFrom(B, "", "loop-other")).detail == Naming("loop-b")


def test_after_a_takeover_the_loop_plays_on_top_of_the_games_so_far(run):
    run.generations(2).queue.done(ops.Fork(B, A, 1, games_from=A))
    run.start("b")
    training = run.claim("training")
    run.queue.done(ops.SetGamesFrom(B, "", "loop-b"))
    assert training["game_dataset"]["window"]["born"] == run.tables.datasets[B].born
    run.play()
    item = run.claim("selfplay")
    assert (item["game_dataset"]["dataset"], item["config"]["model"]) == (B, sha(ord("a"), 1).hex())
    run.play(item=item)
    assert (run.window(A), run.window(B), run.tables.datasets[B].totals[2]) == ([4, 5], [4, 6], 50)


@pytest.mark.parametrize("seed", range(by_tier(3, long=100)))
def test_a_replica_that_is_often_restored_agrees_on_branches(run, seed):
    rng, queue = random.Random(seed), run.queue
    twin = StateMachine.restore(queue.machine.snapshot(), strict=True)
    unseen = {"MODEL_FORKED", "GAMES_FROM_CHANGED", "GAME_RESTORED", "RUN_DELETED"}
    for step in range(1, 1001):
        outcome = queue.do(history_command(rng, run.tables), rng.choice([0, 100]))
        assert twin.apply(queue.index, queue.entries[-1]).outcomes == (outcome,)
        if step % 20 == 0:
            twin = StateMachine.restore(twin.snapshot(), strict=True)
            assert twin.digest() == queue.machine.digest()
            unseen -= {name for name, _ in queue.events}
            if step >= 200 and not unseen:
                break
    assert not unseen
