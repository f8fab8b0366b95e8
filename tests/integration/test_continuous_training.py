"""Continuous training on real processes: a self-play campaign and a training campaign, with nodes being killed."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Any

import pytest

from chaos.live.processes import Nodes
from chaos.live.starters import Interpreters
from ringraft.cli.demo.leader import leader
from ringraft.client import Client
from tests.waiting import until

pytest.importorskip("pyspiel")

CONFIG = "hex5_2p"
PROMOTIONS_MAX = 3
JUDGE = {"simulations": 8, "num_games": 200, "games_per_item": 20, "elo1": 100, "alpha": 0.1, "beta": 0.1}


async def best(client: Client, promotions: int) -> dict[str, Any] | None:
    items = (await client.get("/models"))["items"]
    return next((one for one in items if one["config"] == CONFIG and one["promotions"] >= promotions), None)


async def items(client: Client, work_type: str) -> list[dict[str, Any]]:
    found: list[dict[str, Any]] = (await client.get(f"/work/items?work_type={work_type}&limit=1000"))["items"]
    return found


async def beaten(client: Client, candidate: str, opponent: str) -> dict[str, Any] | None:
    """Start a match of 200 games with equal search settings. Return its result if it has finished."""
    body = {"board_type": "hex5", "candidate": candidate, "opponents": [opponent], "simulations": 8}
    started = await client.post("/gauntlet/start", {**body, "num_games": 200, "games_per_round": 200}, key=candidate)
    status = await client.get(f"/gauntlet/status?id={started['id']}")
    return dict(status["opponents"][0]) if status["state"] == "done" else None


@pytest.mark.long
@pytest.mark.timeout(1500)
async def test_selfplay_and_training_improve_the_model_while_nodes_are_killed(tmp_path: Path) -> None:
    cluster = Nodes.plan(
        tmp_path, 3, Interpreters(tmp_path / "home"), {}, workers=2, worker_settings={"worker.slots": "1"}
    )
    async with cluster.running():
        async with Client(cluster.urls) as client:
            await leader(client)
            games = {"board_type": "hex5", "simulations": 8}
            await client.post("/campaigns", {"work_type": "selfplay", "config": games, "item_units": 20})
            rule = {"min_games": 100, "cooldown_s": 0}
            learned = {"board_type": "hex5", "epochs": 5, "judge": JUDGE}
            await client.post("/campaigns", {"work_type": "training", "config": learned, "training": rule})
            first = await until(lambda: best(client, 1))
            for node in (cluster.nodes[await leader(client)], cluster.workers[0]):
                node.kill()
                await node.wait()
                await node.start()
                await node.ready()
            # The gate promotes an equal model one time in ten, so a match of its own judges each promotion.
            last, score = first, {"low": 0.0}
            for _ in range(PROMOTIONS_MAX):
                last = await until(partial(best, client, last["promotions"] + 1))
                score = (await until(partial(beaten, client, last["model"], first["model"])))["score"]
                if score["low"] > 0.5:
                    break
            assert score["low"] > 0.5, score
            with_model = {item["config"].get("model") for item in await items(client, "selfplay")}
            trainings = [item["config"].get("model") for item in await items(client, "training")]
            assert with_model >= {None, first["model"]}, "the best model plays"
            assert trainings[0] is None and first["model"] in trainings, "training continues from the best model"
