"""What differs between built-in, registered and declared games is the same as in the plans of release 0.2.0."""

from __future__ import annotations

import pytest

from ringraft.training import catalog
from ringraft.training.planners.game import Game


@pytest.mark.parametrize(
    ("name", "source", "variant", "baselines", "simulations", "takes_best"),
    [
        ("go", None, "go.board_size-9_2p", ("random", "mcts-16", "mcts-64"), (32, 7), (False, False)),
        ("go", "executor", "go.board_size-9_2p", ("random",), (None, 7), (False, True)),
        ("go", "bundle", "go_2p", ("random",), (None, None), (True, True)),
        ("mine", None, "mine_2p", ("random",), (None, 7), (False, True)),
    ],
)
def test_a_stored_plan_resolves_to_its_game(name, source, variant, baselines, simulations, takes_best):
    config = {"board_type": name, "params": {"board_size": 9}, **({"source": source} if source else {})}
    game = Game.of(config)
    found = game.description
    assert (found.variant(config), game.baselines) == (variant, baselines)
    assert tuple(found.option(each, "simulations", stage="match") for each in ({}, {"simulations": 7})) == simulations
    assert (found.items_take_best, found.loops_take_best) == takes_best


@pytest.mark.parametrize("source", [None, "bundle", "executor", ["bundle"]])
@pytest.mark.parametrize(
    "config",
    [{}, {"board_type": ["hex5"]}, {"board_type": "a b"}, {"board_type": "hex5", "num_players": "2"}],
)
def test_an_invalid_config_names_no_variant(config, source):
    assert catalog.of_plan({**config, "source": source}).variant(config) == ""
