"""A warm match gets items of at most three sizes, and an item may be as large as a GPU's batch."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ringraft.training.planners.match_sizes import MatchSizes
from tests.api.training import test_full_items
from tests.api.training.test_full_items import both_kinds
from tests.api.training.test_rollback import TOY
from tests.breadth import sampled
from tests.wording import Naming

run = test_full_items.run
BATCH, GENERATIONS = 16_384, 9
LARGE = {"num_games": BATCH, "games_per_item": BATCH}
SETTINGS = [
    LARGE | {"judge_games": 400},
    {},
    LARGE,
    LARGE | {"gate": False},
    {"num_games": 1024, "games_per_item": 128, "judge_games": 50},
]
COLD, WARM = '{command: [match, "{candidate}", "{opponent}"]}', "{command: [match], warm: true}"


async def match_sizes(run, name, match, settings):
    await run.add(match=match)
    seen = len(run.seen)
    loop = await run.post("/loop/start", **TOY, name=name, **settings)
    for _ in range(GENERATIONS):
        if training := await run.until(lambda item: item["work_type"] == "training"):
            await run.finish(training)
    await run.until(lambda item: item["work_type"] == "training")
    await run.api.post("/loop/cancel", {"id": loop["id"]})
    return [item["config"]["num_games"] for item in run.seen[seen:] if item["work_type"] == "evaluation"]


@both_kinds
@pytest.mark.parametrize("settings", sampled(SETTINGS, usual=SETTINGS[:2]))
async def test_a_warm_match_has_three_sizes_and_no_more_games_than_a_cold_one(run, kind, settings):
    cold = await match_sizes(run, "cold", COLD, kind | settings)
    warm = await match_sizes(run, "warm", WARM, kind | settings)
    assert len(set(warm)) <= 3
    assert 0.9 * sum(cold) <= sum(warm) <= sum(cold)


@both_kinds
async def test_an_item_may_have_the_games_of_a_large_batch(run, kind):
    await run.add(selfplay=f"{{command: [play], parallel_games: {BATCH}}}")
    await run.post("/loop/start", **TOY, **kind, num_games=BATCH)
    await run.until_after(2, "training")
    assert set(run.sizes("play")) == {BATCH}


async def test_a_built_in_game_keeps_its_smaller_items(run):
    status, refusal, _ = await run.api.post("/loop/start", {"board_type": "hex5", **LARGE})
    assert (status, refusal["detail"]) == (422, Naming("games_per_item", str(BATCH), "5000"))


@given(
    seats=st.integers(2, 4),
    rotations=st.tuples(*[st.integers(1, 1000)] * 3),
    generation_size=st.integers(2, 100_000),
    is_batched=st.booleans(),
    units=st.integers(1, 50),
    wanted=st.integers(1, 1000),
)
def test_items_add_up_to_their_match_in_whole_rotations(seats, rotations, generation_size, is_batched, units, wanted):
    gate_games, final_games, item_games = (seats * count for count in rotations)
    sizes = MatchSizes.of(gate_games, final_games, generation_size, item_games, seats, is_batched=is_batched)
    for games in (gate_games, final_games, units * sizes.unit):
        items = sizes.items(games, wanted)
        assert sum(items) == games and max(items) <= item_games and not any(size % seats for size in items)
        if games <= item_games or games % sizes.unit == 0:
            assert set(items) <= set(sizes)
