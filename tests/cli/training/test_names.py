"""What the commands for models, ratings and datasets make of the names and hashes that people type."""

import json

import pytest

from ringraft.cli.support.exits import ExitCode
from ringraft.responses.ratings import Leaderboard, RatedResult, Rating
from ringraft.responses.training import Models
from tests.cli.fake_node import FakeNode
from tests.cli.responses import whole


@pytest.fixture
def ok(live):
    def call(*words):
        code, out, err = live(*map(str, words))
        assert code == 0, err
        return out

    return call


def imported(ok, directory, *where):
    """Import two games, a model and a state that are all named after ``directory``. Returns the model."""
    (directory / "state").mkdir(parents=True)
    for name in ("games", "net", "state/steps"):
        (directory / name).write_text(f"{directory.name} {name}")
    (directory / "state/adam").write_text(directory.name * 200_000)
    given = ("--games", 2, "--model", directory / "net", "--state", directory / "state")
    return json.loads(ok("dataset", "import", *where, directory / "games", *given, "--json"))["model"]


def test_an_import_counts_no_empty_file_and_a_short_window_says_so(live, ok, tmp_path):
    (old := tmp_path / "old").mkdir()
    for name, text in {"a": "1", "b": "2", "empty": ""}.items():
        (old / name).write_text(text)
    assert "games in 2 files to import" in live("dataset", "import", "go", str(old))[2]
    ok("dataset", "import", "go", old, "--games", 30)
    assert "files; there are not that many yet" in ok("dataset", "show", "go")


def test_results_of_more_players_go_to_the_variant_that_is_named(live, ok):
    for variant in ("discs.big_4p", "discs.big_2p"):
        ok("elo", "result", variant, "mine", "random", "--wins", 10, "--losses", 30)
    _, out, err = live("elo", "history", "discs.big_4p")
    assert "+10 =0 -30" in out and "winning 1 game in 4 is even" in err
    for agents, points in (("mine random random random", "1,0,0,0"), ("mine random", "1,0")):
        code, _, err = live("elo", "result", "discs.big_4p", *agents.split(), "--points", points)
        assert code == ExitCode.ERROR and "give these two with --wins" in err and "num_players" not in err


@pytest.mark.parametrize("command", ["progress", "leaderboard"])
@pytest.mark.parametrize(
    ("given", "others"), [("toy", "toy.big_2p, toy.small_3p"), ("toy.small", "toy.small_3p"), ("toy.small_2p", "")]
)
def test_the_ratings_of_a_game_name_its_other_variants(run_at, command, given, others):
    known = ["toy.small_2p", "toy.small_3p", "toy.big_2p", "toy.big_2p:a", "toys_2p"]
    verdict = {"stronger": {"answer": "Too early", "detail": "Why."}, "gain": None}
    verdict["trend"] = verdict["stronger"]
    row = {"config": known[0], "rank": 1, "agent": "random", "elo": 400, "is_pinned": True}
    row |= dict.fromkeys(("games", "wins", "draws", "losses"), 0)
    with FakeNode() as node:
        node.answers["GET", "/training/configs"] = (200, {"items": [{"config": key} for key in known]})
        node.answers["GET", "/training/progress"] = (200, {"config": known[0], "best": None, "verdict": verdict})
        node.answers["GET", "/elo/leaderboard"] = (
            200,
            whole(Leaderboard, items=[whole(Rating, **row)], warnings=["uneven"]),
        )
        code, _, err = run_at(node.address, "elo", command, given)
    assert code == 0 and err.partition("to see another, give ")[2].partition("\n")[0] == others
    assert ("warning: uneven" in err) == (command == "leaderboard")


def test_an_export_replaces_nothing_and_enters_no_other_game_unasked(live, ok, tmp_path):
    def refusal(*words):
        before = ok("dataset", "show", "hex8", "--json")
        code, _, err = live("dataset", "import", "hex8", export, *map(str, words))
        assert (code, ok("dataset", "show", "hex8", "--json")) == (ExitCode.USAGE, before)
        return " ".join(err.split())

    export, theirs = str(tmp_path / "export"), imported(ok, tmp_path / "a", "hex11")
    imported(ok, tmp_path / "b", "hex8")
    ok("dataset", "export", "hex11", "--to", export)
    assert "an export of hex11_2p, not of hex8_2p" in refusal("--replace")
    assert "the best model and the trainer's state of hex8_2p" in refusal("--any-game")
    assert "replace the trainer's state of" in refusal("--any-game", "--model", tmp_path / "a/net")
    assert "replace the best model of" in refusal("--any-game", "--state", tmp_path / "a/state")
    assert json.loads(ok("dataset", "import", "hex8", export, "--any-game", "--replace", "--json"))["model"] == theirs
    again = [json.loads(ok("dataset", "import", "hex11:copy", export, "--json")) for _ in range(2)]
    assert [one["games"] for one in again] == [2, 0]


def test_a_game_stands_for_its_variant_and_a_short_hash_for_its_model(live, ok, tmp_path):
    first, second = (imported(ok, tmp_path / name, f"hex5:{name}") for name in "cd")
    assert "one of hex5_2p:c, hex5_2p:d" in live("dataset", "show", "hex5")[2]
    assert "hex5_2p:c" in live("model", "download", "hex5")[2]
    ok("elo", "result", "hex5", first[:12], f"{second[:12]}@32", "--wins", 3)
    ok("elo", "result", "hex5", first, "random", "--wins", 3)
    board = json.loads(ok("elo", "leaderboard", "hex5:d", "--json"))["items"]
    assert {row["model"]: row["experiment"] for row in board} == {second: "d", None: None}
    assert second[:12] in ok("elo", "history", "hex5")
    assert json.loads(ok("elo", "progress", "hex5:c", "--json"))["best"] == first

    code, _, err = live("model", "promote", "hexx5", first)
    assert (code, "did you mean 'hex5'" in err) == (ExitCode.NOT_FOUND, True)
    assert json.loads(ok("model", "promote", "hex5", second[:12], "--json"))["config"] == "hex5_2p"
    assert json.loads(ok("model", "show", "hex5", "--json"))["model"] == second
    assert json.loads(ok("model", "download", first[:12], "--to", tmp_path / "got", "--json"))["model"] == first
    assert "-o wide" in live("model", "download", "0" * 12)[2]
    added = ok("work", "add", "evaluation", "board_type=hex5", f"candidate={first[:12]}", f"opponent={second[:8]}")
    config = json.loads(ok("work", "show", added.strip(), "--json"))["config"]
    assert (config["candidate"], config["opponent"]) == (first, second)
    ok("work", "cancel", added.strip())
    plan = ok("gauntlet", "start", "board_type=hex5", f"candidate={first[:12]}", f'opponents=["{second[:12]}"]').strip()
    config = json.loads(ok("work", "show", plan, "--json"))["config"]
    assert first in str(config) and second in str(config)

    for twin in "01":
        ok("elo", "result", "hex5", "1" * 63 + twin, "random", "--wins", 1)
    assert "2 models begin with" in live("model", "promote", "hex5", "1" * 12)[2]


@pytest.mark.parametrize(("is_settled", "shown"), [(False, "unknown"), (True, "0")])
def test_a_model_has_no_nodes_only_if_a_settled_leader_says_so(run_at, is_settled, shown):
    row = whole(Models, config="a_2p", model="0f" * 32, promotions=1)
    with FakeNode() as node:
        node.answers["GET", "/models"] = (200, {"items": [row]})
        node.answers["GET", "/sync/status"] = (200, {"is_settled": is_settled})
        node.answers["GET", f"/data/where/{row['model']}"] = (404, {"code": "not_found", "detail": "no node has it"})
        assert run_at(node.address, "model", "list")[1].splitlines()[1].split()[-2] == shown


def test_gate_games_are_not_shown_as_rated(run_at):
    row = {"config": "a_2p", "at": None, "agents": ["a", "b"], "points": [1, 0], "is_rated": True, "work_id": "w"}
    with FakeNode() as node:
        rows = [whole(RatedResult, **row, names=[None, None], is_gate=gate) for gate in (True, False)]
        node.answers["GET", "/elo/history"] = (200, {"items": rows, "next_cursor": None})
        lines = run_at(node.address, "elo", "history")[1].splitlines()[1:]
    assert [line.split()[-5:-1] for line in lines] == [["no", "w", "yes", "-"], ["yes", "w", "no", "-"]]


def test_an_empty_list_of_generations_names_the_experiments(run_at):
    with FakeNode() as node:
        node.answers["GET", "/models/a"] = (200, whole(Models, config="a_2p", experiments=["a_2p:main"]))
        node.answers["GET", "/models/a_2p/generations"] = (200, {"items": []})
        code, _, errors = run_at(node.address, "model", "list", "a")
        assert code == 0 and "a_2p:main" in errors
