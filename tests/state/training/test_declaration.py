"""The stored form of a registered game."""

import msgpack
import pytest

from ringraft.games import manifest
from ringraft.state.training.declaration import Declaration, decode, encode

PLAIN = "name: nim\nselfplay: {command: play, warm: true}"
FULL = """
name: discs
players: [3, 2]
params: {size: 7, visits: 50}
boards: {small: {size: 5}}
gate: false
loop: {num_games: 40}
selfplay: {command: "play {opponent} {params.size}"}
train: {command: "train {state} {model}"}
match: {command: "match {agents} {agents_simulations} {first_game}", simulations: visits}
tune: {command: tune, weights: [0.5]}
"""
STORED = {
    PLAIN: {"players": [2], "stages": ["selfplay"], "params": {}, "weights": None},
    FULL: {
        "players": [3, 2],
        "stages": ["selfplay", "train", "match", "tune"],
        "params": {"size": 7, "visits": 50},
        "match_params": ["visits"],
        "match_placeholders": ["agents", "first_game"],
        "state_with_model": True,
        "play_params": ["size"],
        "train_params": [],
        "takes_simulations": True,
        "opponent_types": ["selfplay"],
        "loop": {"num_games": 40},
        "boards": {"small": {"size": 5}},
        "gate": False,
        "weights": [0.5],
    },
}


@pytest.mark.parametrize("text", STORED, ids=["plain", "full"])
def test_a_game_is_stored_as_earlier_releases_read_it(text):
    declaration = manifest.declaration_of(manifest.parse(text.encode()))
    assert encode(declaration) == msgpack.packb(STORED[text])
    assert decode(encode(declaration)) == declaration


@pytest.mark.parametrize("packed", [b"", b"\xc1", msgpack.packb([1]), msgpack.packb({"of_a_later_release": 1})])
def test_what_cannot_be_read_has_the_defaults(packed):
    assert decode(packed) == Declaration()
