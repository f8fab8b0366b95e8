"""Tournament pairings: complete round robins, fair seats, and Swiss rounds that avoid rematches."""

from collections import Counter
from itertools import combinations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ringraft.training.planners.pairing import (
    Match,
    Played,
    round_robin,
    standings,
    swiss_round,
    swiss_rounds,
)
from ringraft.worker.games.results import winners_share


def agents(count: int) -> list[str]:
    return [f"a{number:02}" for number in range(count)]


@given(st.integers(2, 9), st.integers(2, 4), st.integers(1, 3))
def test_round_robin_is_complete_and_fair(count: int, players: int, cycles: int) -> None:
    if count < players:
        return
    matches = round_robin(agents(count), players, cycles)
    assert [match.number for match in matches] == list(range(len(matches)))
    met = Counter(frozenset(match.seats) for match in matches)
    assert met == Counter({frozenset(group): players * cycles for group in combinations(agents(count), players)})
    for seat in range(players):
        assert len(set(Counter(match.seats[seat] for match in matches).values())) == 1


@given(st.integers(2, 12))
def test_in_a_round_of_two_players_nobody_plays_twice(count: int) -> None:
    rounds: dict[int, list[str]] = {}
    for match in round_robin(agents(count)):
        rounds.setdefault(match.round, []).extend(match.seats)
    assert all(len(seats) == len(set(seats)) for seats in rounds.values())


@given(st.integers(2, 20), st.integers(2, 4), st.data())
def test_swiss_rounds_are_deterministic_and_spread_byes_evenly(count: int, players: int, data: st.DataObject) -> None:
    if count < players:
        return
    played: list[Played] = []
    rounds = swiss_rounds(count, players)
    assert players ** (rounds - 1) < count <= players**rounds or (rounds, count) == (1, players)
    for number in range(rounds):
        matches = swiss_round(agents(count), played, number, len(played), players)
        assert {len(match.seats) for match in matches} == {players}
        seats = [agent for match in matches for agent in match.seats]
        assert len(seats) == len(set(seats)) == count - count % players
        assert {match.round for match in matches} == {number}
        assert matches == swiss_round(agents(count), played, number, len(played), players)
        for match in matches:
            won = data.draw(st.integers(0, players))
            points = [float(seat == won) if won < players else 1 / players for seat in range(players)]
            played.append(Played(match, tuple(points)))
    table = standings(agents(count), played)
    assert sum(each.points for each in table) == pytest.approx(len(played))
    assert [each.rank for each in table] == sorted(each.rank for each in table)
    sat_out = [rounds - each.played for each in table]
    assert max(sat_out) - min(sat_out) <= 1


def test_three_player_swiss_avoids_rematches_and_rotates_seats() -> None:
    first = swiss_round(agents(9), [], 0, 0, 3)
    played = [Played(match, (1.0, 0.0, 0.0)) for match in first]
    second = swiss_round(agents(9), played, 1, 3, 3)
    assert [match.seats for match in first] == [("a00", "a01", "a02"), ("a03", "a04", "a05"), ("a06", "a07", "a08")]
    assert {"a00", "a03", "a06"} == set(second[0].seats), "the winners"
    pairs = [frozenset(pair) for match in (*first, *second) for pair in combinations(match.seats, 2)]
    assert len(set(pairs)) == len(pairs)
    places = Counter((agent, seat) for match in (*first, *second) for seat, agent in enumerate(match.seats))
    assert sum(count - 1 for count in places.values()) == 3, "in each match, one agent must repeat its seat"


def test_neighbours_meet_and_seats_alternate() -> None:
    first = swiss_round(agents(4), [], 0, 0)
    assert [match.seats for match in first] == [("a00", "a01"), ("a02", "a03")]
    played = [Played(first[0], (1.0, 0.0)), Played(first[1], (1.0, 0.0))]
    second = swiss_round(agents(4), played, 1, 2)
    assert [match.seats for match in second] == [("a00", "a02"), ("a01", "a03")]
    table = standings(agents(4), [*played, Played(second[0], (0.0, 1.0)), Played(second[1], (1.0, 0.0))])
    assert [(each.rank, each.agent, each.points) for each in table][:2] == [(1, "a02", 2.0), (2, "a00", 1.0)]


def test_points_are_shared_by_the_best() -> None:
    assert winners_share([1, -1]) == [1.0, 0.0]
    assert winners_share([0, 0]) == [0.5, 0.5]
    assert winners_share([3, 3, 1]) == [0.5, 0.5, 0.0]


def test_tied_agents_share_a_rank() -> None:
    played = [Played(Match(0, 0, ("a", "b")), (0.5, 0.5))]
    assert [each.rank for each in standings(["a", "b", "c"], played)] == [1, 1, 3]


def test_all_errors_are_reported_together() -> None:
    with pytest.raises(ValueError, match=r"players is 9, but must be from 2 to 8; 65 agents .* named twice: a00"):
        round_robin([*agents(64), "a00"], 9)
    with pytest.raises(ValueError, match="2 agents are too few for 3 players"):
        round_robin(agents(2), 3)
