"""Models and ratings of experiments, and the keys that name them."""

from ringraft.state.commands import PromoteModel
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
        for path, fix in (("leaderboard?config=hex5:z", "model list"), ("history?config=hex5:a", "give hex5_2p")):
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
