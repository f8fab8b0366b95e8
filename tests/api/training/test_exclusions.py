"""Excluding games and distrusting workers over REST."""

from __future__ import annotations

from ringraft.api.training import datasets
from ringraft.state.training import pages
from tests.api.fake_node import ApiClient, FakeCluster

PATH = "/datasets/hex8_2p"


def sha(number):
    return f"{number:02x}" * 32


async def fill(api):
    """Six items of 2 games. Item N is of generation N, and the odd ones are of w1."""
    items = [
        {"games": 2, "rows": 5, "files": [{"sha256": sha(n), "bytes": 3}], "work_id": f"g{n}", "node": f"w{n % 2}",
         "model": sha(100 + n), "generation": n, "version": 1}
        for n in range(1, 7)
    ]  # fmt: skip
    assert (await api.post(f"{PATH}/import", {"source": sha(0), "items": items}))[0] == 200


async def listed(api, query=""):
    rows, first = [], 0
    while first is not None:
        page = (await api.get(f"{PATH}/items?first={first}{query}"))[1]
        rows, first = rows + page["items"], page["next"]
    return rows


async def test_excluded_games_are_counted_apart_and_left_out_of_the_list(cluster: FakeCluster, monkeypatch):
    monkeypatch.setattr(pages, "PAGE_BYTES", 90)
    monkeypatch.setattr(datasets, "PAGES_MAX", 1)
    async with ApiClient(cluster.nodes["n2"]) as api:
        await fill(api)
        dry = (await api.post(f"{PATH}/exclude", {"generations": [3, 5], "dry_run": True}))[1]
        assert len(await listed(api)) == 6
        done = (await api.post(f"{PATH}/exclude", {"generations": [3, 5]}))[1]
        assert done == dry | {"dry_run": False} and (done["changed"]["games"], done["left_games"]) == (6, 6)
        assert (await api.post(f"{PATH}/exclude", {"node": "W1"}))[1]["changed"]["games"] == 2
        assert [one["work_id"] for one in await listed(api)] == ["g2", "g6"]
        first = (await listed(api, "&excluded=true"))[0]
        origin = [first[name] for name in ("work_id", "node", "model", "generation", "version", "excluded")]
        assert origin == ["g1", "w1", sha(101), 1, 1, True]
        shown = (await api.get(PATH))[1]
        assert (shown["games"], shown["excluded"]["games"], shown["window"]["games"]) == (12, 8, 4)
        assert shown["window"]["total_rows"] == 30 and len(shown["exclusions"]) == 2
        back = (await api.post(f"{PATH}/include", {"generations": [3, 4]}))[1]
        assert (back["changed"]["items"], back["still_excluded"]["items"]) == (1, 1)
        assert [one["node"] for one in back["still_excluded_by"]] == ["w1"]
        actions = [one["action"] for one in (await api.get("/admin/audit"))[1]["items"]]
        assert f"POST {PATH}/include" in actions


async def test_a_file_is_given_by_its_hash_a_prefix_or_the_path_in_a_trainers_error(cluster: FakeCluster):
    async with ApiClient(cluster.nodes["n1"]) as api:
        await fill(api)
        for number, file in ((1, sha(1)), (2, sha(2)[:9]), (3, f"/w/windows/hex8_2p/17-{sha(3)}-9/games.gz")):
            done = (await api.post(f"{PATH}/exclude", {"file": file}))[1]
            assert (done["file"], done["changed"]["items"]) == (sha(number), 1)
        assert (await api.post(f"{PATH}/include", {"file": "games.gz"}))[1]["file"] == sha(3)


async def test_a_selection_that_is_empty_or_probably_mistyped_is_refused(cluster: FakeCluster):
    async with ApiClient(cluster.nodes["n1"]) as api:
        assert (await api.post(f"{PATH}/exclude", {"node": "w1"}))[0] == 404
        await fill(api)
        for body in ({}, {"dry_run": True}, {"generations": [5, 3]}, {"generations": []}):
            assert (await api.post(f"{PATH}/exclude", body))[0] == 422
        for body in ({"node": "w9"}, {"item": "g9"}, {"file": sha(9)}):
            status, answer, _ = await api.post(f"{PATH}/exclude", body)
            assert status == 404 and next(iter(body.values())) in answer["detail"]
        assert (await api.get(PATH))[1]["exclusions"] == []


async def test_a_distrust_says_what_it_changes_and_is_shown_until_it_is_undone(cluster: FakeCluster):
    async with ApiClient(cluster.nodes["n2"]) as api:
        await fill(api)
        await api.post("/work/add", {"work_type": "job", "config": {}})
        await api.post("/work/claim", {"node_id": "w1"})
        assert (await api.post("/admin/distrust", {"node_id": "w9"}))[0] == 404
        assert (await api.post("/admin/distrust", {"node_id": "w1", "since": "2999-01-01T00:00:00Z"}))[0] == 422
        dry = (await api.post("/admin/distrust", {"node_id": "w1", "dry_run": True}))[1]
        assert len(await listed(api)) == 6
        done = (await api.post("/admin/distrust", {"node_id": "w1", "why": "garbage"}))[1]
        assert done == dry | {"dry_run": False} and done["released"] == 1
        assert [(one["dataset"], one["changed"]["games"]) for one in done["datasets"]] == [("hex8_2p", 6)]
        [cause] = (await api.post(f"{PATH}/include", {"node": "w1"}))[1]["still_excluded_by"]
        assert cause["is_distrust"]
        assert [(one["node_id"], one["why"]) for one in (await api.get("/status"))[1]["distrusted"]] == [
            ("w1", "garbage")
        ]
        assert (await api.post("/admin/trust", {"node_id": "w1"}))[1]["datasets"][0]["changed"]["games"] == 6
        assert len(await listed(api)) == 6


async def test_a_distrust_names_the_models_that_the_worker_had_a_part_in_and_their_rollback(cluster: FakeCluster):
    async def run(node, work_type, result, config, **window):
        body = {"work_type": work_type, "config": {"board_type": "hex8", **config}}
        assert (await api.post("/work/add", body | {"game_dataset": {"name": "a", **window}}))[0] == 200
        work = (await api.post("/work/claim", {"node_id": node}))[1]["work"]
        done = {"work_id": work["work_id"], "token": work["lease"]["token"], "result": result}
        assert (await api.post("/work/complete", done))[0] == 200

    async def named(node):
        rows = (await api.post("/admin/distrust", {"node_id": node, "dry_run": True}))[1]["models"]
        return [(one["generations"], one["trained_on_it"], one["rollback"]) for one in rows]

    async with ApiClient(cluster.nodes["n1"]) as api:
        for number, (player, trainer) in enumerate((("w1", "t1"), ("w7", "t1"), ("w1", "t7"), ("w1", "t1")), 1):
            model = {"model": sha(99 + number)} if number > 1 else {}
            await run(player, "selfplay", {"games": 2, "sha256": sha(number)}, model | {"num_games": 2})
            await run(trainer, "training", {"model": sha(100 + number)}, model, window_games=2)
        assert [one["generation"] for one in (await api.get(f"{PATH}:a/items"))[1]["items"]] == [0, 1, 2, 3]
        assert await named("w7") == [([2, 3, 4], [], "ringraft model rollback hex8_2p:a@1")]
        assert await named("t7") == [([3, 4], [3], "ringraft model rollback hex8_2p:a@2")]
        assert await named("w1") == [([1, 2, 3, 4], [], None)]


async def test_no_condition_is_dropped(cluster: FakeCluster):
    async with ApiClient(cluster.nodes["n1"]) as api:
        await fill(api)
        await api.post(f"{PATH}/exclude", {"generations": [3, 3]})
        for verb in ("exclude", "include"):
            for condition in ({"file": "games/"}, {"file": "/"}, {"file": ""}, {"node": ""}, {"item": ""}):
                status, problem, _ = await api.post(f"{PATH}/{verb}", condition | {"version": 1})
                assert status in (404, 422) and next(iter(condition)) in problem["detail"]
        assert len(await listed(api)) == 5
