"""A plan's settings and its progress are stored in one config, so each name must belong to one of them."""

import pytest

from ringraft.games.loop_settings import SETTINGS
from ringraft.training.plan_item import CLUSTER_FIELD
from ringraft.training.planners import cmaes, gauntlet, loop_progress, spsa, tournament
from ringraft.training.planners.game import GAME_KEYS

OF_EVERY_PLAN = {*GAME_KEYS, "trainer_plays", "planner", CLUSTER_FIELD}
PLANNERS = pytest.mark.parametrize("planner", [cmaes, gauntlet, spsa, tournament])


def test_no_setting_of_a_loop_has_the_name_of_a_part_of_its_progress():
    assert {*SETTINGS, *OF_EVERY_PLAN} & {*loop_progress.Progress.__struct_encode_fields__} == set()


@PLANNERS
def test_no_setting_of_another_plan_has_the_name_of_a_part_of_its_progress(planner):
    assert {*planner.Settings.__struct_encode_fields__, *OF_EVERY_PLAN} & {
        *planner.Progress.__struct_encode_fields__
    } == set()


@PLANNERS
def test_every_field_of_a_request_reaches_the_settings_or_the_game(planner):
    assert planner.BODY.fields.keys() - {*planner.Settings.__struct_encode_fields__, *GAME_KEYS, "simulations"} == set()


def test_a_loops_progress_is_read_and_stored_under_its_released_keys():
    released = """loop step plan resumed generation first_generation history best promoted first earlier choices repeats
        past retrained played ahead is_short window_files files files_left_out tries waited candidate positions losses
        judged by_worker checked first_error warning"""
    config = {key: f"the {key}" for key in released.split()}
    assert list(loop_progress.Progress.of(config).stored_in({}).items()) == list(config.items())
