"""Campaigns, schedules and priorities over REST."""

from __future__ import annotations

from typing import Any

import pytest

from ringraft import __version__
from ringraft.api.work import campaigns
from ringraft.auth.principals import ANYBODY
from ringraft.base.schema import Checker
from ringraft.games.arguments import GAMES_MAX
from ringraft.state.commands import RegisterNode, SetFactors
from ringraft.state.model import Command
from ringraft.training.builtin.arguments import MATCH
from tests.api.fake_node import ApiClient, FakeCluster, one_node

GAMES = {"campaign_id": "games", "work_type": "selfplay", "config": {"board_type": "hex8"}, "target": 25}


async def test_a_campaign_through_a_follower_is_made_once_claimed_and_done(cluster: FakeCluster) -> None:
    async with ApiClient(cluster.nodes["n1"]) as leader, ApiClient(cluster.nodes["n2"]) as follower:
        key = {"Idempotency-Key": "k"}
        for api in (follower, leader):
            status, body, _ = await api.post("/campaigns", GAMES, headers=key)
            made = {"status": "created", "campaign_id": "games", "warnings": ["no worker is registered yet"]}
            assert (status, body) == (200, made)
        assert (await leader.post("/campaigns", GAMES))[1]["status"] == "exists"
        assert (await leader.post("/campaigns", {**GAMES, "target": 7}))[0] == 409
        counts = []
        while (work := (await follower.post("/work/claim", {"node_id": "w1"}))[1]["work"]) is not None:
            assert (work["campaign"], work["config"]["board_type"]) == ("games", "hex8")
            counts.append(work["config"]["num_games"])
            token = {"work_id": work["work_id"], "token": work["lease"]["token"]}
            assert (await leader.post("/work/complete", token))[0] == 200
        assert counts == [10, 10, 5]
        _, body, _ = await follower.get("/campaigns/games")
        assert (body["state"], body["done"], body["open"], body["left"]) == ("DONE", 25, 0, 0)
        assert body["items"] == {"minted": 3, "live": 0, "completed": 3, "failed": 0}
        status, body, _ = await follower.get("/campaigns")
        assert [one["campaign_id"] for one in body["items"]] == ["games"] and body["next_cursor"] is None
        assert (await leader.post("/campaigns/games/pause"))[1]["code"] == "already_final"


async def test_a_campaign_reports_the_progress_of_its_sprt(cluster: FakeCluster) -> None:
    match = {"board_type": "hex8", "candidate": "mcts-64", "opponent": "mcts-16"}
    order = {"campaign_id": "better", "work_type": "evaluation", "config": match, "stop": {"sprt": {"elo1": 100}}}
    async with ApiClient(cluster.nodes["n1"]) as api:
        assert (await api.post("/campaigns", {**order, "item_units": 20}))[0] == 200
        before = (await api.get("/campaigns/better"))[1]["stop"]["sprt"]
        work = (await api.post("/work/claim", {"node_id": "w1"}))[1]["work"]
        token = {"work_id": work["work_id"], "token": work["lease"]["token"]}
        won = {"opponent": "mcts-16", "wins": 18, "draws": 0, "losses": 2, "errors": 0}
        assert (await api.post("/work/complete", {**token, "result": won}))[0] == 200
        after = (await api.get("/campaigns/better"))[1]["stop"]["sprt"]
    asked = {"elo0": 0, "elo1": 100, "alpha": 0.05, "beta": 0.05, "bounds": [-2.9444, 2.9444]}
    assert (before.pop("games_left"), after.pop("games_left")) == (109, 0)
    asked["elo_model"] = "logistic"
    assert before == {**asked, "llr": 0.0, "decision": "undecided"} and str(before["llr"]) == "0.0"
    assert after == {**asked, "llr": after["llr"], "decision": "better"} and after["llr"] == pytest.approx(
        3.788, abs=0.005
    )


async def test_a_campaign_is_paused_resumed_retargeted_and_cancelled(cluster: FakeCluster) -> None:
    claim = {"node_id": "w1", "unit_s": {"selfplay/hex8_2p": 300}}
    async with ApiClient(cluster.nodes["n2"]) as api:
        await api.post("/campaigns", GAMES)
        assert (await api.post("/campaigns/games/pause"))[1] == {"status": "paused", "campaign_id": "games"}
        assert (await api.post("/work/claim", claim))[1]["items"] == []
        assert (await api.post("/campaigns/games/resume"))[0] == 200
        _, body, _ = await api.post("/work/claim", claim)
        assert body["work"]["config"]["num_games"] == 2, "two games of 300 s take ten minutes"
        assert (await api.post("/campaigns/games/target", {"target": None}))[1]["status"] == "set"
        assert (await api.post("/campaigns/GAMES/cancel"))[1] == {
            "status": "cancelled", "campaign_id": "games", "count": 1
        }  # fmt: skip
        _, body, _ = await api.get("/campaigns/games")
        assert (body["state"], body["target"], body["why"]) == ("CANCELLED", None, "cancelled by admin")
        assert campaigns._cancel("games", ANYBODY).why == "", "without a secret nobody is named"
        assert (await api.get("/campaigns/nobody"))[1]["code"] == "not_found"


@pytest.mark.parametrize(
    ("wrong", "pointer"),
    [
        ({"training": {"min_games": 5}}, "/training"),
        ({"target": 0}, "/target"),
        ({"stop": {"sprt": {"alpha": 0.7}}}, "/stop/sprt/alpha"),
        ({"shares": 3}, "/shares"),
        ({"work_type": "training", "config": {}}, "/config"),
        ({"item_units": 5001}, "/item_units"),
        ({"work_type": "tournament", "item_units": 2}, "/item_units"),
        ({"config": {"board_type": "hex8", "seed": 5}}, "/config/seed"),
    ],
)
async def test_an_invalid_campaign_names_its_faulty_field(wrong: dict[str, Any], pointer: str) -> None:
    async with one_node() as node, ApiClient(node) as api:
        status, body, _ = await api.post("/campaigns", {**GAMES, **wrong})
        assert status == 422
        assert body["errors"][0]["pointer"] == pointer


async def test_campaign_items_fit_their_executor_and_invalid_configs_get_warnings() -> None:
    async with one_node() as node, ApiClient(node) as api:
        seats = {"board_type": "hex8", "seats": ["random", "mcts-8"]}
        _, made, _ = await api.post("/campaigns", {"work_type": "tournament", "config": seats, "campaign_id": "t"})
        assert made["warnings"] == ["no worker is registered yet"]
        _, claimed, _ = await api.post("/work/claim", {"node_id": "w1"})
        assert Checker(MATCH).faults(claimed["work"]["config"]) == [], "a match has no number of games"
        assert (await api.get("/campaigns/t"))[1]["unit"] == "item"
        _, made, _ = await api.post(
            "/campaigns", {"work_type": "selfplay", "config": {"board_type": "chess", "sims": 1}}
        )
        assert "/config/sims" in made["warnings"][1] and "selfplay executor would refuse" in made["warnings"][1]
        _, claimed, _ = await api.post("/work/claim", {"node_id": "w1", "unit_s": {"selfplay/chess_2p": 0.001}})
        assert claimed["work"]["config"]["num_games"] == GAMES_MAX


async def test_a_training_campaign_takes_its_defaults_from_the_settings(cluster: FakeCluster) -> None:
    async with ApiClient(cluster.nodes["n1"]) as api:
        body = {"campaign_id": "t", "work_type": "training", "config": {"board_type": "hex8"}}
        assert (await api.post("/campaigns", {**body, "training": {"window": 3}}))[0] == 200
        _, found, _ = await api.get("/campaigns/t")
        rule = {"min_games": 2000, "cooldown_s": 600, "window": 3, "new_games": 0, "files": 0}
        assert (found["training"], found["unit"], found["target"]) == (rule, "training", None)


async def test_a_schedule_is_created_run_and_deleted(cluster: FakeCluster) -> None:
    nightly = {"schedule_id": "nightly", "cron": "0 3 * * *", "time_zone": "Europe/Berlin",
               "item": {"work_type": "data_sync", "config": {"all": True}}}  # fmt: skip
    async with ApiClient(cluster.nodes["n1"]) as leader, ApiClient(cluster.nodes["n2"]) as follower:
        assert (await follower.post("/schedules", nightly))[1] == {"status": "created", "schedule_id": "nightly"}
        _, found, _ = await follower.get("/schedules/nightly")
        assert found["item"]["work_type"] == "sync" and found["next_at"] is not None
        assert (await leader.post("/schedules/nightly/pause"))[1]["status"] == "paused"
        assert (await leader.get("/schedules/nightly"))[1]["next_at"] is None
        assert (await follower.post("/schedules/nightly/resume"))[1]["status"] == "resumed"
        _, body, _ = await follower.post("/schedules/nightly/run")
        assert body["status"] == "fired"
        assert (await leader.get(f"/work/item/{body['work_id']}"))[1]["work_type"] == "sync"
        _, found, _ = await leader.get("/schedules")
        assert found["items"][0]["counts"] == {"fired": 1, "skipped": 0, "missed": 0, "refused": 0}
        status, body, _ = await follower.request("DELETE", "/schedules/nightly")
        assert (status, body) == (200, {"status": "deleted", "schedule_id": "nightly"})
        assert (await leader.get("/schedules/nightly"))[0] == 404


@pytest.mark.parametrize(
    ("wrong", "pointer"),
    [
        ({"cron": "every day"}, "/cron"),
        ({"cron": "0 3 * * *", "time_zone": "Mars/Olympus"}, "/time_zone"),
        ({"every_s": 0.5}, "/every_s"),
        ({}, ""),
        ({"every_s": 60, "item": {"work_type": "sync", "work_id": "fixed"}}, "/item/work_id"),
    ],
)
async def test_an_invalid_schedule_names_its_faulty_field(wrong: dict[str, Any], pointer: str) -> None:
    async with one_node() as node, ApiClient(node) as api:
        status, body, _ = await api.post("/schedules", {"item": {"work_type": "sync"}, **wrong})
        assert status == 422
        assert body["errors"][0]["pointer"] == pointer


async def test_priorities_show_the_points_and_take_the_curriculum(cluster: FakeCluster) -> None:
    points = (("curriculum", 150), ("velocity", 0), ("freshness", 300), ("gpu", 200))
    cluster.append(Command(SetFactors((("selfplay", 60),), (("hex8_2p", 28, points), ("hex8_3p", 9, ())))))
    async with ApiClient(cluster.nodes["n2"]) as api:
        await api.post("/work/weights", {"configs": {"hex8_3p": 90}})
        assert (await api.post("/priorities", {"curriculum": {"hex8_2p": 0.9}}))[1] == {"status": "set", "count": 1}
        _, body, _ = await api.get("/priorities")
        assert [(row["config"], row["weight"], row["is_overridden"]) for row in body["items"]] == [
            ("hex8_3p", 90, True), ("hex8_2p", 28, False)
        ]  # fmt: skip
        assert body["items"][1]["points"] == dict(points) and body["items"][1]["total"] == 650
        assert (body["types"], body["curriculum"]) == ({"selfplay": 60}, {"hex8_2p": 0.9})
        [warning] = (await api.post("/work/weights", {"configs": {"hex8_3p": 10}}))[1]["warnings"]
        assert "the factors of ringraft priorities weigh hex8_3p" in warning


async def test_a_campaign_names_the_job_that_is_in_its_way(cluster: FakeCluster) -> None:
    async with ApiClient(cluster.nodes["n1"]) as api:
        worker = RegisterNode("w1", 1, ("worker",), None, b"", (), __version__, slots=1)
        await cluster.nodes["n1"].replica.submit(Command(worker), deadline_s=5)
        await api.post("/work/add", {"work_id": "long", "work_type": "job"})
        await api.post("/work/claim", {"node_id": "w1"})
        await api.post("/campaigns", GAMES)
        assert "waits for the end of long" in (await api.get("/campaigns/games"))[1]["why"]
