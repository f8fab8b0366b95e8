"""The boards of a game.yaml: their values, their faults, and what a stage and ``game check`` do with them."""

import pytest

from ringraft.games.manifest import BOARDS_MAX, ManifestError, parse

GAME = """\
name: discs
params: {shape: square, noise: 1}
selfplay: {command: [sh, play.sh, "{params.shape}", "{params.size}", "{num_players}", "{num_games}", "{seed}", "{out}"]}
"""
BOARDS = "boards:\n  hex7: {shape: hex, size: 07}\n  square8: {size: 8}\n"


def test_a_board_replaces_the_defaults_that_it_names():
    game = parse((GAME + BOARDS).encode())
    assert list(game.boards) == ["hex7", "square8"] and game.board_params == {"shape", "size"}
    assert game.on_board("hex7").spelled_params == {"shape": "hex", "size": "07", "noise": 1}
    assert game.on_board("square8").params == {"shape": "square", "size": 8, "noise": 1}
    assert game.on_board("square8").board_type == "discs.square8"


@pytest.mark.parametrize(
    ("boards", "expected"),
    [
        ("{a: {size: 7}, b: {shape: hex}}", "boards.b: has no 'size'"),
        ("{a: {size: 7}, b: }", "boards.b"),
        ("{a.b: {size: 7}}", "a board's name"),
        ("{hex_2p: {size: 7}}", "a board's name"),
        ("{" + "x" * 56 + ": {size: 7}}", "more than 61 characters"),
        ("[hex7, square8]", "one board a line"),
        ("{hex7: 7}", "boards.hex7"),
        ("{" + ", ".join(f"b{size}: {{size: {size}}}" for size in range(BOARDS_MAX + 1)) + "}", str(BOARDS_MAX)),
    ],
)
def test_a_wrong_board_is_named(boards, expected):
    with pytest.raises(ManifestError, match=expected):
        parse(f"{GAME}boards: {boards}\n".encode())
