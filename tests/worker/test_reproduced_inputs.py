"""Without a log that names an attempt's inputs, ``work reproduce`` uses only those that are certain."""

import pytest

from ringraft.training.stages.executors import built_in_executors
from ringraft.worker.files.window import Windows
from ringraft.worker.reproduce.inputs import InputsGone, Original, find_config, find_state, find_window

BEST, OLDER = "ab" * 32, "cd" * 32
ATTEMPT = {"attempt": 1, "token": 50}


class Answers:
    def __init__(self, answer):
        self._answer = answer

    async def get(self, path, **options):
        return self._answer


def item(work_type, config=None, window=None):
    return {
        "work_type": work_type,
        "state": "FAILED",
        "config": {"board_type": "toy", **(config or {})},
        "game": {"name": "toy", "version": 1},
        "game_dataset": {"dataset": "toy_2p", "window": window},
    }


async def test_todays_best_model_is_only_for_an_item_that_has_not_run():
    client, executor = Answers({"model": BEST}), built_in_executors().bundled["selfplay"]
    assert (await find_config(client, Original(item("selfplay"), None, None), executor))["model"] == BEST
    named = Original(item("selfplay", {"model": OLDER}), ATTEMPT, None)
    assert (await find_config(client, named, executor))["model"] == OLDER
    with pytest.raises(InputsGone, match="chose for model"):
        await find_config(client, Original(item("selfplay"), ATTEMPT, None), executor)


async def test_the_present_state_serves_only_if_it_is_older_than_the_attempt():
    original = Original(item("training"), ATTEMPT, None)
    assert await find_state(Answers({"state": {"token": 50, "files": [BEST]}}), original) == [BEST]
    with pytest.raises(InputsGone, match="which trainer's state"):
        await find_state(Answers({"state": {"token": 51, "files": [BEST]}}), original)


@pytest.mark.parametrize(
    ("items", "inputs", "fault"),
    [(3, None, "no longer lists 2 of"), (2, None, "which games"), (2, {"positions": [[0, 2]]}, "no longer lists 1 of")],
)
async def test_a_window_with_fewer_games_is_not_used(items, inputs, fault):
    page = {"items": [{"position": 1, "time_ms": 1, "files": [{"sha256": BEST}]}], "next": None}
    training = item("training", window={"first": 0, "end": 3, "born": 1, "items": items, "files": items})
    with pytest.raises(InputsGone, match=fault):
        await find_window(Windows(None, Answers(page), ""), Original(training, ATTEMPT, inputs))
