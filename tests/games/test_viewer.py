"""The format of games for the dashboard's viewer."""

import json

import pytest

from ringraft.games import viewer

GAME = {"players": ["a", "<b>"], "result": "1-0", "moves": [{"board": ["X.", ".♞"], "move": "a1", "value": 1}]}
LINE = json.dumps(GAME).encode() + b"\n"


def test_a_byte_order_mark_blank_lines_and_unknown_fields_are_ignored():
    content = b"\xef\xbb\xbf" + json.dumps(GAME | {"komi": 7}).encode() + b"\r\n\r\n" + LINE.strip()
    assert viewer.parse(content) == {"games": [GAME, GAME], "fault": None}


@pytest.mark.parametrize(
    ("change", "named"),
    [
        ({"players": []}, "players has 0"),
        ({"moves": [{"board": ["."], "value": float("nan")}]}, "value is NaN"),
        ({"moves": [{"board": ["."], "value": float("-inf")}]}, "value is -Infinity"),
        ({"result": 1}, "result"),
        ({"result": "x" * 129}, "result has a text of 129"),
        ({"style": "url(x)"}, "style"),
        ({"style": "hex"}, "moves[0].board is no hex grid"),
        ({"style": "hex", "moves": [{"board": [". .", ". ."]}]}, "indent each row"),
        ({"moves": [{"board": ["."]}] * 2001}, "moves has 2001"),
        ({"moves": [{"board": "X."}]}, "moves[0].board"),
        ({"moves": [{"board": ["."] * 65}]}, "moves[0].board has 65"),
        ({"moves": [{"board": ["." * 129]}]}, "moves[0] has a text of 129"),
        ({"moves": [{"board": ["."], "value": 1e300}]}, "moves[0].value"),
    ],
)
def test_a_fault_names_its_line_and_field_and_leaves_the_earlier_games(change, named):
    found = viewer.parse(LINE + json.dumps(GAME | change).encode())
    assert found["games"] == [GAME] and "line 2" in found["fault"] and named in found["fault"]


@pytest.mark.parametrize("rows", [[" X .", ". O .", " . ."], [". .", " . .", "  . ."], [".   .", "", "  ."]])
def test_a_hex_board_may_have_any_outline_and_holes(rows):
    game = GAME | {"style": "hex", "moves": [{"board": rows}]}
    assert viewer.parse(json.dumps(game).encode()) == {"games": [game], "fault": None}


@pytest.mark.parametrize("content", [b"\x00\xff", b'{"result": "\xff"}', b'{"x":' + b"[" * 50_000], ids=len)
def test_a_file_of_another_kind_has_no_games(content):
    found = viewer.parse(content)
    assert found["games"] == [] and "line 1" in found["fault"]


def test_a_long_file_gives_its_first_games():
    many = viewer.parse(LINE * 9)
    large = viewer.parse(LINE + b"x" * viewer.BYTES_MAX)
    assert len(many["games"]) == viewer.GAMES_MAX and "8 games" in many["fault"]
    assert large["games"] == [GAME] and "bytes" in large["fault"]
