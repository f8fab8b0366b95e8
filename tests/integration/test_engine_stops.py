"""Matches that fit beside an engine of continuous self-play run there, on a real worker."""

import json

import pytest

from tests.integration.test_continuous import go  # noqa: F401
from tests.waiting import eventually

pytestmark = pytest.mark.timeout(600)


def test_matches_take_turns_on_the_rest_of_a_card_and_the_engine_plays_on(go):  # noqa: F811
    go.add_engine(requirements={"gpu": {"count": 0.75}})
    card = {"gpus": [{"name": "card", "vram_gb": 24}]}
    go.player("w1", f"worker.capabilities={json.dumps(card)}", types=("selfplay", "evaluation"), slots=4)
    go.player("w2", types=("training",))
    sizes = ("num_games=10", "gate=true", "judge_games=12", "games_per_item=2")
    go.loop("go", "endless=true", *sizes, 'stage_requirements={"match": {"gpu": {"count": 0.25}}}')
    eventually(lambda: len(go.events("model")) >= 2 or go.events("end"))

    assert len(go.events("start")) == 1 and not go.events("end")
    assert len(go.items("COMPLETED", "evaluation")) >= 7
