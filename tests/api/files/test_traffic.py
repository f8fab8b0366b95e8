"""What nodes count of their transfers, and how it reaches a loop's status."""

from __future__ import annotations

import asyncio
import os

from ringraft.client import Client, ClientError
from ringraft.data.traffic import CAUSE, Traffic, loop_id_of
from tests.api.fake_node import SECRET, ApiClient
from tests.api.finishing import ok

SIZE = 100_000


async def test_both_ends_count_a_transfer_and_the_worker_counts_it_for_its_loop(cluster):
    worker, voter = cluster.nodes["n2"], cluster.nodes["n1"]
    fetched = voter.files.store.put([os.urandom(SIZE)], SIZE, "model").sha256
    made = worker.files.store.put([os.urandom(7)], 7, "games").sha256
    async with ApiClient(voter) as api, Client([worker.url], token=SECRET) as client:
        loop = (await ok(api.post("/loop/start", {"board_type": "hex5", "endless": True})))["id"]

        async def attempt():
            CAUSE.set(loop)
            await worker.transfers.fetch(fetched)
            await worker.transfers.deliver(made)

        await asyncio.create_task(attempt())
        for name in ("n1", "n2"):
            await ok(api.post("/nodes/register", {"node_id": name, "incarnation": 1, "roles": ["worker"]}))
            await cluster.nodes[name].transfers.traffic.report(client, name, 1)
        status = await ok(api.get(f"/loop/status?id={loop}"))
    assert status["traffic"] == {"in_bytes": SIZE, "out_bytes": 7 * (len(cluster.nodes) - 1), "dollars": None}
    assert voter.replica.machine.tables.traffic["n1"].traffic[:2] == (7, SIZE)


async def test_a_report_without_an_answer_is_repeated_unchanged_and_nothing_is_lost():
    class Cluster:
        async def post(self, path, body, deadline_s):
            sent.append((body["number"], body["in_bytes"]))
            if len(sent) == 1:
                raise ClientError("no answer")

    traffic, sent = Traffic(), []
    for in_bytes in (1, 10, 100):
        traffic.count(in_bytes=in_bytes)
        await traffic.report(Cluster(), "w1", 1)
    await traffic.report(Cluster(), "w1", 1)
    assert sent == [(1, 1), (1, 1), (2, 110)]


def test_an_id_names_a_loop_only_in_an_item_that_older_voters_made():
    assert loop_id_of({"work_id": "any", "origin": {"loop": "loop-1"}}) == "loop-1"
    named = {"work_id": "loop-1.g1.play.0", "parent": None}
    assert loop_id_of(named) == loop_id_of(named | {"parent": "mine", "added_by": "w1"}) == ""
    assert loop_id_of(named | {"parent": "loop-1"}) == loop_id_of(named | {"campaign": "loop-1.play"}) == "loop-1"
