"""``loop start --seeds`` and ``--all-seeds`` against an in-process node."""

import asyncio
import json

import pytest

from ringraft.cli.training import several_loops
from ringraft.client import plans
from tests.api.training.seeded_runs import open_lab
from tests.wording import Naming

SMALL = ("generations=1", "num_games=10", "gate=false", "final_games=2")


@pytest.fixture
async def lab(tmp_path, run_at, monkeypatch):
    monkeypatch.setattr(plans, "POLL_S", 0.01)
    monkeypatch.setattr(several_loops, "PAUSE_PER_LOOP_S", 0)
    async with open_lab(tmp_path, players="[2, 3]") as lab:
        lab.loop = lambda *words: asyncio.to_thread(run_at, lab.api.node.url, "loop", *words)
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
