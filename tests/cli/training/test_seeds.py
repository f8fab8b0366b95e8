"""``loop start --seeds`` and ``--all-seeds`` against an in-process node."""

import asyncio
import json
import re

import pytest

from ringraft.cli.training import several_loops
from ringraft.client import plans
from ringraft.state.commands import FailLoop, StopLoop
from ringraft.state.model import Command, Done
from ringraft.state.records import StopCause
from ringraft.state.training.loops import revision_of
from ringraft.state.training.protection import stop_cause
from tests.api.finishing import archive, control
from tests.api.training.seeded_runs import open_lab
from tests.wording import Naming

SMALL = ("generations=1", "num_games=10", "gate=false", "final_games=2")


@pytest.fixture
async def lab(tmp_path, run_at, monkeypatch):
    monkeypatch.setattr(plans, "POLL_S", 0.01)
    monkeypatch.setattr(several_loops, "PAUSE_PER_LOOP_S", 0)
    async with open_lab(tmp_path, players="[2, 3]") as lab:
        lab.loop = lambda *words: asyncio.to_thread(run_at, lab.api.node.url, "loop", *words)
        lab.run = lambda *words: asyncio.to_thread(run_at, lab.api.node.url, *words)
        yield lab


async def states(lab, *words):
    code, stdout, stderr = await lab.loop(*words, "--json")
    assert code == 0, stderr
    return {row["run"]: row["state"] for row in json.loads(stdout)["items"]}


def seeds_of(lab, work_type):
    return [item["config"]["seed"] for item in lab.seen if item["work_type"] == work_type]


async def test_each_seed_plays_and_trains_differently_and_a_repeat_starts_only_the_missing_ones(lab):
    await lab.loop("start", "toy:a", "--seeds", "2", *SMALL)
    await lab.work()
    assert await states(lab, "start", "toy:a", "--seeds", "2", *SMALL, "--wait") == {
        "toy_2p:a-seed1": "done",
        "toy_2p:a-seed2": "done",
    }
    assert [*(await states(lab, "start", "toy:a", "--seeds", "3", *SMALL)).values()] == ["done", "done", "started"]
    await lab.work()
    assert len(set(seeds_of(lab, "training"))) == len(seeds_of(lab, "training")) == 3
    assert len(set(seeds_of(lab, "selfplay"))) == len(seeds_of(lab, "selfplay")) >= 3

    assert [*(await states(lab, "start", "toy:a", "--all-seeds", *SMALL)).values()] == ["started"] * 3
    await lab.work()
    groups, _ = await lab.compare()
    assert (len(groups["a"]["results"]), groups["a"]["generation"]) == (3, 2)


async def test_forks_count_up_from_a_given_seed(lab):
    await lab.train("parent")
    for _ in range(2):
        await states(lab, "start", "toy:b", "--seeds", "2", "from=toy:parent@1", "seed=40", *SMALL)
    await lab.work()
    comparison = await lab.get("/training/experiments?config=toy&names=b")
    assert [(run["seed"], run["group"], run["generations"]) for run in comparison["experiments"]] == [
        (40, "b", 2),
        (41, "b", 2),
    ]


async def test_one_command_steers_all_seeds_of_one_variant_or_of_all(lab):
    runs = [f"toy_{players}p:e-seed{number}" for players in (2, 3) for number in (1, 2)]
    assert [*await states(lab, "start", "toy:e", "--seeds", "2", "--all-variants", "endless=true")] == runs
    await lab.loop("start", "toy:else", "--seeds", "1", "endless=true")
    assert (await lab.loop("pause", "toy:e"))[2] == Naming("--all-seeds", runs[0])
    assert (await lab.loop("pause", "toy:e", "--all-seeds"))[2] == Naming("toy_3p", "--all-variants")
    assert (await lab.loop("pause", "toy:e-seed1"))[2] == Naming(runs[1], "pause toy:e --all-variants --all-seeds")
    assert await states(lab, "pause", "toy_3p:e", "--all-seeds") == dict.fromkeys(runs[2:], "paused")
    everything = ("toy:e", "--all-seeds", "--all-variants")
    assert [*await states(lab, "set", *everything, "num_games=50")] == runs
    assert await states(lab, "resume", *everything) == dict.fromkeys(runs, "running")
    assert await states(lab, "cancel", *everything) == dict.fromkeys(runs, "cancelled")
    assert [loop.key for loop in lab.tables.loops.values() if not loop.has_ended] == ["toy_2p:else-seed1"]


async def test_seeds_need_no_name_and_bad_requests_start_nothing(lab):
    assert (await lab.loop("start", "toy:a-seed2", "--seeds", "2"))[2] == Naming("a-seed2", "--seeds")
    assert (await lab.loop("start", "toy:a", "--seeds", "2", "--all-seeds"))[2] == Naming("--seeds", "--all-seeds")
    assert "selects no loop" in (await lab.loop("start", "toy:a", "--all-seeds"))[2]
    assert "tyo" in (await lab.loop("start", "tyo:a", "--seeds", "2"))[2]
    assert not lab.tables.loops
    assert [*await states(lab, "start", "toy", "--seeds", "2", "num_players=3")] == ["toy_3p:seed1", "toy_3p:seed2"]
    assert [*await states(lab, "cancel", "toy", "--all-seeds")] == ["toy_3p:seed1", "toy_3p:seed2"]
    assert [*await states(lab, "start", "hex5:h", "--seeds", "1")] == ["hex5_2p:h-seed1"]


async def group_runs(lab):
    return {name: len(group["runs"]) for name, group in (await lab.compare())[0].items()}


@pytest.mark.parametrize("settings", [(), ("from=toy:parent@1",), ("games_from=parent",), ("model=toy:parent@1",)])
async def test_added_seeds_get_the_settings_and_the_length_of_their_group(lab, settings):
    await lab.train("parent")
    for selector in ("--seeds=1", "--all-seeds"):
        start = [word for word in settings if selector != "--all-seeds" or word.startswith("games_from")]
        await states(lab, "start", "toy:a", selector, 'params={"rate": 9}', *SMALL, *start)
        await lab.work()
    assert [*(await states(lab, "start", "toy:a", "--seeds", "2")).values()] == ["done", "started"]
    await lab.work()
    assert await group_runs(lab) == {"a": 2, "parent": 1}
    first, added = (await lab.get("/training/experiments?config=toy&names=a"))["experiments"]
    assert (added["params"]["rate"], added["generations"]) == (9, first["generations"])


async def test_an_added_seed_that_would_differ_is_refused_with_the_difference(lab):
    await states(lab, "start", "toy:a", "--seeds", "1", 'params={"rate": 9}', *SMALL)
    await lab.work()

    async def refusal(*settings):
        code, stdout, _ = await lab.loop("start", "toy:a", "--seeds", "2", *settings, "--json")
        assert code != 0 and len({loop.key for loop in lab.tables.loops.values()}) == 1
        return json.loads(stdout)["items"][1]["error"]

    assert await refusal('params={"rate": 3, "depth": 2}', "num_games=20") == Naming(
        "params.rate is 3 instead of 9", "num_games is 20 instead of 10"
    )
    await lab.add(agents="[random]", players="[2, 3]", train='{command: [learn, "{files_list}", "{model}"]}')
    assert "version is 2 instead of 1" in await refusal()
    await lab.train("a-seed1", params={"rate": 5})
    assert "params.rate from 9 to 5" in await refusal()


async def test_seeds_start_and_are_added_on_every_board(lab):
    await lab.add(name="discs", agents="[random]", params="{rate: 1, size: 1}", boards="{a: {size: 7}, b: {size: 8}}")
    runs = [f"discs.{board}_2p:e-seed{number}" for board in "ab" for number in (1, 2)]
    await states(lab, "start", "discs:e", "--seeds", "1", "--all-variants", "endless=true", 'params={"rate": 9}')
    started = await states(lab, "start", "discs:e", "--seeds", "2", "--all-variants")
    assert started == dict(zip(runs, ["running", "started"] * 2, strict=True))
    for board in "ab":
        [group] = (await lab.get(f"/training/experiments?config=discs.{board}"))["groups"]
        assert group["runs"] == ["e-seed1", "e-seed2"]
    assert [*await states(lab, "cancel", "discs:e", "--all-seeds", "--all-variants")] == runs
    assert "--all-variants" in (await lab.run("delete", "discs:e", "--all-seeds", "--yes"))[2]
    deleted = json.loads((await lab.run("delete", "discs:e", "--all-seeds", "--all-variants", "--yes", "--json"))[1])
    assert [row["run"] for row in deleted["runs"]] == runs


async def test_a_command_that_gets_a_group_names_its_runs_and_delete_takes_them_all(lab, monkeypatch):
    await lab.train_seeds("a", (500, 510))
    await lab.train("ab-seed1")
    for command in (
        "delete toy:a --dry-run",
        "elo match toy:a toy:ab-seed1",
        "elo progress toy:a",
        "elo compare toy:a@1 toy:ab-seed1@1",
        "model list toy:a",
        "model download toy:a",
        "dataset show toy:a",
        "loop start toy:fork from=toy:a@1",
        "loop start toy:big games_from=a",
    ):
        code, _, stderr = await lab.run(*command.split())
        assert code != 0 and stderr == Naming("group of seeds", "toy_2p:a-seed1, toy_2p:a-seed2"), command
    monkeypatch.setattr("ringraft.training.requests.variants.NAMES_SHOWN", 1)
    assert "toy_2p:a-seed1 and 2 more" in (await lab.run("delete", "toy:typo", "--dry-run"))[2]
    assert "selects no run" in (await lab.run("delete", "toy:a", "toy:typo", "--all-seeds", "--yes"))[2]
    assert (await lab.run("delete", "toy:a", "--all-seeds", "--yes"))[0] == 0
    assert await group_runs(lab) == {"ab-seed1": 1}


def unfinished(lab):
    return sorted(loop.key for loop in lab.tables.loops.values() if not loop.has_ended)


async def test_a_seed_that_still_runs_gets_no_second_loop(lab):
    await states(lab, "start", "toy:a", "--seeds", "2", *SMALL)
    await control(lab.api.node)
    await lab.loop("cancel", "toy:a-seed1")
    await archive(lab.api.node)
    assert [*(await states(lab, "start", "toy:a", "--all-seeds", *SMALL)).values()] == ["started", "running"]
    assert unfinished(lab) == ["toy_2p:a-seed1", "toy_2p:a-seed2"]


async def test_a_selection_has_every_unfinished_loop_of_a_run(lab):
    for _ in range(2):
        await lab.post("/loop/start", board_type="toy", name="a", generations=5)
    await control(lab.api.node)
    for command, state in (("status", "running"), ("pause", "paused"), ("cancel", "cancelled")):
        rows = json.loads((await lab.loop(command, "toy", "--all-runs", "--json"))[1])["items"]
        assert [row["state"] for row in rows] == [state] * 2
    assert not unfinished(lab)


async def test_only_a_command_that_names_a_loop_overrules_its_own_stop(lab):
    await states(lab, "start", "toy:a", "--seeds", "3", "endless=true")
    fallen, failed, _ = sorted(lab.tables.loops.values(), key=lambda loop: loop.key)
    stop = StopLoop(fallen.loop_id, revision_of(lab.tables, fallen.key, fallen), StopCause.COLLAPSE, "it has collapsed")
    failure = FailLoop(failed.loop_id, revision_of(lab.tables, failed.key, failed), "it has crashed", "", "")
    for op in (stop, failure):
        assert isinstance(lab.api.node.cluster.append(Command(op)), Done)
    await lab.loop("pause", "toy", "--all-runs")
    code, stdout, stderr = await lab.loop("resume", "toy", "--all-runs", "--json")
    assert (code, [row["state"] for row in json.loads(stdout)["items"]]) == (0, ["paused", "failed", "running"])
    assert stop_cause(lab.tables.loops[fallen.loop_id]) is StopCause.COLLAPSE
    assert stderr == Naming(fallen.key, "collapsed", failed.key)
    advised = stderr.rpartition("ringraft loop ")[2].split()
    assert await states(lab, *advised) == {fallen.key: "running", failed.key: "running"}


async def test_a_reverted_change_of_the_code_is_no_change(lab):
    await states(lab, "start", "toy:a", "--seeds", "1", *SMALL)
    await lab.work()
    await lab.add(agents="[random]", players="[2, 3]", train='{command: [learn, "{files_list}", "{model}"]}')
    await lab.add(agents="[random]", players="[2, 3]")
    assert lab.tables.games["toy"].version == 3
    assert [*(await states(lab, "start", "toy:a", "--seeds", "2")).values()] == ["done", "started"]
    await lab.work()
    assert await group_runs(lab) == {"a": 2}


async def test_the_advice_to_add_seeds_works_after_a_new_version(lab):
    await lab.train_seeds("a", [500, 600], params={"rate": 1})
    await lab.train_seeds("b", [510, 610], params={"rate": 2})
    await lab.add(agents="[random]", players="[2, 3]", train='{command: [learn, "{files_list}", "{model}"]}')
    advised = re.findall("`ringraft ((?:game|loop) .*?)`", (await lab.compare())[1]["detail"])
    for command in advised:
        code, _, stderr = await lab.run(*command.split())
        assert code == 0, stderr
    assert {key.partition(":")[2][0] for key in unfinished(lab)} == {"a", "b"}
