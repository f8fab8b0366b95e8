"""Starting gauntlets and tournaments over REST, and reading their status while they run and afterwards."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

import pytest

from ringraft.archive.row import to_row
from ringraft.training.planners.planning import outcome_of
from tests.api.fake_node import ApiClient, FakeCluster
from tests.api.finishing import control, ok

MODEL = "ab" * 32
GAUNTLET = {"board_type": "hex5", "candidate": MODEL, "opponents": ["random", "mcts-16"]}
TOURNAMENT = {"board_type": "hex5", "agents": ["random", "mcts-4", "mcts-8"]}


def won(item: Mapping[str, Any]) -> dict[str, Any]:
    games = item["config"]["num_games"]
    return {"opponent": item["config"]["opponent"], "wins": games, "draws": 0, "losses": 0, "errors": 0}


async def work(
    api: ApiClient, result: Callable[[Mapping[str, Any]], dict[str, Any]], *, items_max: int = 10_000
) -> int:
    """Complete the pending items as a worker would, and return their number.

    Plan steps run their real planner. All other items get the value of ``result``.
    """
    done = 0
    await control(api.node.cluster.nodes["n1"])
    while done < items_max:
        _, claimed, _ = await api.post("/work/claim", {"node_id": "w1"})
        item = claimed["work"]
        if item is None:
            break
        body: dict[str, Any] = {"work_id": item["work_id"], "token": item["lease"]["token"]}
        if item["work_type"] == "plan":
            assert item["config"]["planner"] != "gauntlet"
            waited = [(await api.get(f"/work/item/{name}"))[1] for name in item["depends_on"]]
            step = outcome_of(item["work_id"], item["config"], {each["work_id"]: each for each in waited}, None)
            body |= {"result": step.result, "spawn": list(step.spawn), "then": step.then}
        else:
            body["result"] = result(item)
        status, answer, _ = await api.post("/work/complete", body)
        assert status == 200, answer
        done += 1
        await control(api.node.cluster.nodes["n1"])
    return done


async def test_a_gauntlet_from_start_to_verdict(cluster: FakeCluster) -> None:
    async with ApiClient(cluster.nodes["n2"]) as api:
        key = {"Idempotency-Key": "judge-1"}
        status, started, _ = await api.post("/gauntlet/start", GAUNTLET, headers=key)
        assert (status, started["status"]) == (200, "started")
        _, again, _ = await api.post("/gauntlet/start", GAUNTLET, headers=key)
        assert again == started
        where = f"/gauntlet/status?id={started['id']}"
        _, report, _ = await api.get(where)
        assert (report["id"], report["state"]) == (started["id"], "pending")
        await work(api, won, items_max=2)
        _, report, _ = await api.get(where)
        assert (report["state"], report["decision"], report["games"]) == ("running", "undecided", 40)
        assert report["items"] == {"COMPLETED": 1, "PENDING": 4}
        await work(api, won)
        _, report, _ = await api.get(where)
        assert (report["state"], report["passed"], report["losses"]) == ("done", True, 0)
        assert all(each["elo"]["low"] > 0 for each in report["opponents"])
        _, other, _ = await api.post("/gauntlet/start", GAUNTLET, headers={"Idempotency-Key": "judge-2"})
        assert other["id"] != started["id"]


async def test_a_tournament_from_start_to_table(cluster: FakeCluster) -> None:
    async with ApiClient(cluster.nodes["n1"]) as api:
        _, started, _ = await api.post("/tournament/start", TOURNAMENT)
        assert await work(api, lambda item: {"points": [1.0, 0.0]}) == 6 + 2
        _, report, _ = await api.get(f"/tournament/status?id={started['id']}")
        assert (report["state"], report["played"]) == ("done", 6)
        assert [each["points"] for each in report["standings"]] == [2, 2, 2]


async def test_an_invalid_plan_is_rejected_and_nothing_is_added(cluster: FakeCluster) -> None:
    async with ApiClient(cluster.nodes["n1"]) as api:
        status, problem, _ = await api.post("/gauntlet/start", {**GAUNTLET, "candidate": "random"})
        assert (status, problem["code"]) == (422, "invalid_field")
        assert "cannot play against itself" in problem["detail"]
        status, problem, _ = await api.post(
            "/gauntlet/start", {"board_type": "hex5", "num_players": 3, "candidate": "al"}
        )
        assert {fault["pointer"] for fault in problem["errors"]} == {"/num_players", "/candidate"}
        status, problem, _ = await api.post("/tournament/start", {**TOURNAMENT, "board_type": "maedn4"})
        assert "too few for 4 players" in problem["detail"]
        for path in ("/gauntlet/status?id=nobody", "/tournament/status?id=nobody"):
            status, problem, _ = await api.get(path)
            assert (status, problem["code"]) == (404, "not_found")
        _, items, _ = await api.get("/work/items")
        assert items["items"] == []


async def test_a_tournament_is_not_found_as_a_gauntlet(cluster: FakeCluster) -> None:
    async with ApiClient(cluster.nodes["n1"]) as api:
        _, started, _ = await api.post("/tournament/start", TOURNAMENT)
        status, _, _ = await api.get(f"/gauntlet/status?id={started['id']}")
        assert status == 404


async def test_a_cancelled_plan_is_reported_as_cancelled(cluster: FakeCluster) -> None:
    async with ApiClient(cluster.nodes["n1"]) as api:
        _, started, _ = await api.post("/tournament/start", TOURNAMENT)
        await api.post("/work/cancel", {"group": started["id"]})
        _, report, _ = await api.get(f"/tournament/status?id={started['id']}")
        assert report["state"] == "cancelled"


async def test_malformed_results_do_not_break_the_status(cluster: FakeCluster) -> None:
    odd: list[Any] = [[], "text", 7, {"next": 7}, {"next": "../../health"}, {"next": ["x"]}, {"next": "self"}]
    node = cluster.nodes["n1"]
    machine, node.archive = node.replica.machine, node.real_archive
    async with ApiClient(node) as api:
        for number, result in enumerate(odd):
            _, started, _ = await api.post(
                "/tournament/start", TOURNAMENT, headers={"Idempotency-Key": f"odd-{number}"}
            )
            _, claimed, _ = await api.post("/work/claim", {"node_id": "w1"})
            work_id, token = started["id"], claimed["work"]["lease"]["token"]
            sent = {"next": work_id} if result == {"next": "self"} else result
            await api.post("/work/complete", {"work_id": work_id, "token": token, "result": sent})
            status, report, _ = await api.get(f"/tournament/status?id={work_id}")
            assert (status, report["id"]) == (200, work_id), result
        await node.archive.add([to_row(item, machine.pack(item)) for item in machine.tables.items.after(-1)])
        status, listed, _ = await api.get("/tournament/list")
        assert (status, [row["state"] for row in listed.get("items", ())]) == (200, ["completed"] * len(odd))
        _, started, _ = await api.post("/gauntlet/start", GAUNTLET)
        await work(api, lambda item: {"opponent": "random", "wins": -1}, items_max=1)
        status, report, _ = await api.get(f"/gauntlet/status?id={started['id']}")
        assert (status, report["state"]) == (200, "running")
        assert (report["games"], report["errors"]) == (0, 20)
        assert "without wins, draws and losses" in report["first_error"]


async def test_plans_are_listed_once_each_with_the_unfinished_first(cluster: FakeCluster) -> None:
    node = cluster.nodes["n2"]
    machine, node.archive = node.replica.machine, node.real_archive
    async with ApiClient(node) as api:

        async def rows(path: str = "/gauntlet/list") -> list[tuple[str, str]]:
            await api.get("/work/status?consistency=linearizable")
            final = [item for item in machine.tables.items.after(-1) if item.is_final]
            await node.archive.add([to_row(item, machine.pack(item)) for item in final])
            status, page, _ = await api.get(path)
            assert status == 200, page
            return [(row["id"], row["state"]) for row in page["items"]]

        first = (await api.post("/gauntlet/start", GAUNTLET))[1]["id"]
        assert await rows() == [(first, "pending")]
        await work(api, won, items_max=2)
        assert await rows() == [(first, "running")]
        await work(api, won)
        # A campaign's gauntlet has an id of any form, and is in the group of the training that it evaluates.
        node.clock.advance_ms(10)
        config = {**GAUNTLET, "planner": "gauntlet"}
        await api.post("/work/add", {"work_id": "t1.1", "work_type": "plan", "group": "t1", "config": config})
        await work(api, won, items_max=0)
        node.clock.advance_ms(10)
        tournament = (await api.post("/tournament/start", TOURNAMENT))[1]["id"]
        cancelled = (await api.post("/gauntlet/start", GAUNTLET))[1]["id"]
        await api.post("/work/cancel", {"work_id": cancelled})
        assert await rows() == [("t1.1", "running"), (cancelled, "cancelled"), (first, "done")]
        assert await rows("/tournament/list") == [(tournament, "pending")]
        assert await rows("/loop/list") == []

        page = (await api.get("/gauntlet/list?limit=2"))[1]
        (last,) = (await api.get(f"/gauntlet/list?limit=2&cursor={page['next_cursor']}"))[1]["items"]
        assert (last["id"], last["decision"], last["board_type"], last["candidate"]) == (first, "better", "hex5", MODEL)
        assert (await api.get("/gauntlet/list?cursor=nonsense"))[0] == 422


@pytest.mark.parametrize(("fields", "state"), [({}, "COMPLETED"), ({"gauntlet": "../up"}, "FAILED")])
async def test_a_gauntlet_that_is_added_by_hand_is_the_leader_s_too(cluster: FakeCluster, fields, state) -> None:
    step = {"work_id": "mine", "work_type": "plan", "config": {**GAUNTLET, "planner": "gauntlet", **fields}}
    async with ApiClient(cluster.nodes["n1"]) as api:
        assert [(await ok(api.post("/work/add", step)))["status"] for _ in range(2)] == ["added", "exists"]
        assert (await ok(api.post("/work/claim", {"node_id": "w1"})))["work"] is None
        await control(api.node)
        assert (await ok(api.get("/work/item/mine")))["state"] == state
