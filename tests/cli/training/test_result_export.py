"""The colours in ``ringraft elo export``."""

import re
from collections import Counter

from ringraft.cli.training.result_export import pgn_games

RESULT = {"key": "k", "config": "chess_2p", "at": "2027-01-01", "agents": ["a", "b"], "draws": 0}


def games_of(**fields):
    texts = pgn_games(RESULT | fields, {})
    return Counter(re.search(r'White "(.)".*Result "(.*?)"', text, re.DOTALL).groups() for text in texts)


def test_the_agents_of_a_match_take_turns_as_white_and_keep_their_points():
    expected = {("a", "1-0"): 3, ("b", "0-1"): 3, ("a", "0-1"): 1, ("b", "1-0"): 1}
    assert games_of(source="evaluation", wins=6, losses=2) == expected
    singles = (games_of(source="evaluation", wins=1, losses=0, key=f"item-{number}") for number in range(20))
    assert sum(singles, Counter()).keys() == {("a", "1-0"), ("b", "0-1")}


def test_a_game_with_known_seats_keeps_them():
    for key in "abcd":
        assert games_of(source="tournament", wins=0, losses=1, key=key) == {("a", "0-1"): 1}
