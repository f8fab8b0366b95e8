"""``GAME[:NAME][@N]`` as the first argument of the training commands."""

import asyncio
import csv
import json

import pytest

from ringraft.cli.support.exits import ExitCode
from ringraft.training.history import results
from ringraft.training.history.loops import run_or_id
from tests.api.fake_node import ApiClient, one_node
from tests.api.finishing import ok
from tests.api.training.experiments import A, B, C, games, generation
from tests.cli.fake_node import FakeNode

SAME = {
    "loop start nim:big generations=3": "loop start board_type=nim name=big generations=3",
    "loop start nim:big": "loop start nim name=big",
    "loop start nim:7": 'loop start board_type=nim name="7"',
    "gauntlet start nim candidate=greedy": "gauntlet start board_type=nim candidate=greedy",
    "tournament start nim format=swiss": "tournament start board_type=nim format=swiss",
    "cmaes start nim": "cmaes start board_type=nim",
}
REFUSED = {
    "loop start generations=3": "GAME[:NAME] is missing",
    "loop start nim:": "not of the form",
    "loop start nim board_type=go": "nim and board_type=go both name the game",
    "loop start nim:a name=b": "nim:a and name=b both name the run",
    "loop start nim:a@4": "from=nim:a@4",
    "loop cancel nim:a@4": "write nim:a",
    "model list nim@4 --first 2": "nim@4 and --first 2",
    "model rollback nim": "write nim@N",
    "model rollback nim@0": "write nim@N",
    "model promote nim": "write nim@N",
    "model promote nim@4 none": "both name the model",
    "dataset delete nim@4 --yes": "takes a whole run",
    "elo match nim:a nim:a": "one run twice",
    "elo match nim:a nim:b num_games=600": "give --games 600",
    "elo match nim:a nim:b nim:c": "exactly two runs",
    "gauntlet start nim:a promote=true": "not of nim:a",
    "tournament start nim:a": "write nim",
    "campaign create selfplay nim@4": "model=nim@4",
}


@pytest.mark.parametrize("line", SAME)
def test_the_argument_stands_for_its_fields(run_at, line):
    with FakeNode() as node:
        run_at(node.address, *line.split())
        run_at(node.address, *SAME[line].split())
    half = len(node.requests) // 2
    short, long = node.requests[:half], node.requests[half:]
    assert half and short == long


@pytest.mark.parametrize("line", REFUSED)
def test_a_conflict_or_a_misplaced_generation_is_refused_before_any_request(run_at, line):
    with FakeNode() as node:
        code, _, stderr = run_at(node.address, *line.split())
    assert (code, node.requests) == (ExitCode.USAGE, [])
    assert REFUSED[line] in stderr


class Shell:
    def __init__(self, run_at, node):
        self._run = lambda line: asyncio.to_thread(run_at, node.url, *line.split())

    async def json(self, line):
        code, stdout, stderr = await self._run(f"{line} --json")
        assert code == 0, stderr
        return json.loads(stdout)

    async def output(self, line):
        code, stdout, stderr = await self._run(line)
        assert code == 0, stderr
        return stdout or stderr

    async def id(self, line):
        return (await self.json(line))["id"]

    async def error(self, line):
        code, _, stderr = await self._run(line)
        assert code != 0, line
        return stderr


async def test_a_run_stands_for_its_loop(run_at):
    async with one_node(secret=None) as node:
        shell, tables = Shell(run_at, node), node.replica.machine.tables
        loops = {run: await shell.id(f"loop start {run} endless=true") for run in ("hex5", "hex5:Big", "hex8:Big")}
        for run, loop in loops.items():
            for line in (f"pause {run}", f"resume {run}", f"set {run} epochs=2", f"status {run}", f"status {loop}"):
                assert await shell.id(f"loop {line}") == loop
            assert run_or_id(tables, tables.loops[loop]) == tables.loops[loop].key
        assert "hex5_2p:Big" in await shell.error("loop pause hex5:bog")
        assert "no loop of the run hex11" in await shell.error("loop status hex11")
        assert "no loop of the run hex8" in await shell.error("loop recover hex8@1")

        assert await shell.id("loop cancel hex5") == loops["hex5"]
        assert await shell.id("loop status hex8") == loops["hex8:Big"]
        assert await shell.id("loop status hex5") == loops["hex5"]
        assert await shell.id("loop cancel hex5") == loops["hex5"]
        for line in ("pause hex5", "resume hex5", "set hex5 epochs=3"):
            assert loops["hex5"] in await shell.error(f"loop {line}")
        assert await shell.id("loop status hex5:-") == loops["hex5"]
        assert run_or_id(tables, tables.loops[loops["hex5"]]) == "hex5_2p"
        assert await shell.id("loop cancel hex5_2p:Big") == loops["hex5:Big"]
        assert await shell.id("loop status hex5") == loops["hex5"]
        assert await shell.id("loop start hex5:Big endless=true") == await shell.id("loop status hex5:Big")


async def test_a_game_whose_own_run_exists_stands_for_no_other_loop(run_at):
    async with one_node(secret=None) as node, ApiClient(node, None) as api:
        shell = Shell(run_at, node)
        for run in ("hex5:long", "hex8:hex5"):
            await shell.id(f"loop start {run} endless=true")
        await ok(api.post("/models", {"config": "hex5_2p", "model": A}))
        for run in ("hex5", "hex5_2p"):
            assert f"no loop of the run {run}" in await shell.error(f"loop cancel {run}")
        assert await shell.id("loop start hex5 endless=true") == await shell.id("loop cancel hex5")


async def test_a_run_names_its_models_and_their_results(run_at, monkeypatch):
    monkeypatch.setattr(results, "ROWS_SEARCHED", 2)
    async with one_node(secret=None) as node, ApiClient(node, None) as api:
        shell = Shell(run_at, node)
        for name, model in (("a", A), ("a", B), ("b", C)):
            await generation(api, name, model)
        for wins, model in enumerate((A, C, B, C, C, C), 1):
            await games(api, model, "random", wins, 1)
        for limit in (2, 3):
            history = await shell.json(f"elo history hex5:a --limit {limit}")
            assert sorted(row["wins"] for row in history["items"]) == [1, 3]
        for run, model in (("hex5:a@1", A), ("hex5:a", B)):
            gauntlet = await shell.id(f"gauntlet start {run}")
            assert (await shell.json(f"work show {gauntlet}"))["config"]["candidate"] == model
        assert "both name the candidate" in await shell.error("gauntlet start hex5:a candidate=random")
        assert len((await shell.json("elo compare hex5:a hex5_2p:b"))["experiments"]) == 2
        assert "different games" in await shell.error("elo match hex5:a hex8:b")
        for command in ("model show", "model list", "dataset show", "elo history", "elo progress", "gauntlet start"):
            assert "typo" in await shell.error(f"{command} hex5:typo")


def test_a_ban_advises_its_rollback_in_todays_form(run_at):
    models = {"dataset": "nim_2p:a", "generations": [13], "trained_on_it": [], "rollback_to": 12}
    answer = dict.fromkeys(("dry_run", "since", "released", "cancelled", "machine", "join_token"))
    answer |= {"node_id": "w7", "datasets": [], "rated": {"results": 0, "games": 0}, "models": [models]}
    with FakeNode() as node:
        node.answers["POST", "/admin/distrust"] = (200, answer)
        stderr = run_at(node.address, "node", "ban", "w7")[2]
    assert "w7 is banned" in stderr and "ringraft model rollback nim_2p:a@12" in stderr


async def test_a_confirmation_names_the_run(run_at):
    async with one_node(secret=None) as node:
        shell = Shell(run_at, node)
        loop = await shell.id("loop start hex5:a endless=true")
        for line in (f"pause {loop}", f"resume {loop}", f"set {loop} epochs=2", f"cancel {loop}"):
            assert f"{loop} (hex5_2p:a)" in await shell.output(f"loop {line}")


async def test_generations_are_compared_in_numbers_and_missing_records_are_explained(run_at, tmp_path):
    async with one_node(secret=None) as node, ApiClient(node, None) as api:
        shell = Shell(run_at, node)
        for model, wins in ((A, 30), (B, 10)):
            await generation(api, "a", model)
            await games(api, model, "random", wins, 10)
        first, second = csv.DictReader((await shell.output("elo compare hex5:a@1 hex5:a@2 -o csv")).splitlines())
        assert float(second["ELO"]) - float(first["ELO"]) == pytest.approx(float(second["LEAD"]), abs=1)
        assert float(first["ERROR"]) > 0 and first["PROVISIONAL"] == "false"
        assert "no game records are kept" in await shell.output(f"model games hex5:a@1 --to {tmp_path}")


async def test_the_matrix_is_a_grid_and_in_csv_a_line_for_each_cell(run_at):
    async with one_node(secret=None) as node, ApiClient(node, None) as api:
        shell = Shell(run_at, node)
        for model in (A, B, C):
            await generation(api, "a", model)
        assert "no results" in await shell.output("elo matrix hex5:a")
        for candidate, opponent in ((B, A), (C, B), (C, "random")):
            await games(api, candidate, opponent, 3, 1)
        assert [line.split() for line in (await shell.output("elo matrix hex5:a")).splitlines()] == [
            ["GEN", "1", "2", "3", "random"],
            ["1", "-", "25%/4", "-", "-"],
            ["2", "75%/4", "-", "25%/4", "-"],
            ["3", "-", "75%/4", "-", "75%/4"],
        ]
        first, *_, last = csv.DictReader((await shell.output("elo matrix hex5:a --size 2 -o csv")).splitlines())
        assert (first["FIRST"], first["LAST"], first["SCORE"], last["OPPONENT AGENT"]) == ("1", "2", "0.75", "random")
        assert len((await shell.json("elo matrix hex5:a --first 2 --last 3"))["cells"]) == 3
        assert "hex5_2p:a" in await shell.error("elo matrix hex5:b")
