"""The order of ``ringraft elo leaderboard``, against an in-process node."""

import asyncio
import csv
import io
import json

from tests.api.fake_node import ApiClient, one_node
from tests.api.training.experiments import games


async def test_the_table_has_unanchored_agents_last_and_programs_get_the_order_by_elo(run_at):
    async with one_node(secret=None) as node, ApiClient(node, None) as api:
        await games(api, "linked", "random", 8, 2)
        await games(api, "high", "low", 7, 3)
        table, document, values = [
            (await asyncio.to_thread(run_at, node.url, "elo", "leaderboard", "hex5", "-o", form))[1]
            for form in ("table", "json", "csv")
        ]
    ranks = [" ".join(line.split()[1:3]) for line in table.splitlines()[1:]]
    assert ranks == ["1 linked", "2 random", "- high", "- low"]
    by_elo = ["high", "low", "linked", "random"]
    assert [row["agent"] for row in json.loads(document)["items"]] == by_elo
    assert [row["AGENT"] for row in csv.DictReader(io.StringIO(values))] == by_elo
