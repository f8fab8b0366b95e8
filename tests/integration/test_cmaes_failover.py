"""A CMA-ES run on real processes gives the same result whether or not its nodes are killed."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from chaos.live.processes import Nodes
from chaos.live.starters import Interpreters
from ringraft.cli.demo.leader import leader
from ringraft.client import Client
from ringraft.training.builtin import linear
from ringraft.training.plan_item import plan_item
from ringraft.training.planners.steps import FinishedItem
from ringraft.worker.task import Task
from tests.training.queue_model import PlanQueue
from tests.waiting import until

pytest.importorskip("pyspiel")
pytest.importorskip("cmaes")

REQUEST = {"population": 4, "generations": 3, "num_games": 4, "seed": 11}
COMPARED_FIELDS = ("state", "generation", "best", "mean_weights", "sigma", "history")


def undisturbed(directory: Path) -> dict[str, Any]:
    """Return the result of the same run without a cluster."""

    def play(item: Mapping[str, Any]) -> FinishedItem:
        return FinishedItem("COMPLETED", linear.run(Task("x", "cmaes", 1, item["config"], directory, directory)).result)

    queue = PlanQueue(play)
    queue.add(plan_item("one", "one", {**REQUEST, "planner": "cmaes"}))
    queue.run()
    return dict(queue.last())


@pytest.mark.long
@pytest.mark.timeout(300)
async def test_killing_nodes_does_not_change_the_cmaes_result(tmp_path: Path) -> None:
    expected = undisturbed(tmp_path)
    cluster = Nodes.plan(
        tmp_path, 3, Interpreters(tmp_path / "home"), {}, workers=2, worker_settings={"worker.slots": "1"}
    )
    async with cluster.running():
        async with Client(cluster.urls) as client:
            await leader(client)
            started = await client.post("/cmaes/start", REQUEST, key="one")

            async def has_reached(generation: int) -> dict[str, Any] | None:
                status: dict[str, Any] = await client.get(f"/cmaes/status?id={started['id']}")
                assert status["state"] not in ("failed", "cancelled"), status
                return status if status.get("generation", -1) >= generation else None

            for generation in range(REQUEST["generations"]):
                await until(partial(has_reached, generation))
                worker = cluster.workers[generation % 2]
                for node in (cluster.nodes[await leader(client)], worker):
                    node.kill()
                    await node.wait()
                    await node.start()
                    await node.ready()
            found = await until(partial(has_reached, REQUEST["generations"]))
            assert {name: found[name] for name in COMPARED_FIELDS} == {name: expected[name] for name in COMPARED_FIELDS}
