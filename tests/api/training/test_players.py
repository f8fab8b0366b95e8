"""Who plays each generation's new games, against a fleet that knows it."""

import pytest

from ringraft.training.history import players
from tests.api.training import test_rollback
from tests.api.training.test_lag import SIZES, Fleet, both_kinds, both_trainers

run = test_rollback.run


class Witness(Fleet):
    def __init__(self, *arguments, **options):
        super().__init__(*arguments, **options)
        self.new_players = {}
        """By model: the players of the files that no earlier training had."""

    def train(self, item, model):
        self.new_players[model] = {self.players[file] for file in set(item["config"]["files"]) - self.trained_files}
        return super().train(item, model)

    async def played_by(self):
        return [entry.get("played_by") for entry in (await self.status())["history"]]


@both_kinds
@both_trainers
async def test_the_status_names_the_generations_that_played_the_new_games(run, kind):
    fleet = Witness(run)
    await fleet.start(kind)
    await fleet.until(8)
    numbers = {None: 0} | {run.model(number): number for number in range(1, 9)}
    history = (await fleet.status())["history"]
    assert len(history) >= 6
    for entry in history:
        assert entry["played_by"] == sorted(numbers[player] for player in fleet.new_players[entry["model"]])


async def test_a_loop_with_an_end_plays_a_generation_ahead_and_a_status_reads_only_so_many_items(run, monkeypatch):
    fleet = Witness(run, wins=1)
    await fleet.start("with an end")
    await fleet.until(5)
    assert await fleet.played_by() == [[0], [1], [1], [2]]
    monkeypatch.setattr(players, "ITEMS_READ_MAX", 2 * SIZES["num_games"] // SIZES["games_per_item"] + 1)
    assert await fleet.played_by() == [None, None, [1], [2]]


@both_kinds
@both_trainers
@pytest.mark.parametrize("wins", [1, 0.5])
async def test_without_playing_ahead_the_best_model_plays_each_round_and_the_window_keeps_older_games(run, kind, wins):
    fleet = Witness(run, wins=wins)
    await fleet.start(kind, play_ahead=False)
    await fleet.until(8)
    best, history = 0, (await fleet.status())["history"]
    for entry in history:
        assert (entry["played_by"], entry["games"]) == ([best], SIZES["num_games"])
        assert len(fleet.lags[entry["model"]]) == entry["number"] * SIZES["num_games"] // SIZES["games_per_item"]
        best = entry["number"] if entry["promoted"] else best
    assert len(history) == 7 and all(entry["promoted"] for entry in history) == (wins == 1)
    assert (await fleet.status())["is_held_back"]


@both_kinds
async def test_a_running_loop_can_stop_playing_ahead(run, kind):
    fleet = Witness(run, wins=1)
    await fleet.start(kind)
    await fleet.until(3)
    await run.post("/loop/set", id=fleet.loop, play_ahead=False)
    await fleet.until(9)
    assert (await fleet.played_by())[-2:] == [[6], [7]]
