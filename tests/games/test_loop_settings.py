"""The declaration of a loop's settings, and what the state machine keeps frozen of it."""

from dataclasses import asdict, dataclass, replace
from typing import Literal, get_args, get_origin, get_type_hints

import pytest

from ringraft import bounds
from ringraft.base.schema import Boolean, Checker, Field
from ringraft.games import loop_settings
from ringraft.games.description import OPTIONS
from ringraft.games.loop_settings import LEARNING, SETTINGS, LoopSettings, fields_where
from ringraft.games.loop_traits import GameDefault, Traits, declared_in, setting
from ringraft.state.model import COMMAND_VERSION
from ringraft.state.training import changes

FACTS = {"planner", "source", "baselines", "first_generation", "promoted"}
"""The fields that ringraft adds to a loop's config."""
DECLARATION = {"default": False, "traits": LEARNING, "unused_in": (), "affects": (), "since": 0}


def test_the_state_machine_records_the_changes_of_every_setting_that_can_change():
    fixed = fields_where(lambda one: not one.traits.can_change and one.since <= changes.CHANGES_SINCE)
    assert changes.UNRECORDED == {*fixed, "params", *FACTS}


def test_the_bounds_are_those_of_the_state_machine():
    assert loop_settings.COUNT_MAX == bounds.COUNT_MAX
    assert loop_settings.WINDOW_FILES_MAX == bounds.WINDOW_FILES_MAX


def test_a_game_s_options_have_their_defaults_under_params():
    assert set(fields_where(lambda one: one.traits.game_default is GameDefault.UNDER_PARAMS)) == {*OPTIONS, "params"}


def test_each_declaration_agrees_with_its_schema():
    hints = get_type_hints(LoopSettings)
    for declared in SETTINGS.values():
        schema, hint = declared.field.type, hints[declared.attribute]
        assert declared.default is None or Checker(schema).accepts(declared.default), declared.name
        assert get_origin(hint) is not Literal or get_args(hint) == schema.words, declared.name
        assert declared.field.doc and declared.since <= COMMAND_VERSION, declared.name


@pytest.mark.parametrize("missing", DECLARATION)
def test_a_declaration_that_lacks_a_part_fails(missing):
    with pytest.raises(TypeError, match=missing):
        setting(Field(Boolean()), **{name: value for name, value in DECLARATION.items() if name != missing})


@pytest.mark.parametrize("missing", asdict(LEARNING))
def test_no_trait_has_a_default(missing):
    with pytest.raises(TypeError, match=missing):
        Traits(**{name: value for name, value in asdict(LEARNING).items() if name != missing})


def test_an_attribute_without_traits_fails():
    @dataclass
    class Settings:
        declared: bool = setting(Field(Boolean()), **DECLARATION)
        plain: int = 0

    with pytest.raises(TypeError, match="plain has no traits"):
        declared_in(Settings)


def test_a_fixed_setting_cannot_be_restored():
    with pytest.raises(ValueError, match="cannot change"):
        replace(LEARNING, can_change=False)


def test_settings_are_read_apart_from_progress_and_facts():
    config = {"from": "nim@3", "model": None, "num_games": 7, "step": "judge", "cluster": {"gate": False}}
    settings = LoopSettings.of(config)
    assert (settings.forked_from, settings.num_games, settings.generations, settings.gate) == ("nim@3", 7, 3, None)
    assert settings.given == {"from": "nim@3", "model": None, "num_games": 7}


def test_an_invalid_value_in_a_step_that_was_added_by_hand_counts_as_omitted():
    settings = LoopSettings.of_unchecked({"budget": "much", "on_collapse": ["pause"], "params": 3, "threshold": 0.6})
    assert settings == LoopSettings.of({"threshold": 0.6})
