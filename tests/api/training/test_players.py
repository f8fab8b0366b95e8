"""Who plays each generation's new games, against a fleet that knows it."""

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
