"""Generations in the state machine: their numbers and origins, the kept states, and rollbacks."""

import random
from dataclasses import replace
from itertools import pairwise

import msgpack
import pytest

from chaos.sim import training_run
from ringraft.duties.file_references import references
from ringraft.state import commands as ops
from ringraft.state.model import Command, Done, Entry, Limits, NewItem
from ringraft.state.records import CampaignOrder, GenerationRecord, Selection, Strength
from ringraft.state.training import datasets, generations
from ringraft.state.training.decide import generation as rules
from ringraft.training.controller.run import decide
from tests.breadth import by_tier
from tests.state.newest import newest
from tests.state.support import Queue, code, restored

pack = msgpack.packb
KEY = "nim_2p"
NIM = ops.AddGame("nim", bytes(32), ("random",), (), b"\x80", has_state=True)


def model(number):
    return number.to_bytes(32, "big")


def state(number):
    return (b"s" + model(number)[1:],)


def with_game(game=NIM):
    queue = Queue(Limits())
    queue.done(game)
    return queue


def finish(queue, item, result, files=None):
    own = None if files is None else (files, 1)
    return queue.done(ops.Complete(item["work_id"], item["lease"]["token"], pack(result), trainer_state=own), 20)


def train(queue, *numbers, promote=True, **config):
    for number in numbers:
        queue.done(ops.Add(NewItem("training", pack(config), class_key=KEY, priority=99)))
        [item] = queue.claim("gpu1")
        has_state = queue.machine.tables.games["nim"].has_state
        finish(queue, item, {"model": model(number).hex()}, state(number) if has_state else None)
        if promote:
            queue.done(ops.PromoteModel(KEY, model(number)))
        queue.control(KEY)


def kept_after_each_training(limits):
    machine = newest()
    tables = machine.tables
    tables.limits = limits
    for number in range(1, 1001):
        ledger = rules.Ledger(tables, KEY)
        ledger.add(GenerationRecord(KEY, number, model(number), 0, has_state=True, state=state(number)))
        machine._put_records(ledger.records())
        machine.apply(number, Entry(0, 0, tables.epoch, tuple(map(Command, decide(tables, KEY, 0)))))
        yield number, generations.kept(tables, KEY)


def parents(queue):
    return {number: one.parent for (_, number), one in queue.machine.tables.generations.items()}


@pytest.mark.parametrize(("has_state", "expected"), [(True, [0, 1, 2]), (False, [0, 1, 1])])
def test_a_generation_descends_from_the_state_that_it_resumed_or_else_from_its_model(has_state, expected):
    queue = with_game(replace(NIM, has_state=has_state))
    train(queue, 1)
    train(queue, 2, 3, promote=False, model=model(1).hex())
    third = queue.machine.tables.generations[KEY, 3]
    assert list(parents(queue).values()) == expected
    assert (third.node_id, third.game_version, third.is_from_state) == ("gpu1", 1, has_state)


def test_imported_models_keep_their_numbers_unless_the_run_has_passed_them():
    queue = with_game()
    train(queue, 1, 2)
    models, numbers = tuple(map(model, (10, 12, 13, 11))), ((model(10), 2), (model(11), 40), (model(12), 43))
    queue.done(ops.ImportGames(KEY, "", bytes(32), models=models, best=model(12), state=state(11), numbers=numbers))
    train(queue, 14)
    tables = queue.machine.tables
    assert [generations.number_of(tables, KEY, model(number)) for number in range(10, 15)] == [3, 40, 43, 44, 45]
    assert (tables.generations[KEY, 40].state, tables.generations[KEY, 45].parent) == (state(11), 40)


def test_a_model_from_elsewhere_takes_the_next_number_also_in_a_running_loop():
    queue = Queue(Limits())
    queue.done(training_run.GAME)
    queue.done(ops.StartLoop(training_run.LOOP, b"\x80", training_run.ORDER))
    queue.done(ops.ImportGames("toy_2p", "", bytes(32), models=(model(1), model(2)), best=model(1), state=state(2)))
    queue.done(ops.PromoteModel("toy_2p", model(3)))
    for number, item in enumerate(queue.claim("w", 2)):
        finish(queue, item, {"games": 1, "sha256": model(90 + number).hex()})
    [training] = queue.claim()
    assert ".g4.train" in training["work_id"]
    assert finish(queue, training, {"model": model(4).hex()}, state(4))["then"] == "loop-toy.g4.gate"
    assert parents(queue) == {1: 0, 2: 0, 3: 0, 4: 2} and queue.machine.tables.loops["loop-toy"].trained == 4
    assert generations.kept(queue.machine.tables, "toy_2p") == [2, 4]


@pytest.mark.parametrize(("density", "most", "count"), [(1, 16, 13), (4, 64, 36), (1, 5, 5)])
def test_states_are_kept_for_the_newest_trainings_and_at_doubling_distances(density, most, count):
    for number, kept in kept_after_each_training(Limits(kept_states_max=most, kept_states_per_doubling=density)):
        assert kept[-3:] == list(range(max(1, number - 2), number + 1)) and len(kept) <= most
        for older, newer in pairwise(kept):
            assert newer - 1 - older < max(1, 2 * (number - newer + 1) / density), "a wanted generation is far from one"
    assert len(kept) == count


def test_a_run_that_was_bad_for_seven_times_as_long_as_it_was_good_has_a_state_from_its_good_part():
    for number, kept in kept_after_each_training(Limits()):
        for good in range(-(-number // 8), number + 1, 7):
            assert any(good / 2 < one <= good for one in kept), (number, good)


def test_the_state_from_before_each_of_the_newest_changes_of_version_is_kept():
    queue = with_game()
    for version, numbers in enumerate((range(1, 8), range(8, 10), range(10, 12), range(12, 14)), 2):
        train(queue, *numbers)
        queue.done(replace(NIM, bundle=model(version)))
    train(queue, *range(14, 41))
    assert [one for one in generations.kept(queue.machine.tables, KEY) if one % 2 and one < 30] == [9, 11, 13]
    queue.done(ops.RollBack(KEY, 13))
    assert queue.machine.tables.datasets[KEY].state == state(13)


async def test_kept_states_are_referenced_and_include_that_of_a_best_model_that_stays_for_long():
    queue = with_game()
    train(queue, 1, 2, 3)
    train(queue, *range(4, 11), promote=False)
    restored(queue)
    kept = generations.kept(queue.machine.tables, KEY)
    states = {file async for one in references(queue.machine.tables) if one.kind == "state" for file in one.files}
    assert kept == [1, 2, 3, 4, 8, 9, 10] and states == {state(number)[0].hex() for number in kept}
    queue.done(ops.UnpinFile(state(4)[0]))
    assert generations.kept(queue.machine.tables, KEY) == [1, 2, 3, 8, 9, 10]
    queue.done(ops.DeleteDataset(KEY))
    assert [one async for one in references(queue.machine.tables) if one.kind == "state"] == []


@pytest.mark.parametrize("rollbacks", [(6,), (8, 6)])
def test_a_rollback_keeps_the_state_of_the_strongest_generation_that_it_abandons(rollbacks):
    def note_strongest(*strongest):
        tables = queue.machine.tables
        strength = Strength(generations.newest(tables, KEY), strongest, False, False, (), 0)
        queue.done(ops.NoteStrength(KEY, generations.ancestry_of(tables, KEY).choices, strength))

    queue = with_game()
    train(queue, *range(1, 8))
    note_strongest(7, 6)
    train(queue, *range(8, 12))
    before = generations.kept(queue.machine.tables, KEY)
    for to in rollbacks:
        queue.done(ops.RollBack(KEY, to))
    note_strongest(6, 4)
    queue.control(KEY)
    assert generations.kept(queue.machine.tables, KEY) == before
    train(queue, *range(12, 40))
    restored(queue)
    assert {7, 9, 10} & set(generations.kept(queue.machine.tables, KEY)) == {7}
    queue.done(ops.RollBack(KEY, 7))
    assert queue.machine.tables.datasets[KEY].state == state(7)


def test_a_rollback_to_a_state_that_is_gone_names_the_nearest_ones():
    queue = with_game()
    train(queue, *range(1, 11))
    refusal = queue.do(ops.RollBack(KEY, 6))
    assert (refusal.code, refusal.members) == ("conflict", {"nearest": [4, 8]}) and "4 and 8" in refusal.detail
    assert "1 to 10" in queue.do(ops.RollBack(KEY, 11)).detail
    queue.assert_last_entry_changed_nothing()


def test_a_rollback_without_the_name_of_the_experiment_names_those_with_models():
    queue = with_game()
    queue.done(ops.PromoteModel(f"{KEY}:main", model(1)))
    assert f"that has some: {KEY}:main" in generations.to_go_on_from(queue.machine.tables, KEY, 1).detail


def test_a_rollback_is_repeated_without_effect():
    queue = with_game()
    train(queue, *range(1, 8))
    tables = queue.machine.tables
    first = queue.done(ops.RollBack(KEY, 4), key="k")
    assert (first["abandoned"], first["previous_generation"]) == ([{"first": 5, "last": 7}], 7)
    assert (tables.configs[KEY].model, tables.datasets[KEY].state) == (model(4), state(4))
    assert {one for _, one in tables.configs[KEY].earlier} <= set(map(model, (1, 2, 3)))
    assert queue.done(ops.RollBack(KEY, 4))["status"] == "unchanged"
    queue.assert_last_entry_changed_nothing()
    train(queue, 8)
    assert queue.done(ops.RollBack(KEY, 4), key="k") == first
    assert (parents(queue)[8], tables.configs[KEY].model) == (4, model(8))


def test_undoing_a_rollback_brings_back_only_the_games_that_it_excluded():
    queue = with_game()
    train(queue, *range(1, 8))
    own = ops.ExcludeGames(KEY, Selection(generations=(6, 6)))
    queue.done(own)
    queue.done(ops.RollBack(KEY, 4))
    train(queue, *range(8, 14))
    undone = queue.done(ops.RollBack(KEY, 7))
    assert undone["abandoned"] == undone["excluded"] == [{"first": 8, "last": 13}]
    assert queue.machine.tables.datasets[KEY].state == state(7)
    assert [one.selection.generations for one in queue.machine.tables.exclusions[KEY].rules] == [(6, 6), (8, 13)]


def test_keep_games_excludes_nothing_and_a_second_rollback_can_still_do_so():
    queue = with_game()
    train(queue, 1, 2, 3)
    assert queue.done(ops.RollBack(KEY, 2, keeps_games=True))["excluded"] == []
    again = queue.done(ops.RollBack(KEY, 2))
    assert (again["status"], again["excluded"]) == ("rolled_back", [{"first": 3, "last": 3}])


def test_an_expired_training_cannot_complete_after_a_rollback():
    queue = with_game()
    train(queue, 1, 2)
    queue.done(ops.Add(NewItem("training", b"\x80", "late", class_key=KEY)))
    [late] = queue.claim()
    queue.done(ops.Tick(), 60_000)
    assert queue.done(ops.RollBack(KEY, 1))["cancelled"] == {"training": 1}
    queue.done(ops.Retry("late"))
    assert code(queue.do(ops.Complete("late", late["lease"]["token"], trainer_state=(state(9), 1)))) == "wrong_state"


def test_a_campaign_without_a_judge_goes_on_from_the_rollback_and_then_from_its_own_models():
    queue = with_game(replace(NIM, has_state=False))
    train(queue, 1, 2, 3, promote=False)
    order = CampaignOrder("training", pack({"judge": None}), KEY, games=1, window=1, takes_best=True)
    queue.done(ops.CreateCampaign(order, "k"))
    queue.done(ops.RollBack(KEY, 1))
    for number, parent in ((4, 1), (5, 4)):
        queue.done(ops.ImportGames(KEY, "", model(number), 0, ((0, 1, 0, ((model(90 + number), 1),)),)))
        [item] = queue.claim()
        assert item["config"]["model"] == model(parent).hex()
        finish(queue, item, {"model": model(number).hex()})


def test_the_oldest_generations_without_a_state_make_room(monkeypatch):
    monkeypatch.setattr(rules, "GENERATIONS_MAX", 9)
    queue = with_game()
    train(queue, *range(1, 13))
    tables = queue.machine.tables
    assert len(tables.generations) == 9 and set(generations.kept(tables, KEY)) <= set(generations.numbers(tables, KEY))


@pytest.mark.parametrize("later", [(), (2,), (2, 3, 4)])
def test_games_count_for_the_model_that_was_best_when_their_item_started(later):
    queue = with_game()
    train(queue, 1)
    queue.done(ops.Add(NewItem("selfplay", pack({}), class_key=KEY)))
    [item] = queue.claim("player")
    queue.done(ops.Start(item["work_id"], item["lease"]["token"]))
    train(queue, *later)
    finish(queue, item, {"games": 1, "sha256": "ab" * 32})
    tables = queue.machine.tables
    assert [one.origin.generation for _, one in datasets.listed(tables, tables.datasets[KEY], 0, 1)] == [1]


@pytest.mark.parametrize("seed", range(by_tier(3, long=60)))
def test_a_loop_keeps_to_one_line_whatever_happens_to_its_items_and_rollbacks(seed):
    rng, queue = random.Random(seed), Queue(Limits(retention_ms=1000))
    run, late, rollbacks = training_run.TrainingRun(rng), [], 0
    for turn in range(1200):
        sent, late = late, []
        for op in run.commands(queue.machine.tables):
            rng.choices([sent, late, []], [8, 2, 1])[0].append(op)
        outcomes = queue.apply(tuple(map(Command, sent)), rng.choice([10, 500, 500, 3000]))
        rollbacks += sum(isinstance(one, Done) and one.value.get("status") == "rolled_back" for one in outcomes)
        assert list(training_run.faults(queue.machine.tables)) == []
        if turn % 40 == 0:
            restored(queue)
        if turn >= 119 and rollbacks and generations.newest(queue.machine.tables, training_run.KEY) > 5:
            return
    pytest.fail("the loop has had no rollback, or too few generations")
