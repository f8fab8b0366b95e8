"""Each training command with each spelling of a run, against the answers of release 0.7.0.

``spellings-0.7.0.json`` is what ``answers_to`` returned with the code of that release.
"""

import hashlib
import json
import re
from pathlib import Path

import pytest

from ringraft.state.training.runs import all_runs
from tests.api.fake_node import ApiClient, one_node
from tests.api.finishing import finish, ok
from tests.api.training.test_boards import BOTH
from tests.api.training.test_games import upload
from tests.breadth import sampled
from tests.cli.training.test_run_argument import Shell

RUNS = (
    "discs.hex7_3p:big", "discs.hex7_2p:both", "discs.hex7_3p:both", "discs.hex7_3p:twin", "discs.square8_2p:twin",
    "discs.hex7_2p",
)  # fmt: skip
"""The game's first variant is ``discs.hex7_2p``."""
COMMANDS = (
    "loop status {}", "loop pause {}", "loop resume {}", "loop set {} threshold=0.6", "loop recover {}@1",
    "loop cancel {}",
    "model list {}", "model show {}", "model show {}@1", "model download {}@1 --to copy", "model games {}@1",
    "dataset show {}", "dataset exclude {} --node w1", "dataset include {} --node w1", "dataset export {} --to out",
    "elo progress {}", "elo milestones {}", "elo matrix {}", "elo leaderboard {}", "elo history {}",
    "elo compare {}", "elo compare {0}@1 {0}@2", "elo exclusions {}",
    "elo include {} --agent random", f"elo name {{}} {'9' * 64} old",
    "gauntlet start {}", "model rollback {}@1", "model promote {}@1",
    "model promote {} model.pt", "dataset delete {} --yes", "delete {} --yes",
    "campaign create selfplay {}", "loop start {} endless=true",
)  # fmt: skip
SPELLINGS = (
    "discs.hex7_3p:big", "discs_3p:big", "discs.hex7:big", "discs:big", "discs_2p:big",
    "discs.square8:big", "hex8:big", "big", "discs:both", "discs:twin",
    "discs:typo", "discs", "discs:-", "discs_3p", "nogame:big",
)  # fmt: skip
KEY = re.compile(r"\b(?:discs|hex8|nogame)[\w.]*_[0-9]p(?::\w+)?")
WHY = re.compile(r'"why": "[^"]*"')
"""The reason for a wait names whatever other run is in the way."""


async def stored(node, path):
    path.write_text(path.name)
    await node.files.keep(path)
    return hashlib.sha256(path.name.encode()).hexdigest()


async def train(api, key, directory):
    """Give a run two generations."""
    variant, _, name = key.partition(":")
    own = {"config": {"board_type": variant}, "game_dataset": {"name": name} if name else {}}
    for number in (1, 2):
        games, model = [await stored(api.node, directory / f"{kind}-{key}-{number}") for kind in ("games", "model")]
        await finish(api, {"work_type": "selfplay", **own}, result={"games": 4, "sha256": games})
        await finish(api, {"work_type": "training", **own}, result={"model": model})
        await ok(api.post("/models", {"config": key, "model": model}))


async def answers_to(spelling, run_at, directory):
    """Return each command's exit code, the runs that it has created or deleted, and those that its output names.

    Of a refusal it keeps only the runs of another game, because the wording of advice may change.
    """
    async with one_node(secret=None) as node, ApiClient(node, None) as api:
        await ok(api.post("/games", await upload(node, directory, text=BOTH)))
        (directory / "model.pt").write_text("weights")
        for key in RUNS:
            await train(api, key, directory)
        shell, tables, answers = Shell(run_at, node), node.replica.machine.tables, {}
        for key in RUNS:
            await shell.id(f"loop start {key} endless=true")
        for command in COMMANDS:
            before = all_runs(tables)
            code, stdout, stderr = await shell._run(f"{command.format(spelling)} --json")
            named = sorted(set(KEY.findall(WHY.sub("", stdout) + stderr)))
            if code:
                named = ["advises discs"] * (spelling.startswith("hex8") and "discs" in stdout + stderr)
            changes = [f"{'-' if key in before else '+'}{key}" for key in sorted(before ^ all_runs(tables))]
            answers[re.sub(r"\d{64}", "HASH", command)] = " ".join([str(code), *changes, *named])
        return answers


RELEASED = json.loads(Path(__file__).with_name("spellings-0.7.0.json").read_text("utf-8"))
CREATING = ("campaign create", "loop start")


def corrected(spelling, command):
    """Return the answer of release 0.7.0, unless that was wrong."""
    released = RELEASED[spelling][command]
    if spelling in ("discs:twin", "discs:both") and command.startswith("loop start"):  # A warning names the others.
        runs = {run for run in RUNS if run.endswith(spelling.removeprefix("discs"))}
        return " ".join([released, *sorted({*runs, spelling.replace(":", ".hex7_2p:")})])
    if command.startswith(CREATING):
        return released
    if spelling == "big" and command.startswith("loop"):  # A name without its game has not been a run since 0.10.
        return "4"
    if spelling in ("discs:big", "discs.hex7:big"):
        return RELEASED["discs.hex7_3p:big"][command]
    if spelling == "discs:twin":  # These two have always refused a run as an invalid field.
        return released if command.startswith(("elo leaderboard", "elo history")) else "4"
    if command.startswith(("elo progress", "elo milestones")) and released.startswith("1"):
        return "4"
    return released.removesuffix(" advises discs")


@pytest.mark.parametrize("spelling", sampled(SPELLINGS, usual=list(SPELLINGS)[::4]))
async def test_only_the_wrong_answers_have_changed(spelling, run_at, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    expected = {command: corrected(spelling, command) for command in RELEASED[spelling]}
    assert await answers_to(spelling, run_at, tmp_path) == expected


async def test_a_name_of_two_runs_is_refused_with_both_and_a_deleted_run_counts_for_changes(run_at, tmp_path):
    async with one_node(secret=None) as node, ApiClient(node, None) as api:
        await ok(api.post("/games", await upload(node, tmp_path, text=BOTH)))
        twins, shell = ("discs.hex7_3p:twin", "discs.square8_2p:twin"), Shell(run_at, node)
        for key in twins:
            await train(api, key, tmp_path)
        for line in ("model show discs:twin", "loop status discs:twin", "model rollback discs:twin@1"):
            error = await shell.error(line)
            assert all(key in error for key in twins), error
        for _ in range(2):
            await shell.json("delete discs.hex7:twin --yes")
        assert all_runs(node.replica.machine.tables) == {twins[1]}
        assert f"{twins[0]} (deleted)" in await shell.error("delete discs:twin --yes")
        assert (await shell.json("model list discs:twin"))["config"] == twins[1]
        gauntlet = await shell.json(f"work show {await shell.id('gauntlet start discs:twin')}")
        assert gauntlet["config"]["board_type"] == "discs.square8"


async def test_runs_of_another_variant_are_compared_matched_and_forked_by_their_short_names(run_at, tmp_path):
    async with one_node(secret=None) as node, ApiClient(node, None) as api:
        await ok(api.post("/games", await upload(node, tmp_path, text=BOTH)))
        for key in ("discs.hex7_2p", *(f"discs.square8_3p:{name}" for name in ("a", "b", "s-seed1", "s-seed2"))):
            await train(api, key, tmp_path)
        shell = Shell(run_at, node)
        for runs in ("discs:s", "discs:a discs:b", "discs:a discs:s"):
            assert (await shell.json(f"elo compare {runs}"))["config"] == "discs.square8_3p"
        assert "discs.square8_3p:a" in await shell.error("elo compare discs:a discs:-")
        played = [await shell.id(f"elo match {runs}") for runs in ("discs:a discs:b", "discs:a@2 discs:a@1")]
        assert {one["id"] for one in (await shell.json("elo compare discs:a"))["matches"]} == set(played)
        await shell.id("loop start discs.square8_3p:fork from=discs:a@1")


async def test_a_start_warns_if_it_takes_a_short_name_from_another_run(run_at, tmp_path):
    async with one_node(secret=None) as node, ApiClient(node, None) as api:
        await ok(api.post("/games", await upload(node, tmp_path, text=BOTH)))
        await train(api, "discs.square8_3p:big", tmp_path)
        shell = Shell(run_at, node)
        for run, is_warned in (("discs.square8_2p:big", False), ("discs:new", False), ("discs:big", True)):
            warnings = (await shell.json(f"loop start {run} endless=true"))["warnings"]
            assert any("discs.square8_3p:big" in warning for warning in warnings) == is_warned
        assert "is a new run" not in (await shell._run("loop start discs:all --all-variants endless=true"))[2]
