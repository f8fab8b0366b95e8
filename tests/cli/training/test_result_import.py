"""``ringraft elo import``, ``export`` and ``name`` against a real node. Each test has a variant of its own."""

import csv
import hashlib
import io
import itertools
import json
import lzma
import random
import re

import pytest

from ringraft.cli.support.exits import ExitCode
from ringraft.cli.training import result_import
from ringraft.client.ratings import Ratings
from tests.wording import Naming

NUMBERS = itertools.count()
HOSTILE = '=SUM(1;-2) "x\\" <b>'


class Variant:
    def __init__(self, live, directory, players=2):
        self.live, self.directory, self.name = live, directory, f"game{next(NUMBERS)}_{players}p"

    def elo(self, command, *words):
        code, out, err = self.live("elo", command, self.name, *words)
        assert code == 0, err
        return out

    def path(self, text, name="results"):
        (self.directory / name).write_text(text)
        return str(self.directory / name)

    def load(self, text, *words):
        return json.loads(self.elo("import", self.path(text), "--json", *words))

    def board(self, *fields):
        rows = json.loads(self.elo("leaderboard", "--json"))["items"]
        return {row["agent"]: tuple(row[name] for name in fields or ("wins", "draws", "losses")) for row in rows}


@pytest.fixture
def variant(live, tmp_path):
    return Variant(live, tmp_path)


def game(white="Stockfish 9", black="random", result="1-0", moves="1. e4 e5"):
    return f'[White "{white}"]\n[Black "{black}"]\n[Result "{result}"]\n\n{moves} {result}\n\n'


def table(*results):
    return "White,Black,Result\n" + "".join(f"a,b,{result}\n" for result in results)


def test_games_with_moves_count_once_in_whichever_file(variant):
    first = game() + game() + game(result="0-1")
    assert variant.load(first)["games"] == 3
    assert variant.load(first.replace("e4", "e4 {annotated later}"))["games"] == 0
    grown = variant.load(game(moves="1. d4") + first + game(result="*") + game(black="Stockfish 9") + game()[:-6])
    assert (grown["games"], grown["known_games"], grown["skipped"]) == (1, 3, 3)
    assert variant.load(first + game())["games"] == 1
    assert variant.load(first, "--id", "second machine")["games"] == 3
    assert variant.board()["Stockfish 9"] == (6, 0, 2)


FEN = '[FEN "4k3/8/8/8/8/8/8/R3K3 b - - 0 9"]\n'
SAVED_AGAIN = '[Event "?"]\n[Site "?"]\n[Date "????.??.??"]\n[Round "?"]\n'


def import_as_release_6(variant, monkeypatch, tags, moves):
    """Import a win of Stockfish 9 under the key that release 0.6 derives from the file's own spelling."""
    values = dict(re.findall(r'\[(\w+) "(.*)"', tags))
    names = "Event Site Date Round FEN ResultKey GameId GameStartTime GameEndTime UTCTime".split()
    fields = {"candidate": "Stockfish 9", "opponent": "random", "wins": 1}
    text = json.dumps([fields, [[values.get(name) for name in names], moves]], separators=(",", ":"))
    fingerprint = hashlib.sha256(text.encode()).hexdigest()
    parts = ("", fingerprint, int("GameId" not in values)) if moves else ("", "", "", fingerprint)
    with monkeypatch.context() as patch:
        key = hashlib.sha256(repr(parts).encode()).hexdigest()[:32]
        patch.setattr(result_import, "_keys_of", lambda entries, *_: [key] * len(entries))
        return variant.load(tags + game(moves=moves))


@pytest.mark.parametrize("release", [6, 7])
@pytest.mark.parametrize(
    ("tags", "moves", "saved_moves"),
    [
        (SAVED_AGAIN, "1. f3 e5", "1. f3 { x } 1... e5 $6"),
        (SAVED_AGAIN, "1. f3 1... e5 2. g4", "1. f3 e5 2. g4"),
        ('[GameId "7"]\n', "1.f3 e5", "1. f3?? e5"),
        (SAVED_AGAIN + FEN, "1... Kd7 2. Ra7+", "9... Kd7 { x } 10. Ra7+"),
        (SAVED_AGAIN, "1. f3 e5 2. g4 Qh4", "1. f3 e5 2. g4 Qh4#"),
        ("", "1. f3?! 1... e5", "1. f3?! {x} 1... e5"),
        ("", "", ""),
    ],
)
def test_a_game_is_known_in_a_file_that_was_saved_again(variant, monkeypatch, release, tags, moves, saved_moves):
    first = tags + game(moves=moves)
    done = import_as_release_6(variant, monkeypatch, tags, moves) if release == 6 else variant.load(first)
    saved_tags = tags if SAVED_AGAIN in tags or "?!" in moves else SAVED_AGAIN + tags
    saved = saved_tags + game(moves=saved_moves)
    assert [variant.load(text)["known_from"] for text in (first, saved)] == [[done["id"]]] * 2
    assert variant.load(saved + saved_tags + game(moves="1. c4" if moves else ""))["games"] == 1
    assert variant.board()["Stockfish 9"] == (2, 0, 0)


def test_only_a_first_import_leaves_out_the_lookup_of_its_games(variant, monkeypatch):
    send, looked_up = Ratings.import_results, []

    async def counting(ratings, config, import_id, results, **fields):
        looked_up.extend(results if fields.get("dry_run") else ())
        return await send(ratings, config, import_id, results, **fields)

    monkeypatch.setattr(Ratings, "import_results", counting)
    text = "".join(game(moves=f"1. {file}4") for file in "abcd")
    assert (variant.load(text)["games"], len(looked_up)) == (4, 1)
    assert (variant.load(text)["games"], len(looked_up)) == (0, 1 + 4)


def test_an_excluded_game_of_release_6_comes_back_once(variant, monkeypatch):
    variant.elo("exclude", "--item", import_as_release_6(variant, monkeypatch, "", "1.e4 e5")["id"])
    assert [variant.load(game(), *flags)["games"] for flags in ([], ["--again"], ["--again"], [])] == [0, 1, 0, 0]
    assert variant.board()["Stockfish 9"] == (1, 0, 0)


def test_nameless_games_are_skipped_and_names_that_differ_in_case_get_a_warning(variant):
    nameless = game(white="?") + game().replace('[Black "random"]\n', "")
    done = variant.load(nameless + game() + game(white="stockfish 9"))
    assert (done["games"], done["skipped"]) == (2, 2)
    assert "no name" in done["warnings"][0] and re.search("Stockfish 9. and .stockfish 9. differ", done["warnings"][1])
    [warning] = variant.load(game("a", "Random"))["warnings"]
    assert re.search("Random. and .random. differ only in case", warning)


def test_bare_results_count_once_only_in_a_file_that_repeats_or_continues_another(variant):
    monday, tuesday = ["1-0", "1-0", "0-1"], ["1", "1", "0.5", "0"]
    assert variant.load(table(*monday))["games"] == 3
    other = variant.load(table(*tuesday))
    assert other["games"] == 4 and "line 4 differs" in other["warnings"][0]
    assert [variant.load(table(*results))["games"] for results in (monday, tuesday, monday[:2])] == [0, 0, 0]
    assert [variant.load(table(*results, "1-0"))["games"] for results in (monday, tuesday, monday)] == [1, 1, 0]
    assert [variant.load(f"date,white,black,result\n{day},a,b,1-0\n")["games"] for day in ("Mon", "Tue")] == [1, 1]
    assert variant.board()["a"] == (8, 1, 2)


def test_games_that_are_numbered_anew_each_day_are_told_apart_by_their_dates(variant):
    rows = [("Mon", ""), ("Tue", ""), ("Mon", "annotated later")]
    files = [f"game_id,date,white,black,result,note\n1,{day},a,b,1-0,{note}\n" for day, note in rows]
    assert [variant.load(text)["games"] for text in files] == [1, 1, 0]


@pytest.mark.parametrize("first_column", ["game_id", "note"])
def test_games_are_known_after_a_spreadsheet_has_respelled_their_dates(variant, first_column):
    def load(*days):
        return variant.load(f"{first_column},date,white,black,result\n" + "".join(f"1,{day},a,b,1-0\n" for day in days))

    assert load("2026-01-02", "2026-01-13")["games"] == 2
    for days in (("1/2/2026", "1/13/2026"), ("02/01/26", "13/01/26"), ("2-Jan-26", "13-Jan-26"), ("46024", "46035")):
        assert load(*days)["games"] == 0, days
    assert "the day or the month first" in load("1/2/2026")["warnings"][0]


def test_an_interrupted_import_is_completed_under_the_same_id(variant, monkeypatch):
    monkeypatch.setattr(result_import, "BATCH_MAX", 2)
    send, writes = Ratings.import_results, itertools.count()

    async def interrupted(*arguments, **fields):
        if not fields.get("dry_run") and next(writes) == 1:
            raise OSError("the cable was pulled")
        return await send(*arguments, **fields)

    monkeypatch.setattr(Ratings, "import_results", interrupted)
    text = table(*["1-0"] * 5)
    with pytest.raises(OSError, match="cable"):
        variant.load(text)
    done = variant.load(text)
    assert (done["games"], done["known_from"]) == (2, [done["id"]])
    assert variant.board()["a"] == (5, 0, 0)


def test_a_wrong_import_is_taken_out_and_its_corrected_file_counts_once(variant):
    right = game(moves="1. c4")
    wrong = variant.load(right + game(white="Stokfish 9"))
    variant.elo("exclude", "--item", wrong["id"])
    assert variant.board() == {}
    corrected = variant.load(right + game())
    assert corrected["games"] == 1 and "--again" in corrected["warnings"][0]
    assert [variant.load(right + game(), "--again")["games"] for _ in range(2)] == [1, 0]
    assert variant.load(right + game())["warnings"] == []
    assert variant.board() == {"Stockfish 9": (2, 0, 0), "random": (0, 0, 2)}
    variant.elo("exclude", "--agent", "Stockfish 9")
    assert variant.board() == {}


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (table("1-0", "Jan-00"), "line 3 has the result"),
        ("a,b,result\nx,y,1-0\n", "line 2 has no columns for the players"),
        ("candidate,opponent,wins,draws,losses\nx,y,1,,\nx,y,1.000,0,0\n", "line 3 has .1.000. in the column wins"),
        ("candidate,opponent,wins,ties,losses\nx,y,1,2,3\n", "line 2 has no column draws"),
        (game() + game(white="x" * 81), "line 7 has the player"),
        (game() + game("AB" * 32, "ab" * 32), "line 7: opponent is the same agent"),
        ("seat 1,seat 2,seat 3,points 1,points 2,points 3\na,b,c,1,0,0\n", "line 2: seats has 3 .* 2 players; name"),
    ],
)
def test_a_file_with_a_fault_adds_nothing(variant, text, message):
    code, _, err = variant.live("elo", "import", variant.name, variant.path(text))
    assert code == ExitCode.ERROR and re.search(message, err), err
    assert variant.board() == {}


def test_batches_shrink_until_long_names_fit(variant):
    names = [f"{number:080}" for number in range(600)]
    rows = "".join(f"{first},{second},1-0\n" for first, second in zip(names[::2], names[1::2], strict=True))
    assert variant.load("white,black,result\n" + rows)["games"] == 300


@pytest.mark.parametrize("form", [(), ("-o", "csv")])
def test_an_export_gives_another_variant_the_same_ratings_and_names(variant, form):
    model, rng = "ab" * 32, random.Random(0)
    players = ["random", "Zoë 2", HOSTILE]
    variant.load("".join(game(*rng.sample(players, 2), rng.choice(["1-0", "0-1", "1/2-1/2"])) for _ in range(30)))
    variant.elo("result", f"{model}@800", HOSTILE, "--wins", "7", "--draws", "2", "--losses", "1")
    variant.elo("name", model, "wide net")
    exported = variant.elo("export", *form)
    copy = Variant(variant.live, variant.directory)
    assert [one.load(exported)["games"] for one in (copy, copy, variant)] == [40, 0, 0]
    fields = ("name", "elo", "error", "wins", "draws", "losses")
    assert copy.board(*fields) == variant.board(*fields)
    assert copy.board("name")[f"{model}@800"] == ("wide net@800",) and HOSTILE in copy.board()


def test_results_of_four_players_make_a_round_trip_as_csv(live, tmp_path):
    first, second = (Variant(live, tmp_path, players=4) for _ in range(2))
    first.load("candidate,opponent,wins,draws,losses,shared_2,void\na,random,9,4,20,3,2\n")
    first.elo("result", "a", "b", "c", "random", "--points", "3,1,0,0")
    assert live("elo", "export", first.name)[0] == ExitCode.USAGE
    assert second.load(first.elo("export", "-o", "csv"))["games"] == 34
    assert second.board("elo", "error") == first.board("elo", "error")
    history = json.loads(second.elo("history", "--json"))["items"]
    assert sorted((row["void"], row["shared"]) for row in history) == [(0, {}), (2, {"2": 3})]


def test_csv_keeps_its_columns_and_adds_plain_numbers(variant):
    variant.elo("result", HOSTILE, "random", "--wins", "2", "--losses", "1")
    [result] = csv.DictReader(io.StringIO(variant.elo("history", "-o", "csv")))
    assert list(result)[:9] == ["VARIANT", "ENDED", "AGENTS", "RESULT", "RATED", "WORK ID", "GATE", "NODE", "AUTHOR"]
    assert [result[name] for name in ("WINS", "DRAWS", "LOSSES", "AGENT 2")] == ["2", "0", "1", "random"]
    assert result["AGENT 1"].startswith("'=SUM(1;'-2)")
    _, anchor = csv.DictReader(io.StringIO(variant.elo("leaderboard", "-o", "csv")))
    assert (anchor["±"], float(anchor["ERROR"]), anchor["PINNED"]) == ("pinned", 0, "true")
    item = next(csv.DictReader(io.StringIO(variant.live("work", "list", "--state", "COMPLETED", "-o", "csv")[1])))
    assert float(item["AGE SECONDS"]) >= 0 and item["TRY"] == f"{item['TRY COUNT']}/{item['TRY LIMIT']}"


def test_checkpoints_in_a_tournament_are_shown_by_their_files_names(live, tmp_path):
    models = []
    for path in (tmp_path / name for name in ("a/net.pt", "b/net.pt", "c/epoch-3.pt", "d/random")):
        path.parent.mkdir()
        path.write_text(str(path))
        models.append(live("data", "put", str(path))[1].strip())
    agents = [*models, f"{models[2]}@800", "random"]
    plan = live("tournament", "start", "hex5", f"agents={json.dumps(agents)}")[1].strip()
    live("tournament", "cancel", plan)
    names = [f"net.pt-{models[0][:8]}", f"net.pt-{models[1][:8]}", "epoch-3.pt", f"random-{models[3][:8]}"]
    status = json.loads(live("tournament", "status", plan, "--json")[1])
    assert status["agent_names"] == dict(zip(agents, [*names, "epoch-3.pt@800"], strict=False))
    assert live("elo", "result", "hex5", "epoch-3.pt@800", names[0], "--wins", "1")[0] == 0
    assert "epoch-3.pt@800 : " + names[0] in live("elo", "history", "hex5")[1]
    best, _ = csv.DictReader(io.StringIO(live("elo", "leaderboard", "hex5", "-o", "csv")[1]))
    assert (best["AGENT"], best["NAME"]) == (f"{models[2]}@800", "epoch-3.pt@800")
    live("elo", "result", "hex5", "my engine", "random", "--wins", "1")
    for taken in ("epoch-3.pt", "mcts-8", "best", "my engine", "x@8"):
        assert live("elo", "name", "hex5", models[0], taken)[0] == ExitCode.ERROR, taken
    assert live("elo", "name", "hex5", "epoch-3.pt", "--remove")[0] == 0
    assert f"{models[2][:12]}@800" in live("elo", "leaderboard", "hex5")[1]


FIRST, SECOND = table("1-0", "0-1", "1-0"), table("1-0", "1/2-1/2")


@pytest.mark.parametrize(
    ("texts", "games"),
    [
        ([FIRST, SECOND, FIRST + SECOND, SECOND + FIRST], [3, 2, 0, 0]),
        ([FIRST + SECOND, SECOND, FIRST, SECOND + FIRST, SECOND + "a,b,1-0\n" + FIRST], [5, 0, 0, 0, 1]),
    ],
)
def test_each_of_joined_files_is_known_as_if_it_came_alone(variant, texts, games):
    assert [variant.load(text)["games"] for text in texts] == games
    assert sum(variant.board()["a"]) == sum(games)


def test_a_file_that_was_joined_twice_counts_once_and_says_so(variant):
    dry, done = (variant.load(FIRST + SECOND + FIRST, *flags) for flags in (["--dry-run"], []))
    assert (dry["games"], done["games"], len(done["ids"])) == (5, 5, 2)
    assert dry["warnings"] == done["warnings"] == [Naming("line 9", "count once")]


def test_joined_files_that_release_6_imported_as_one_stay_known(variant, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(result_import, "_parts", lambda file, *_: [file])
        assert variant.load(FIRST + SECOND)["games"] == 5
    third = table("0-1")
    assert [variant.load(text)["games"] for text in (FIRST + SECOND, third, FIRST + SECOND + third)] == [0, 1, 0]


def test_a_refusal_names_a_missing_newline_and_a_pipe_that_works(variant, monkeypatch):
    assert "did not end with a newline" in variant.live("elo", "import", variant.name, variant.path(FIRST[:-1] * 2))[2]
    (packed := variant.directory / "results.xz").write_bytes(lzma.compress(FIRST.encode()))
    assert "xz -dc FILE | ringraft elo import GAME -" in variant.live("elo", "import", variant.name, str(packed))[2]
    for text, games in ((FIRST, 3), (game(), 1)):
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(text.encode())))
        assert json.loads(variant.elo("import", "-", "--json"))["games"] == games
