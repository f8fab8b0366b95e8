"""Gangs over REST: waiting claims fill them, and each worker sees its own lease, rank and peers."""

from __future__ import annotations

import asyncio
from typing import Any

from tests.api.fake_node import ApiClient, one_node
from tests.waiting import LONG_POLL_S

GANG = {"work_type": "training", "work_id": "g", "gang": {"size": 3, "timeout_s": 30}}


async def test_waiting_claims_fill_a_gang() -> None:
    async with one_node() as node, ApiClient(node) as api:

        async def claim(node_id: str) -> dict[str, Any]:
            body = {"node_id": node_id, "work_types": ["training"], "wait_s": LONG_POLL_S}
            return (await api.post("/work/claim", body))[1]

        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(claim(name)) for name in ("w1", "w2", "W3")]
            while node.replica.waiting < len(tasks):  # noqa: ASYNC110
                await asyncio.sleep(0)
            _, added, _ = await api.post("/work/add", GANG)
        granted = [task.result()["work"] for task in tasks]
        assert added["state"] == "PENDING"
        tokens = {work["lease"]["token"]: work["lease"]["node_id"] for work in granted}
        assert sorted(tokens.values()) == ["W3", "w1", "w2"], "each has a lease of its own"
        by_rank = sorted(granted, key=lambda work: work["gang"]["rank"])
        assert [work["gang"]["rank"] for work in by_rank] == [0, 1, 2]
        nodes = [member["node_id"] for member in granted[0]["gang"]["members"]]
        assert nodes == [work["lease"]["node_id"] for work in by_rank]
        assert (granted[0]["gang"]["size"], granted[0]["gang"]["timeout_s"]) == (3, 30)

        _, shown, _ = await api.get("/work/item/g")
        assert shown["lease"]["node_id"] == nodes[0] and shown["gang"]["rank"] is None
        for name in nodes:
            _, held, _ = await api.get(f"/work/for-node/{name}")
            assert [work["lease"]["node_id"] for work in held["work_items"]] == [name]
        assert (await api.get("/work/status"))[1]["leases_by_node"] == {"W3": 1, "w1": 1, "w2": 1}


async def test_a_waiting_gang_reports_its_reserved_workers() -> None:
    async with one_node() as node, ApiClient(node) as api:
        status, added, _ = await api.post("/work/add", {**GANG, "strict": True})
        assert (status, added["code"]) == (422, "unsatisfiable")
        await api.post("/work/add", {"work_type": "training", "work_id": "d", "gang": {"size": 2}})
        _, body, _ = await api.post("/work/claim", {"node_id": "w1"})
        assert (body["items"], body["reasons"]) == ([], {"GangWait": 1})
        _, why, _ = await api.get("/work/why/d")
        assert [reason["code"] for reason in why["reasons"]] == ["NoMatchingWorker", "GangWait"]
        assert "needs 2 workers at once" in why["reasons"][1]["detail"]
        assert (await api.get("/work/item/d"))[1]["gang"] == {"size": 2, "timeout_s": 60, "rank": None, "members": []}
        for name in ("w1", "w2"):
            await api.post("/nodes/register", {"node_id": name, "incarnation": 1, "roles": ["worker"]})
        await api.post("/work/claim", {"node_id": "w1"})
        [reason] = (await api.get("/work/why/d"))[1]["reasons"]
        assert reason["code"] == "GangWait" and "w1, w2 are reserved for it" in reason["detail"]
        for bad in ({"size": 0}, {"size": 2, "timeout_s": 0}, {"timeout_s": 5}, {"size": 1000}):
            assert (await api.post("/work/add", {**GANG, "gang": bad}))[0] == 422
