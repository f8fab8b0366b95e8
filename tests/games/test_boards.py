"""The boards of a game.yaml: their values, their faults, and what a stage and ``game check`` do with them."""

import pytest

from ringraft.games.manifest import BOARDS_MAX, ManifestError, parse
from ringraft.worker.games import check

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


def checked(directory, text, **options):
    """The report of ``game check``, and what each self-play has printed."""
    (directory / "game.yaml").write_text(text)
    (directory / "play.sh").write_text('echo "$1 $2 $3"; echo $5 > "$6/games"')
    output = bytearray()
    report = check.check(directory, check.Options(lambda name: None, output.extend, **options))
    return report, output.decode().splitlines()


def test_the_check_plays_each_board_with_each_number_of_players(tmp_path):
    report, played = checked(tmp_path, f"{GAME}{BOARDS}players: [2, 3]\n")
    assert report.ok and not report.warnings
    assert played == ["hex 07 2", "hex 07 3", "square 8 2", "square 8 3"]
    assert report.steps[-1].name == "selfplay (square8, 3 players)"
    assert report.steps[-1].result["board_type"] == "discs.square8"


def test_the_check_warns_of_a_stage_that_cannot_tell_two_boards_apart(tmp_path):
    report, played = checked(tmp_path, GAME + "boards: {a: {size: 8, walls: 1}, b: {size: 8, walls: 2}}", boards=["b"])
    assert played == ["square 8 2"]
    assert [one for one in report.warnings if "selfplay.command is the same on the boards a and b" in one]


def test_a_stage_refuses_a_parameter_of_the_boards(tmp_path):
    report, _ = checked(tmp_path, GAME + BOARDS, boards=["square8"], params={"shape": "hex"})
    assert not report.ok and "shape is fixed on the board discs.square8" in report.steps[-1].detail
