"""Whatever users do and whatever fails, a run advances or says why not. ``search`` plays further seeds."""

import pytest

from ringraft.api.training import deletion
from ringraft.api.training.loops import BODY
from ringraft.games import manifest
from tests.api.training.stateful import choices
from tests.api.training.stateful.machine import Runs, draw_stories, healthy_story
from tests.api.training.stateful.world import play


@pytest.mark.long
@pytest.mark.parametrize("seed", range(20))
def test_runs_advance_on_usable_games_and_stop_no_other(seed):
    draw_stories(Runs, seed)


@pytest.mark.long
@pytest.mark.parametrize(
    ("traits", "loop"),
    [
        ({"parallel_games": 256}, {"endless": True}),
        ({"parallel_games": 256, "round_seats": 4, "deals": 50}, {"generations": 8}),
        ({"parallel_games": 256, "prefers_continuous": True}, {"endless": True, "num_games": 2560}),
    ],
    ids=["256 games at once", "50 deals", "continuous"],
)
async def test_a_healthy_loop_of_real_size_gains_within_its_share_and_raises_no_problem(traits, loop):
    await play(healthy_story(traits, loop))


async def test_all_seeds_takes_the_seeds_and_not_the_run_of_their_name():
    settings = {"endless": True, "num_games": 4, "judge_games": 4}
    start = {"name": "a", "variant": 0, "settings": settings}
    seeds = {"name": "a", "settings": settings, "verb": "pause"}
    await play([("add_game", {"traits": {}}, 0), ("start", start, 1), ("start_seeds", seeds, 1)])


async def test_a_loop_that_has_spent_its_budget_is_not_advised_to_resume():
    start = {"name": "", "variant": 0, "settings": {"endless": True, "num_games": 4, "judge_games": 4, "budget": 0.1}}
    resume = {"run": 0, "verb": "resume", "selector": "--all-runs"}
    await play([("add_game", {"traits": {}}, 0), ("start", start, 3), ("control_several", resume, 0)])


async def test_a_deletion_on_a_machine_that_is_too_busy_to_count_in_time_is_repeated(monkeypatch):
    monkeypatch.setattr(deletion, "WAIT_S", 0.001)
    start = {"name": "", "variant": 0, "settings": {"endless": True, "num_games": 4, "judge_games": 4}}
    delete = {"run": 0, "stops_it": True, "starts_anew": False, "settings": {}}
    await play([("add_game", {"traits": {}}, 0), ("start", start, 3), ("delete_run", delete, 0)])


@pytest.mark.parametrize("starts_anew", [False, True])
@pytest.mark.parametrize("way_back", ["recover", "fork", "start_again"])
async def test_old_settings_bring_no_deleted_run_back(way_back, starts_anew):
    settings = {"endless": True, "num_games": 4, "judge_games": 4, "rating_share": 0}
    story = [
        ("add_game", {"traits": {"has_league": True}}, 0),
        ("start", {"name": "a", "variant": 0, "settings": settings}, 0),
        ("start", {"name": "b", "variant": 0, "settings": settings}, 0),
        ("follow_in_league", {"loop": 0, "run": 1}, 8),
        ("follow_in_league", {"loop": 0, "run": None}, 0),
        ("delete_run", {"run": 1, "stops_it": True, "starts_anew": starts_anew, "settings": settings}, 0),
    ]
    if way_back == "start_again":
        story.insert(3, ("set_games_from", {"loop": 0, "run": 1}, 0))
        story.insert(-1, ("control", {"loop": 0, "verb": "cancel"}, 0))
    index, kept = int(starts_anew), {"settings": {}, "keeps_settings": True}
    arguments = {
        "recover": {"loop": index, "generation": 0},
        "fork": {"run": index, "generation": 0, "variant": None, **kept},
        "start_again": {"run": index, **kept},
    }
    log = []
    await play([*story, (way_back, arguments[way_back], 0)], log)
    assert not [line for line in log if line.startswith("refused")]


def listed_in(reasons):
    return {name for names in reasons.values() for name in names}


def test_each_setting_of_a_loop_is_drawn_or_irrelevant():
    drawn = {*choices.SIZES, *choices.CHANGEABLE, *choices.AT_START, *choices.CHOSEN_BY_ACTIONS}
    assert drawn ^ listed_in(choices.IRRELEVANT_SETTINGS) == BODY.fields.keys()


def test_each_field_of_game_yaml_is_drawn_or_irrelevant():
    fields = choices.FULLEST_GAME.fields()
    drawn = set(fields).union(*(fields.get(stage, ()) for stage in manifest.PLACEHOLDERS))
    declared = set(manifest.GAME.fields).union(manifest.STAGE_FIELDS, *manifest.OWN_FIELDS.values())
    assert drawn ^ listed_in(choices.IRRELEVANT_GAME_FIELDS) == declared
