"""PGN as programs write it."""

import pytest

from ringraft.base import pgn

RUNNER = """[Event "Match"]
[Round "1"]
[White "Stockfish 9"]
[Black "Lc0 é"]
[Result "1-0"]

1. e4 {+0.3/12 0.1s, pv="e4 [x] (y"} e5 ; 0-1 {
2. Nf3 (2. f4 {a ) b} (2. d4 0-1)) $1 { [%clk 0:01:00]
[White "in a comment"] } 1-0

[Event "Match"]
[Round "2"]
[White "Lc0 é"]
[Black "Stockfish 9"]
[Result "1/2-1/2"]

1. d4 {a { b} 1/2-1/2

"""
GAMES = [
    ("Stockfish 9", "Lc0 é", "1-0", "1. e4 e5 2. Nf3 $1"),
    ("Lc0 é", "Stockfish 9", "1/2-1/2", "1. d4"),
]


def whole_games(data):
    games = [game for game in pgn.read(pgn.decode(data)) if not game.is_cut_off]
    return [(game.tags["White"], game.tags["Black"], game.result, " ".join(game.moves)) for game in games]


@pytest.mark.parametrize(
    "data",
    [
        RUNNER.encode(),
        RUNNER.encode("utf-8-sig"),
        RUNNER.encode("utf-16"),
        RUNNER.encode("latin-1"),
        RUNNER.encode().replace("é".encode(), b"\xe9", 1),
        RUNNER.replace("\n", "\r\n").encode(),
        RUNNER.replace("\n\n", "\n").encode(),
        RUNNER.replace("1-0\n\n[", "1-0[").replace('"]\n[', '"] [').encode(),
        ("% an escaped { line\nA banner\n" + RUNNER.replace("\n\n[Event", "\n%[White\n\ufeff[Event")).encode(),
        RUNNER.replace('[Result "1-0"]\n', "").rstrip().encode(),
    ],
)
def test_the_forms_of_one_file_have_the_same_games(data):
    assert whole_games(data) == GAMES


def test_a_file_that_is_cut_anywhere_has_only_its_whole_games():
    text = RUNNER.replace('[White "in a comment"]', "")
    ends = [text.index("} 1-0") + 5, text.rindex("1/2-1/2") + 7]
    for size in range(len(text)):
        assert whole_games(text[:size].encode()) == GAMES[: sum(size >= end for end in ends)], size


def test_a_list_of_results_needs_no_moves():
    text = '[White "a"]\n[Black "b"]\n[Result "1-0"]\n[White "a"]\n[Black "b"]\n[Result "*"]\n'
    assert whole_games(text.encode()) == [("a", "b", "1-0", ""), ("a", "b", "*", "")]


@pytest.mark.parametrize(
    ("written", "name"),
    [(r"a \"b\" \\ c", r'a "b" \ c'), ('a "b" c', 'a "b" c'), ("C:\\engines\\", "C:\\engines\\"), ("a [1]", "a [1]")],
)
def test_a_tag_is_read_whether_its_program_escapes_or_not(written, name):
    assert whole_games(f'[White "{written}"]\n[Black "b"]\n1-0\n'.encode())[0][0] == name


def test_a_name_stays_one_tag():
    tags = {"White": 'a"] [Result "0-1', "Black": "b\\", "Result": "1-0"}
    assert [game.tags for game in pgn.read(pgn.game_text(tags))] == [tags]


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ('[Round "2"]', "[Round 2]", "line 12 has .* no tag"),
        ('"1/2-1/2"', '"2-0"', "line 11 has the result"),
        ('"1/2-1/2"', '"0-1"', "line 11 has the result 0-1, but its moves end in 1/2-1/2"),
        ("} 1-0", "", "comment in line 8 runs into the next game"),
        ("} 1-0", "} 1-0 1. e4 0-1", "line 1 is followed by moves without tags"),
    ],
)
def test_an_error_names_the_line(old, new, message):
    with pytest.raises(pgn.PgnError, match=message):
        whole_games(RUNNER.replace(old, new).encode())
