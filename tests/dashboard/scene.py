"""An hour of a cluster that trains: what there is to see of it, without playing a game."""

from __future__ import annotations

import time
from types import SimpleNamespace
from typing import Any

from ringraft.membership.base import Member, MemberState
from ringraft.state.commands import NodeStatus, RegisterNode
from ringraft.state.model import FINAL, Command
from ringraft.training.planning import PLANNERS
from ringraft.training.steps import WORK_TYPE, FinishedItem
from tests.api.fake_node import Asker, FakeNode

MODELS = [f"{number:x}" * 64 for number in range(1, 9)]
"""Each plays better than the one before."""
MINUTE_MS = 60_000


async def an_hour(node: FakeNode, ask: Asker) -> None:
    """Elections, a worker that went away, matches, campaigns, plans and files; the last minute is now."""
    cluster = node.cluster
    cluster.clock.set_wall_ms(round(time.time() * 1000) - 55 * MINUTE_MS)
    gpu = {"name": "RTX 5090", "percent": 80, "vram_gb": 32.0}
    members = dict(node.membership.members())
    for name in ("w1", "w2"):
        cluster.append(Command(RegisterNode(name, 1, ("worker",), None, b"\x80", (), "1")))
        members[name] = Member(name, MemberState.ALIVE, 1, (), ("worker",), 0.5, gpus=(gpu,))
    node.membership = SimpleNamespace(members=lambda: members)
    assert node.replicator is not None
    node.replicator._members = node.membership.members
    cluster.lead("n1")
    for number, model in enumerate(MODELS):
        cluster.clock.advance_ms(5 * MINUTE_MS)
        if number in (2, 3):
            cluster.append(Command(NodeStatus("w2", 1, number == 3)))
        opponent = MODELS[number - 1] if number else "random"
        told = {"board_type": "hex8", "candidate": model, "opponent": opponent, "wins": 26, "losses": 14}
        await good(ask, "/elo/result", told)
    cluster.lead("n1")
    await good(ask, "/models", {"config": "hex8_2p", "model": MODELS[-1]})
    await campaigns(ask)
    await good(ask, "/gauntlet/start", {"board_type": "hex8", "candidate": MODELS[-1], "seed": 1})
    agents = ["random", "mcts-16", "mcts-64", MODELS[0]]
    await good(ask, "/tournament/start", {"board_type": "hex8", "agents": agents, "seed": 1})
    await work(node, ask)
    await files(ask)


async def good(ask: Asker, path: str, body: Any) -> Any:
    """The answer to what is not refused."""
    status, answer, _ = await ask.post(path, body)
    assert status == 200, answer
    return answer


async def campaigns(ask: Asker) -> None:
    games = {"work_type": "selfplay", "config": {"board_type": "hex8"}, "campaign_id": "hex8-games"}
    await good(ask, "/campaigns", {**games, "target": 100_000, "item_units": 100})
    await good(ask, "/campaigns", {"work_type": "training", "config": {"board_type": "hex8"}, "campaign_id": "learn"})
    match = {"board_type": "hex8", "candidate": MODELS[-1], "opponent": MODELS[0]}
    order = {"work_type": "evaluation", "config": match, "campaign_id": "is-it-better", "stop": {"sprt": {}}}
    await good(ask, "/campaigns", {**order, "item_units": 20})


async def work(node: FakeNode, ask: Asker) -> None:
    """Have it done until no plan waits; campaigns make items again and again."""
    await good(ask, "/work/add", {"work_type": "selfplay", "board_type": "square8", "priority": 100})
    items = node.replica.machine.tables.items.values()
    while any(one.state not in FINAL for one in items if one.spec.new.work_type == WORK_TYPE):
        said = await good(ask, "/work/claim", {"node_id": "w1", "max_items": 20})
        for item in said["items"]:
            ending = plan(node, item) if item["work_type"] == WORK_TYPE else play(item)
            await good(ask, "/work/complete", {"work_id": item["work_id"], "token": item["lease"]["token"], **ending})
    for name in [one.spec.work_id for one in items if one.state in FINAL and one.spec.new.work_type == WORK_TYPE]:
        node.archive.rows = {name: node.replica.machine.item(name), **node.archive.rows}


def plan(node: FakeNode, item: dict[str, Any]) -> dict[str, Any]:
    done = {name: FinishedItem.of(node.replica.machine.item(name)) for name in item["depends_on"]}
    step = PLANNERS[item["config"]["planner"]](item["work_id"], {**item["config"], "promoted": None}, done)
    return {"result": step.result, "spawn": list(step.spawn)} | ({"then": step.then} if step.then else {})


def play(item: dict[str, Any]) -> dict[str, Any]:
    """A result as an executor's, in which the first side wins three of five."""
    config = item["config"]
    games = config.get("num_games", 1)
    wins = games * 3 // 5
    match item["work_type"]:
        case "evaluation":
            told = {"opponent": config["opponent"], "wins": wins, "draws": 0, "losses": games - wins, "errors": 0}
        case "tournament":
            told = {"points": [1.0, 0.0]}
        case _:
            told = {"games": games}
    return {"result": told}


async def files(ask: Asker) -> None:
    """Twelve files, a few of them at one node only, which is short of room."""
    lying = [{"sha256": f"{number:064x}", "size_bytes": 3_000_000 * (number + 1), "age_s": 60} for number in range(12)]
    for node_id, count, room in (("n1", 12, 10**12), ("w1", 9, 10**9), ("w2", 4, 10**6)):
        told = {"node_id": node_id, "catalog": None, "is_all": True, "room_bytes": room, "files": lying[:count]}
        await good(ask, "/data/announce", told)
    await good(ask, "/sync/plan", {})
