"""Models and ratings of experiments, and the keys that name them."""

from ringraft.state.commands import PromoteModel, SetWeights
from ringraft.state.model import Command
from tests.api.fake_node import ApiClient, one_node
from tests.api.finishing import finish, ok

HEX = {"board_type": "hex5"}
A, B, C = (digit * 64 for digit in "abc")


async def test_models_and_games_are_shown_under_their_experiment():
    async with one_node() as node, ApiClient(node) as api:
        for work_type, name, model in (
            ("selfplay", "a", "d" * 64),
            *(("training", *one) for one in zip("aab", (A, B, C), strict=True)),
        ):
            item = {"work_type": work_type, "work_id": model[0], "config": HEX, "game_dataset": {"name": name}}
            await finish(api, item, result={}, artifacts=[{"name": "file", "sha256": model, "bytes": 7}])
        for wins, model in enumerate((A, B, C), 1):
            await ok(api.post("/elo/result", HEX | {"candidate": model, "opponent": "random", "wins": wins}))

        async def board(config):
            rows = (await ok(api.get(f"/elo/leaderboard?config={config}")))["items"]
            return [(row["rank"], row["experiment"], row["generation"]) for row in rows]

        assert await board("hex5") == [(1, "b", 1), (2, "a", 2), (3, "a", 1), (4, None, None)]
        assert await board("hex5_2p:a") == [(2, "a", 2), (3, "a", 1), (4, None, None)]
        for path, fix in (("leaderboard?config=hex5:z", "hex5_2p:a"), ("history?config=hex5:z", "hex5_2p:a")):
            status, problem, _ = await api.get(f"/elo/{path}")
            assert (status, fix in problem["detail"]) == (422, True)
        listed = (await ok(api.get("/models")))["items"]
        assert {row["config"]: bool(row["games_at"]) for row in listed} == {"hex5_2p:a": True, "hex5_2p:b": False}


async def test_a_key_that_exists_or_has_the_form_of_a_variant_stays_as_it_is():
    async with one_node() as node, ApiClient(node) as api:
        await node.replica.submit(Command(PromoteModel("old", bytes.fromhex(A))), deadline_s=10)
        for key in ("old", "unheard_3p", "unheard_3p:a"):
            assert (await ok(api.post("/models", {"config": key, "model": B})))["config"] == key
            assert (await ok(api.get(f"/models/{key}")))["model"] == B
        assert (await api.post("/models", {"config": "new", "model": B}))[0] == 404


async def test_weights_and_priorities_take_a_games_name(cluster):
    async with ApiClient(cluster.nodes["n2"]) as api:
        await cluster.nodes["n1"].replica.submit(Command(SetWeights((), (("hex8", 7),))), deadline_s=10)
        await ok(api.post("/work/add", {"work_type": "mine", "board_type": "own"}))
        for path, field in (("/work/weights", "configs"), ("/priorities", "curriculum")):
            await ok(api.post(path, {field: {"hex8": 1, "maedn3": 1, "own": 1, "later_4p": 1}}))
            status, problem, _ = await api.post(path, {field: {"hex8": 1, "hex8_2p": None}})
            assert status == 409 and "hex8_2p" in problem["detail"]
            for unknown in ("later", "hex8:a"):
                [warning] = (await ok(api.post(path, {field: {unknown: 1}})))["warnings"]
                shown = await ok(api.get(path))
                assert unknown in warning and (shown[field][unknown], shown["warnings"]) == (1, [warning])
                assert "warnings" not in await ok(api.post(path, {field: {unknown: None}}))
            assert (await ok(api.get(path)))[field] == {"hex8_2p": 1, "maedn3_3p": 1, "own_2p": 1, "later_4p": 1}
        problem = (await api.post("/work/quarantine/lift", {"work_type": "selfplay", "config": "hex8"}))[1]
        assert "hex8_2p" in problem["detail"]


async def test_a_result_of_a_variant_is_rated_under_that_variant():
    async with one_node() as node, ApiClient(node) as api:
        games = {"candidate": A, "opponent": "random", "wins": 1}
        for name in ("hex8", "hex8_2p", "own_2p"):
            await ok(api.post("/elo/result", games | {"board_type": name}))
        rows = (await ok(api.get("/elo/leaderboard")))["items"]
        assert [(row["config"], row["games"]) for row in rows if row["model"]] == [("hex8_2p", 2), ("own_2p", 1)]
        assert (await api.post("/elo/result", games | {"board_type": "own_3p", "num_players": 2}))[0] == 409


async def test_work_takes_a_variant_as_its_game():
    async with one_node() as node, ApiClient(node) as api:
        given = {"board_type": "hex5_2p"}
        for work_type, config in (("selfplay", HEX | {"num_players": 2}), ("mine", given)):
            added = await ok(api.post("/work/add", {"work_type": work_type, "config": given}))
            assert "hex5" not in str(added["warnings"])
            assert node.replica.machine.item(added["work_id"])["config"] == config
        await ok(api.post("/campaigns", {"work_type": "selfplay", "config": given, "target": 10}))
        assert [row["class"] for row in (await ok(api.get("/campaigns")))["items"]] == ["hex5_2p"]
        for kind, fields in (("loop", {}), ("gauntlet", {"candidate": A})):
            started = await ok(api.post(f"/{kind}/start", given | fields))
            assert node.replica.machine.item(started["id"])["config"]["board_type"] == "hex5"
        assert (await ok(api.get("/games/hex5_2p")))["name"] == "hex5"
