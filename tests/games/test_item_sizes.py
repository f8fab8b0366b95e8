import pytest

from ringraft.games import manifest
from ringraft.games.item_sizes import item_games
from ringraft.state.training import declaration

GPU = "requirements: {gpu: {count: 1}}"


def game(selfplay, match):
    return manifest.parse(f"name: g\nselfplay: {{command: a, {selfplay}}}\nmatch: {{command: b, {match}}}".encode())


@pytest.mark.parametrize(("parallel_games", "games"), [(None, 20), (1, 20), (32, 384), (256, 3072), (1024, 5000)])
def test_an_item_has_twelve_batches_within_the_limits(parallel_games, games):
    assert item_games(parallel_games) == games


@pytest.mark.parametrize(
    ("selfplay", "match", "expected"),
    [
        ("", "", {}),
        ("parallel_games: 256", "", {"selfplay": 256, "match": 256}),
        (f"parallel_games: 256, {GPU}", GPU, {"selfplay": 256, "match": 256}),
        (f"parallel_games: 256, {GPU}", "", {"selfplay": 256}),
        ("parallel_games: 256", "parallel_games: 8", {"selfplay": 256, "match": 8}),
        ("", "parallel_games: 8", {"match": 8}),
    ],
)
def test_a_match_plays_as_many_games_at_once_as_self_play_on_the_same_hardware(selfplay, match, expected):
    stored = declaration.encode(manifest.declaration_of(game(selfplay, match)))
    assert declaration.decode(stored).parallel_games == expected


@pytest.mark.parametrize("value", ["0", "100001", "many", "2.5"])
def test_a_bad_number_is_refused_by_its_name(value):
    with pytest.raises(manifest.ManifestError, match=rf"selfplay\.parallel_games: .*{value}"):
        game(f"parallel_games: {value}", "")
