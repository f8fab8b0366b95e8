"""``GAME[:NAME][@N]``."""

import pytest

from ringraft.run_key import RunKey


@pytest.mark.parametrize(
    ("text", "run", "generation"),
    [("go", "go", None), ("go_2p:big", "go_2p:big", None), ("go:big@40", "go:big", 40), ("go:-@0", "go", 0)],
)
def test_a_name_has_a_run_and_perhaps_a_generation(text, run, generation):
    name = RunKey.parse(text)
    assert (name.run, name.generation, RunKey.parse(str(name))) == (run, generation, name)


@pytest.mark.parametrize("text", ["", "..", "@3", "go:", "go@", "go@best", "go@-1", "go@3:big", "go@" + "9" * 10])
def test_another_text_is_refused_with_the_form(text):
    with pytest.raises(ValueError, match=r"GAME\[:NAME\]\[@N\]"):
        RunKey.parse(text)


@pytest.mark.parametrize(
    ("key", "parts"),
    [
        ("discs.hex7_3p:big", ("discs", "hex7", 3, "big")),
        ("connect_four_2p", ("connect_four", "", 2, "")),
        ("connect_four:a.b_2p", ("connect_four", "", None, "a.b_2p")),
    ],
)
def test_a_key_has_a_game_a_board_players_and_a_name(key, parts):
    run = RunKey.of(key)
    assert ((run.game, run.board, run.players, run.name), run.run) == (parts, key)
