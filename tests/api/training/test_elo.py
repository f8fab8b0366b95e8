"""The rating routes: results from items and external games, and their sync between voters."""

from __future__ import annotations

import threading
from collections.abc import AsyncIterator
from dataclasses import replace
from typing import Any

import pytest

from ringraft.api.training import elo
from ringraft.archive.row import to_row
from ringraft.auth.principals import Credentials, Principal, Role
from ringraft.duties.copying import results as result_sync
from ringraft.state.commands import Configure
from ringraft.state.model import FINAL, Command
from ringraft.training.history import results as results_module
from ringraft.training.history.results import Results
from ringraft.training.ratings.fit import rate_sums
from ringraft.training.ratings.results import GameResult
from tests.api.fake_node import SECRET, ApiClient, FakeCluster, FakeNode
from tests.waiting import HANG_S, until

A, B = "ab" * 32, "cd" * 32
RESULT = {"board_type": "hex5", "candidate": A, "opponent": "random", "wins": 9, "losses": 1}


@pytest.fixture
async def cluster() -> AsyncIterator[FakeCluster]:
    found = FakeCluster()
    roles = (Role.READER, Role.SUBMITTER, Role.WORKER, Role.PEER)
    credentials = Credentials(SECRET, {f"token-of-{role}": Principal(str(role), role) for role in roles})
    for name in ("n1", "n2", "n3"):
        await found.add_node(name, credentials=credentials)
    found.lead("n1")
    found.append(Command(Configure(found.nodes["n1"].settings.limits())))
    found.form()
    yield found
    await found.close()


def log(node: FakeNode) -> Results:
    assert node.results is not None
    return node.results


async def archive(*nodes: FakeNode) -> None:
    """Store all finished items in the archive, as the archive backlog does."""
    for node in nodes:
        machine = node.replica.machine
        final = [item for item in machine.tables.items.values() if item.state in FINAL]
        assert node.real_archive is not None
        await node.real_archive.store([to_row(item, machine.pack(item)) for item in final], [], machine.index)


async def done(api: ApiClient, item: dict[str, Any], result: dict[str, Any]) -> None:
    _, added, _ = await api.post("/work/add", item)
    _, claimed, _ = await api.post("/work/claim", {"node_id": "w1"})
    body = {"work_id": added["work_id"], "token": claimed["work"]["lease"]["token"], "result": result}
    status, answer, _ = await api.post("/work/complete", body)
    assert status == 200, answer


async def board(api: ApiClient, config: str) -> list[dict[str, Any]]:
    status, answer, _ = await api.get(f"/elo/leaderboard?config={config}")
    assert status == 200, answer
    items: list[dict[str, Any]] = answer["items"]
    return items


async def test_an_evaluation_result_is_on_every_voters_leaderboard(cluster: FakeCluster) -> None:
    async with ApiClient(cluster.nodes["n1"]) as api, ApiClient(cluster.nodes["n3"]) as other:
        config = {"board_type": "hex5", "candidate": A, "opponent": "random", "simulations": 16}
        await done(api, {"work_type": "evaluation", "config": config}, {"wins": 30, "draws": 0, "losses": 10})
        config = {"board_type": "hex5", "candidate": f"{A}@16", "opponent": "mcts-8"}
        await done(api, {"work_type": "gauntlet", "config": config}, {"wins": 5, "draws": 1, "losses": 4})
        await archive(*cluster.nodes.values())
        rows = await board(api, "hex5_2p")
        assert rows == await board(other, "hex5_2p")
        by_agent = {row["agent"]: row for row in rows}
        assert by_agent.keys() == {f"{A}@16", "random", "mcts-8"}
        own = by_agent[f"{A}@16"]
        assert (own["model"], own["simulations"], own["games"], own["wins"]) == (A, 16, 50, 35)
        assert own["error"] > 0 and own["method"] == "bradley_terry"
        assert own["first_at"] == by_agent["random"]["first_at"] <= by_agent["mcts-8"]["first_at"]
        assert (by_agent["random"]["elo"], by_agent["random"]["is_pinned"]) == (400, True)


async def test_external_games_are_recorded_once(cluster: FakeCluster) -> None:
    async with ApiClient(cluster.nodes["n2"]) as api, ApiClient(cluster.nodes["n1"]) as leader:
        body = {**RESULT, "result_id": "match-7"}
        key = {"Idempotency-Key": "k"}
        _, first, _ = await api.post("/elo/result", body, headers=key)
        assert first["status"] == "added"
        _, again, _ = await api.post("/elo/result", body, headers=key)
        assert again == first
        _, by_name, _ = await leader.post("/elo/result", body)
        assert by_name == {"status": "exists", "work_id": first["work_id"]}
        status, problem, _ = await api.post("/elo/result", {**body, "wins": 8})
        assert (status, problem["code"]) == (409, "work_id_taken")
        status, problem, _ = await api.post("/elo/result", {**RESULT, "wins": 8}, headers=key)
        assert (status, problem["code"]) == (422, "idempotency_mismatch")
        # The leader has the result at once. The other voters have it once they archive the item.
        assert [row["games"] for row in await board(leader, "hex5_2p")] == [10, 10]
        await archive(*cluster.nodes.values())
        assert await board(api, "hex5_2p") == await board(leader, "hex5_2p")
        _, item, _ = await api.get(f"/work/item/{first['work_id']}")
        assert (item["state"], item["work_type"]) == ("COMPLETED", "elo_result")


async def test_a_result_id_is_recognised_after_its_item_is_retired(cluster: FakeCluster) -> None:
    body = {**RESULT, "result_id": "match-7"}
    async with ApiClient(cluster.nodes["n1"]) as api:
        _, first, _ = await api.post("/elo/result", body)
        await archive(*cluster.nodes.values())
        cluster.clock.advance_ms(4_000_000)
        await api.post("/work/add", {"work_type": "selfplay"})
        assert cluster.nodes["n1"].replica.machine.tables.item(first["work_id"]) is None
        _, again, _ = await api.post("/elo/result", body)
        assert again["status"] == "exists"
        status, problem, _ = await api.post("/elo/result", {**body, "draws": 1})
        assert (status, problem["code"]) == (409, "work_id_taken")
        assert [row["games"] for row in await board(api, "hex5_2p")] == [10, 10]


async def test_three_player_games_are_rated_separately(cluster: FakeCluster) -> None:
    async with ApiClient(cluster.nodes["n1"]) as api:
        await api.post("/elo/result", {**RESULT, "board_type": "go9"})
        for number in range(12):
            seats = [[A, B, "random"], [B, "random", A], ["random", A, B]][number % 3]
            points = [{A: 3, B: 2, "random": 1}[seat] for seat in seats]
            status, answer, _ = await api.post(
                "/elo/result", {"board_type": "maedn", "num_players": 3, "seats": seats, "points": points}
            )
            assert status == 200, answer
        rows = await board(api, "maedn3_3p")
        assert [row["agent"] for row in rows] == [f"{A}@32", f"{B}@32", "random"]
        assert (rows[0]["games"], rows[0]["wins"], rows[0]["method"]) == (12, 12, "openskill")
        assert (rows[2]["elo"], rows[2]["error"], rows[2]["is_pinned"]) == (400, 0, True)
        assert len(await board(api, "go9_2p")) == 2
        _, everything, _ = await api.get("/elo/leaderboard?limit=4")
        assert [row["config"] for row in everything["items"]] == ["go9_2p"] * 2 + ["maedn3_3p"] * 2
        _, rest, _ = await api.get(f"/elo/leaderboard?limit=4&cursor={everything['next_cursor']}")
        assert [row["rank"] for row in rest["items"]] == [3]
        assert rest["next_cursor"] is None


async def test_one_seat_against_three_is_even_with_a_quarter_of_the_wins(cluster: FakeCluster) -> None:
    async with ApiClient(cluster.nodes["n1"]) as api:
        await api.post("/elo/result", {**RESULT, "board_type": "toy_4p", "wins": 100, "losses": 300})
        assert [row["elo"] for row in await board(api, "toy_4p")] == pytest.approx([400, 400], abs=3)


async def test_history_pages_from_the_newest(cluster: FakeCluster) -> None:
    async with ApiClient(cluster.nodes["n1"]) as api:
        for number in range(5):
            cluster.clock.advance_ms(1000)
            await api.post("/elo/result", {**RESULT, "result_id": f"m{number}", "draws": number})
        _, first, _ = await api.get("/elo/history?limit=3")
        assert [row["draws"] for row in first["items"]] == [4, 3, 2]
        assert first["items"][0]["agents"] == [f"{A}@32", "random"]
        _, rest, _ = await api.get(f"/elo/history?limit=3&cursor={first['next_cursor']}")
        assert ([row["draws"] for row in rest["items"]], rest["next_cursor"]) == ([1, 0], None)
        _, other, _ = await api.get("/elo/history?config=hex8_2p")
        assert other["items"] == []


async def test_a_game_against_oneself_is_recorded_but_not_rated(cluster: FakeCluster) -> None:
    async with ApiClient(cluster.nodes["n1"]) as api:
        status, _, _ = await api.post("/elo/result", {**RESULT, "opponent": f"{A}@32"})
        assert status == 200
        _, rows, _ = await api.get("/elo/history")
        assert [row["is_rated"] for row in rows["items"]] == [False]
        assert await board(api, "hex5_2p") == []


async def test_a_voter_that_lacks_results_pulls_them(cluster: FakeCluster) -> None:
    n1, n2, n3 = cluster.nodes.values()
    async with ApiClient(n1) as api, ApiClient(n3) as behind:
        for number in range(7):
            await api.post("/elo/result", {**RESULT, "result_id": f"m{number}", "draws": number})
        await archive(n1, n2)
        _, status, _ = await behind.get("/elo/sync/status")
        assert (status["results"], status["voters"]) == (0, [])
        _, status, _ = await behind.post("/elo/sync/trigger")
        assert (status["results"], status["pulled"]) == (7, 7)
        assert [(v["node_id"], v["is_same"], v["pulled"], v["error"]) for v in status["voters"]] == [
            ("n1", True, 7, None),
            ("n2", True, 0, None),
        ]
        _, theirs, _ = await api.get("/elo/sync/status")
        assert theirs["digest"] == status["digest"]
        assert await board(behind, "hex5_2p") == await board(api, "hex5_2p")
        # Archiving the same results later adds nothing.
        await archive(n3)
        _, later, _ = await behind.get("/elo/sync/status")
        assert later["digest"] == status["digest"]


async def test_a_result_without_its_distinct_games_is_completed_by_the_sync(cluster: FakeCluster) -> None:
    """A voter of release 0.2 stores and sends a result without that field."""
    n1, n2, n3 = cluster.nodes.values()
    whole = GameResult("e@1", "hex5_2p", "e", "evaluation", 1, ("a", "random"), (15, 0, 5), None, 4)
    await log(n1).add([whole])
    await log(n2).add([replace(whole, distinct=None)])
    before = await log(n2).leaderboard("hex5_2p")
    for node in (n1, n2, n3):
        async with ApiClient(node) as api:
            await api.post("/elo/sync/trigger")
    assert [await log(node).find("e@1") for node in (n1, n2, n3)] == [whole] * 3
    after = await log(n2).leaderboard("hex5_2p")
    assert after == await log(n1).leaderboard("hex5_2p")
    assert (round(before[0].error), round(after[0].error)) == (169, 332), "the intervals of 15-5 and of 3-1"


async def test_a_result_that_came_from_release_0_3_gets_its_node_from_another_voter(cluster: FakeCluster) -> None:
    n1, n2, _ = cluster.nodes.values()
    whole = GameResult("e@1", "hex5_2p", "e", "evaluation", 1, ("a", "random"), (15, 0, 5), node="w7")
    await log(n1).add([whole])
    await log(n2).add([replace(whole, node=None)])
    for node in (n1, n2):
        async with ApiClient(node) as api:
            await api.post("/elo/sync/trigger")
            _, rows, _ = await api.get("/elo/history")
        assert [(row["work_id"], row["node"]) for row in rows["items"]] == [("e", "w7")]


async def test_the_sync_status_names_an_unreachable_voter(cluster: FakeCluster) -> None:
    server = cluster.nodes["n2"].server
    assert server is not None
    await server.close()
    async with ApiClient(cluster.nodes["n1"]) as api:
        _, status, _ = await api.post("/elo/sync/trigger")
        errors = {voter["node_id"]: voter["error"] for voter in status["voters"]}
        assert errors["n2"] and errors["n3"] is None


@pytest.mark.parametrize(
    ("change", "pointers"),
    [
        ({"wins": 0, "losses": 0}, {"/wins"}),
        ({"num_players": 9}, {"/num_players"}),
        ({"seats": ["a", "b"]}, {"/candidate"}),
        ({"candidate": "a\tb", "wins": -1}, {"/candidate", "/wins"}),
        ({"board_type": "hex 5"}, {"/board_type"}),
    ],
)
async def test_an_invalid_result_names_its_faulty_fields(
    cluster: FakeCluster, change: dict[str, Any], pointers: set[str]
) -> None:
    async with ApiClient(cluster.nodes["n1"]) as api:
        status, problem, _ = await api.post("/elo/result", {**RESULT, **change})
        assert status == 422
        assert {fault["pointer"] for fault in problem["errors"]} == pointers
        seats = {"board_type": "hex5", "seats": [A, f"{A}@32"], "points": [1, 0, 0]}
        _, problem, _ = await api.post("/elo/result", seats)
        assert {fault["pointer"] for fault in problem["errors"]} == {"/points", "/seats"}
        _, rows, _ = await api.get("/elo/history")
        assert rows["items"] == []


async def test_rating_routes_need_their_roles(cluster: FakeCluster) -> None:
    may = {
        ("GET", "/elo/leaderboard"): {"reader", "submitter", "worker", "peer"},
        ("GET", "/elo/sync/status"): {"reader", "submitter", "worker", "peer"},
        ("POST", "/elo/result"): {"submitter"},
        ("POST", "/elo/sync/trigger"): {"submitter"},
        ("GET", "/elo/sync/results?bucket=1"): {"peer"},
    }
    for role in ("reader", "submitter", "worker", "peer"):
        async with ApiClient(cluster.nodes["n1"], f"token-of-{role}") as api:
            for (method, path), roles in may.items():
                status, _, _ = await api.request(method, path, json=RESULT if path == "/elo/result" else None)
                assert status == (200 if role in roles else 403), (role, path)


async def test_ratings_are_cached_even_if_the_request_timed_out(
    cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    begun, release, computed = threading.Event(), threading.Event(), 0

    def slow(known: Any) -> Any:
        nonlocal computed
        computed += 1
        begun.set()
        assert release.wait(HANG_S)
        return rate_sums(known.sums, known.anchors)

    monkeypatch.setattr(results_module, "_rate", slow)
    async with ApiClient(cluster.nodes["n1"]) as api:
        await api.post("/elo/result", RESULT)
        monkeypatch.setattr(elo, "COMPUTE_S_MAX", 0.05)
        for _ in range(3):
            status, answer, _ = await api.get("/elo/leaderboard?config=hex5_2p")
            assert (status, answer["code"]) == (429, "rate_limited")
        assert begun.is_set()
        release.set()
        await until(lambda: "hex5_2p" in log(cluster.nodes["n1"])._known)
        assert len(await board(api, "hex5_2p")) == 2
        assert computed == 1, "concurrent requests share one computation"


async def test_an_unreadable_row_does_not_hide_later_rows(
    cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    n1, _, n3 = cluster.nodes.values()
    monkeypatch.setattr(result_sync, "PAGE_RESULTS", 1)
    strange = GameResult("k0", "hex5_2p", "k0", "elo_result", 1, ("a", "b"), (1, 0, 0))
    others = [replace(strange, key=f"k{number}") for number in range(1, 4000)]
    same = [one for one in others if one.bucket == strange.bucket][:3]
    await log(n1).add([strange, *same])

    class Older:
        """Stands in for an older version that cannot parse one of the rows."""

        @staticmethod
        def of_map(fields: dict[str, Any]) -> GameResult | None:
            return None if fields["key"] == "k0" else GameResult.of_map(fields)

    monkeypatch.setattr(result_sync, "GameResult", Older)
    async with ApiClient(n3) as behind:
        _, status, _ = await behind.post("/elo/sync/trigger")
    assert status["results"] == 3


async def test_a_leaderboard_page_rates_only_its_own_configs(
    cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(elo, "CONFIGS_AT_ONCE", 2)
    async with ApiClient(cluster.nodes["n1"]) as api:
        for number in range(5):
            await api.post("/elo/result", {**RESULT, "board_type": f"b{number}"})
        seen, cursor = [], ""
        while cursor is not None:
            _, answer, _ = await api.get(f"/elo/leaderboard?limit=100{cursor and '&cursor=' + cursor}")
            seen += [(row["config"], row["rank"]) for row in answer["items"]]
            assert len(answer["items"]) <= 4
            cursor = answer["next_cursor"]
            if len(seen) == 4:
                assert len(log(cluster.nodes["n1"])._known) == 2
        assert seen == [(f"b{number}_2p", rank) for number in range(5) for rank in (1, 2)]
        for cursor in ("x", "9" * 200, "b1_2p~-1", "~1", "b1_2p~1~2", "b1_2p~" + "9" * 120):
            status, answer, _ = await api.get(f"/elo/leaderboard?cursor={cursor}")
            assert (status, answer["code"]) == (422, "invalid_field"), cursor
