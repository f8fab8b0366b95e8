"""The ``elo`` commands in a game for points, in which the run with the higher Elo earns less."""

import asyncio
import csv
import json
import shlex

import pytest

from ringraft.games import points
from tests.api.training.seeded_runs import SMALL, Lab, open_lab

MATCH = '{command: [match, "{candidate}", "{opponent}", "{seed}"], deals_per_round: 50}'
SETTINGS = SMALL | {"judge_games": 400, "rating_share": 0}
LEADS = {"timid": 0.24, "bold": 1.21}


def result_of(lab, candidate, opponent, games):
    """Only a bold model's rounds depend much on luck."""
    lead = lab.strengths.get(candidate, 0) - lab.strengths.get(opponent, 0)
    luck = 3 if max(lab.strengths.get(agent, 0) for agent in (candidate, opponent)) > 1 else 0.1
    return points.result_of(([lead + luck * (-1) ** number], [0]) for number in range(games))


@pytest.fixture
async def lab(tmp_path, monkeypatch):
    monkeypatch.setattr(Lab, "result_of", result_of)
    async with open_lab(tmp_path, points="true", match=MATCH) as lab:
        yield lab


@pytest.fixture
def elo(lab, run_at):
    async def elo(line):
        _, stdout, stderr = await asyncio.to_thread(run_at, lab.api.node.url, "elo", *line.split())
        return stdout if "--json" in line or "csv" in line else stdout + stderr

    return elo


async def train(lab, name, lead, **settings):
    await lab.post("/loop/start", board_type="toy", name=name, **SETTINGS | settings)
    report = await lab.report(await lab.until(lambda item: item["work_type"] == "training"))
    lab.strengths[report["result"]["model"]] = lead
    await lab.post("/work/complete", **report)
    await lab.work()


async def test_runs_are_ranked_and_judged_by_their_lead_in_points(lab, elo):
    for name, lead in LEADS.items():
        await train(lab, name, lead)
    comparison = json.loads(await elo("compare toy --json"))
    bold, timid = comparison["experiments"]
    assert timid["elo"] > bold["elo"] + 200 and comparison["verdict"]["top"] == "bold"
    assert [run["points"]["lead"]["value"] for run in (timid, bold)] == list(LEADS.values())
    heading, first, *_ = (text := await elo("compare toy")).splitlines()
    assert heading.split()[:4] == ["NAME", "POINTS", "AHEAD", "ELO"] and first.split()[:2] == ["bold", "1.21"]
    assert "Not confirmed" in text and " Elo" not in text and "the lead over random" in text
    curves = csv.DictReader((await elo("compare toy --curves -o csv")).splitlines())
    assert [point["POINTS AHEAD"] for point in curves] == ["1.21", "0.24"]

    assert "plays 40,000 games, in 200 rounds" in await elo("match toy:timid toy:bold")
    await lab.work()
    text = await elo("compare toy")
    assert "bold is stronger. It leads timid by 0.97 points a game" in text
    assert "against bold (generation 1): -0.97 points a game" in text
    assert "POINTS AHEAD" in await elo("compare toy:timid@1 toy:bold@1")
    assert "+1.21/400" in await elo("matrix toy:bold") and "-0.97" in await elo("history toy")
    for line in ("matrix toy:bold -o csv", "history toy -o csv"):
        assert "1.21" in [row["POINTS AHEAD"][:4] for row in csv.DictReader((await elo(line)).splitlines())]


async def test_a_run_that_wins_its_matches_is_first_whatever_it_earns_against_the_anchor(lab, elo):
    for name, lead in (("a", 0.6), ("b", 0.4), ("c", 0.2)):
        await train(lab, name, lead)
    lab.strengths[lab.tables.best_model("toy_2p:c").hex()] = 0.9
    for rival in "ab":
        await lab.post("/training/match", config="toy", names=["c", rival])
    await lab.work()
    text = await elo("compare toy")
    assert text.splitlines()[1].startswith("c ") and "c is stronger. It leads a by 0.3 points" in text


async def test_groups_are_judged_by_their_lead_in_points(lab, elo):
    for rate, (name, lead) in enumerate(LEADS.items()):
        for seed in (1, 2, 3):
            await train(lab, f"{name}-seed{seed}", lead + (seed - 2) / 100, params={"rate": rate})
    groups, verdict = await lab.compare()
    assert [(name, group["mean"]["value"], group["agent"]) for name, group in groups.items()] == [
        ("bold", 1.21, "random"),
        ("timid", 0.24, "random"),
    ]
    assert verdict["state"] == "unconfirmed" and "leads timid by 0.97 (" in verdict["detail"]
    await elo("match toy:bold-seed2@1 toy:timid-seed2@1")
    await lab.work()
    text = await elo("compare toy")
    assert "bold is stronger" in text and "MEAN" not in text and " Elo" not in text


async def test_groups_are_compared_at_a_generation_that_all_have_measured(lab, elo, run_at):
    """Only the shorter runs end with a milestone at generation 8, and the others are better at each generation."""
    for rate, (name, gain, generations) in enumerate([("old", 0.10, 8), ("new", 0.11, 10)]):
        for seed in (1, 2):
            settings = SETTINGS | {"generations": generations, "gate": False, "params": {"rate": rate}}
            await lab.post("/loop/start", board_type="toy", name=f"{name}-seed{seed}", **settings)
            for number in range(1, generations + 1):
                report = await lab.report(await lab.until(lambda item: item["work_type"] == "training"))
                lab.strengths[report["result"]["model"]] = gain * number + seed / 1000
                await lab.post("/work/complete", **report)
            await lab.work()
    groups, verdict = await lab.compare()
    assert verdict["top"] == "new" and {group["generation"] for group in groups.values()} <= {6, 7}
    runs = json.loads(await elo("compare toy --json"))["experiments"]
    assert [run["points_generation"] for run in runs] == [run["rated_generation"] for run in runs]
    while "gauntlet" in (verdict["warning"] or ""):
        command = shlex.split(verdict["warning"].split("`")[1])[1:]
        assert (await asyncio.to_thread(run_at, lab.api.node.url, *command))[0] == 0
        await lab.work()
        groups, later = await lab.compare()
        assert later["warning"] != verdict["warning"]
        verdict = later
    assert verdict["top"] == "new" and {group["generation"] for group in groups.values()} == {8}


@pytest.mark.parametrize("words", ["toy:bold random", "random toy:bold@1"])
async def test_a_match_against_a_fixed_agent_is_answered_with_the_command_that_plays_it(lab, elo, run_at, words):
    await train(lab, "bold", 1.21)
    command = (await elo(f"match {words}")).partition("play it with: ringraft ")[2].partition(" --wait")[0]
    code, _, stderr = await asyncio.to_thread(run_at, lab.api.node.url, *shlex.split(command))
    assert code == 0, stderr
    config = (await lab.claim())["config"]
    assert (config["candidate"], config["opponent"]) == (lab.tables.best_model("toy_2p:bold").hex(), "random")
    assert "no game" in await elo("match tyo:bold random")


async def test_the_run_without_a_name_is_named_in_words(lab, elo):
    await lab.post("/loop/start", board_type="toy", **SETTINGS)
    await lab.work()
    await train(lab, "bad", -0.5)
    await elo("match toy toy:bad")
    await lab.work()
    text = await elo("compare toy")
    assert "Match of the unnamed run (generation 1) against" in text and "\nThe unnamed run is stronger." in text
