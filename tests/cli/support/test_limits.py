"""A listing that stops at its limit says so on stderr, also in a pipe."""

import asyncio

from tests.api.fake_node import ApiClient, one_node
from tests.api.finishing import ok
from tests.api.training.experiments import HEX, A, B, games

LISTINGS = (
    "work list",
    "work list -q",
    "work list --json",
    "work compare --group sweep",
    "loop list",
    "elo leaderboard",
    "elo history",
    "audit list",
)


async def test_a_listing_says_that_it_stops_at_its_limit(run_at):
    async with one_node(secret=None) as node, ApiClient(node, None) as api:
        for model in (A, B):
            await games(api, model, "random", 3, 1)
            await ok(api.post("/work/add", {"work_type": "selfplay", "config": HEX, "group": "sweep"}))
            await ok(api.post("/loop/start", HEX | {"name": model[0], "endless": True}))
            await ok(api.post("/admin/audit", {"action": "note"}))
        for line in LISTINGS:
            for limit in ("1", "1000"):
                code, stdout, stderr = await asyncio.to_thread(run_at, node.url, *line.split(), "--limit", limit)
                assert code == 0 and stdout and "raise --limit" not in stdout, line
                assert ("raise --limit" in stderr) == (limit == "1"), line
