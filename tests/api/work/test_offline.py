"""Offline adds: items are stored on a node without a quorum, and submitted once when the quorum returns."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from ringraft.api.work import offline as local
from ringraft.api.work.offline import OFFLINE_ADDS
from ringraft.base.atomic_file import write_durably
from ringraft.consensus.base import Indeterminate
from ringraft.replica import offline_adds
from ringraft.replica.offline_adds import LocalAdds
from ringraft.state.commands import Configure
from ringraft.state.model import Command
from tests.api.fake_node import Asker, FakeCluster, FakeNode, until

ADD = {"work_type": "selfplay", "work_id": "a"}
LOCAL = "/work/add?local=1"


class Side:
    """Two voters that can be partitioned. Requests go to ``n1``, which submits its stored adds in a task."""

    def __init__(self, cluster: FakeCluster, node: FakeNode, asker: Asker) -> None:
        self.cluster = cluster
        self.node = node
        self.asker = asker
        self.handing_in: asyncio.Task[None] | None = None

    @property
    def kept(self) -> LocalAdds:
        assert self.node.local_adds is not None
        return self.node.local_adds

    def cut_off(self) -> None:
        self.cluster.leader, self.cluster.is_connected = None, False

    def hand_in(self, leader: str = "n1") -> None:
        """Restore the quorum and start submitting the stored adds."""
        self.cluster.is_connected = True
        self.cluster.lead(leader)
        self.begin()

    def begin(self) -> None:
        local = self.node.app[OFFLINE_ADDS]
        assert local is not None
        self.handing_in = asyncio.create_task(local.run())

    async def local(self) -> list[dict[str, Any]]:
        status, body, _ = await self.asker.get("/work/local")
        assert status == 200
        return list(body["items"])

    def items(self) -> list[str]:
        return sorted(self.node.replica.machine.tables.items)

    def told(self) -> list[tuple[str, str]]:
        events = self.node.replica.events.since(0, 4096).events
        return [(one.data["key"], one.data["code"]) for one in events if one.type == "WORK_LOCAL_REFUSED"]


@pytest.fixture
async def side(tmp_path: Path) -> AsyncIterator[Side]:
    cluster = FakeCluster()
    adds = LocalAdds(tmp_path / "local", cluster.clock)
    await adds.open()
    node = await cluster.add_node("n1", local_adds=adds, **{"queue.retention_s": 1000})
    await cluster.add_node("n2")
    cluster.lead("n1")
    cluster.append(Command(Configure(node.settings.limits())))
    cluster.form()
    async with Asker(node) as asker:
        found = Side(cluster, node, asker)
        found.cut_off()
        yield found
        if found.handing_in is not None:
            found.handing_in.cancel()
            await asyncio.gather(found.handing_in, return_exceptions=True)
    await cluster.close()


async def test_a_minority_side_reports_a_local_leader_and_refuses_writes(side: Side) -> None:
    _, body, _ = await side.asker.get("/health")
    assert (body["leader_id"], body["local_leader_id"], body["role"], body["has_quorum"]) == (
        None, "n1", "follower", False,
    )  # fmt: skip
    status, body, _ = await side.asker.post("/work/add?timeout_s=0.05", ADD)
    assert (status, body["code"], body["outcome"]) == (503, "no_quorum", "not_applied")
    assert (await side.asker.get("/work/items"))[0] == 200


async def test_an_add_is_stored_and_later_submitted_with_its_key(side: Side) -> None:
    headers = {"Idempotency-Key": "k"}
    status, body, _ = await side.asker.post(LOCAL, {"work_type": "selfplay"}, headers=headers)
    assert (status, body["status"], body["outcome"], body["key"]) == (202, "queued_locally", "unknown", "k")
    [shown] = await side.local()
    assert (shown["key"], shown["state"], shown["verb"], shown["count"]) == ("k", "queued", "add", 1)
    side.hand_in()
    await until(lambda: not side.kept.listed())
    [item] = side.items()
    status, body, _ = await side.asker.post("/work/add", {"work_type": "selfplay"}, headers=headers)
    assert (status, body["work_id"]) == (200, item), "the caller's retry gets the same item"
    assert side.items() == [item]


async def test_a_stored_batch_is_submitted_to_any_leader(side: Side) -> None:
    body = {"items": [{**ADD, "work_id": name} for name in "abc"]}
    status, kept, _ = await side.asker.post("/work/add_batch?local=1", body)
    assert (status, kept["work_ids"]) == (202, ["a", "b", "c"])
    side.hand_in("n2")
    await until(lambda: not side.kept.listed())
    assert side.items() == ["a", "b", "c"]


async def test_a_repeated_add_is_stored_once(side: Side) -> None:
    first = (await side.asker.post(LOCAL, ADD))[1]
    assert (await side.asker.post(LOCAL, ADD))[1] == first, "the key is derived from the item's id"
    headers = {"Idempotency-Key": "k"}
    assert (await side.asker.post(LOCAL, {**ADD, "work_id": "b"}, headers=headers))[0] == 202
    status, body, _ = await side.asker.post(LOCAL, {**ADD, "work_id": "c"}, headers=headers)
    assert (status, body["code"]) == (422, "idempotency_mismatch")
    assert len(side.kept) == 2


async def test_an_add_without_a_key_or_ids_is_not_stored(side: Side) -> None:
    for path, body in (
        (LOCAL, {"work_type": "selfplay"}),
        ("/work/add_batch?local=1", {"items": [ADD, {"work_type": "selfplay"}]}),
    ):
        status, refused, _ = await side.asker.post(path, body)
        assert (status, refused["code"]) == (422, "invalid_field")
    assert (await side.asker.post("/work/cancel?local=1", {"work_id": "a"}))[0] == 422, "only adds are stored"
    assert (await side.asker.post(LOCAL, {**ADD, "priority": 101}))[1]["code"] == "invalid_field"
    assert len(side.kept) == 0


async def test_a_worker_forwards_an_offline_add_without_generating_a_key(side: Side) -> None:
    worker = await side.cluster.add_node("w1", is_worker=True)
    worker.cluster_addresses = [side.node.url]
    async with Asker(worker) as asker:
        status, body, _ = await asker.post(LOCAL, {"work_type": "selfplay"})
        assert (status, body["code"]) == (422, "invalid_field")
        for _ in range(2):
            status, body, headers = await asker.post(LOCAL, ADD)
            assert (status, body["node_id"], headers["X-Ringraft-Served-By"]) == (202, "n1", "n1")
    assert len(side.kept) == 1


async def test_with_a_quorum_an_offline_add_is_applied_at_once(side: Side) -> None:
    side.cluster.is_connected = True
    side.cluster.lead("n1")
    status, body, _ = await side.asker.post(LOCAL, ADD)
    assert (status, body["status"]) == (200, "added")
    assert (await side.asker.post(LOCAL, {**ADD, "priority": 1}))[1]["code"] == "work_id_taken"
    assert len(side.kept) == 0


async def test_an_add_with_an_unknown_outcome_is_stored_and_has_one_effect(side: Side) -> None:
    side.cluster.is_connected = True
    side.cluster.lead("n1")
    side.node.consensus.fails = Indeterminate("cut off")
    headers = {"Idempotency-Key": "k"}
    assert (await side.asker.post(LOCAL, {"work_type": "selfplay"}, headers=headers))[0] == 202
    assert len(side.items()) == 1, "the add was applied"
    side.node.consensus.fails = None
    side.begin()
    await until(lambda: not side.kept.listed())
    assert len(side.items()) == 1


async def test_a_rejected_add_stays_listed_and_emits_an_event(side: Side) -> None:
    await side.asker.post(LOCAL, {**ADD, "depends_on": ["nowhere"]}, headers={"Idempotency-Key": "k"})
    await side.asker.post(LOCAL, {**ADD, "work_id": "b"})
    side.hand_in()
    await until(lambda: side.told() and not len(side.kept))
    [shown] = await side.local()
    assert (shown["key"], shown["state"], shown["code"]) == ("k", "refused", "unknown_dependency")
    assert side.told() == [("k", "unknown_dependency")]
    assert side.items() == ["b"]


async def test_a_temporary_disk_error_does_not_stop_the_submission(side: Side, monkeypatch: pytest.MonkeyPatch) -> None:
    await side.asker.post(LOCAL, {**ADD, "depends_on": ["nowhere"]}, headers={"Idempotency-Key": "k"})
    await side.asker.post(LOCAL, {**ADD, "work_id": "b"})
    refused = 0

    def full(path: Path, data: bytes) -> None:
        nonlocal refused
        if refused:
            write_durably(path, data)
            return
        refused += 1
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(offline_adds, "write_durably", full)
    monkeypatch.setattr(local, "PAUSE_S", 0.01)
    side.hand_in()
    await until(lambda: side.told() and not len(side.kept))
    assert refused == 1
    assert side.told() == [("k", "unknown_dependency")]
    assert side.items() == ["b"]


async def test_an_expired_add_is_never_submitted(side: Side) -> None:
    await side.asker.post(LOCAL, ADD, headers={"Idempotency-Key": "old"})
    side.cluster.clock.advance_ms(400_000)
    await side.asker.post(LOCAL, {**ADD, "work_id": "b"}, headers={"Idempotency-Key": "young"})
    side.cluster.clock.advance_ms(100_000)
    side.hand_in()
    await until(lambda: side.told() and not len(side.kept))
    assert side.items() == ["b"]
    [shown] = await side.local()
    assert (shown["key"], shown["state"], shown["code"]) == ("old", "expired", "expired")


@pytest.mark.parametrize("path", ["/work/add", "/work/add_batch"])
async def test_an_add_that_is_resubmitted_after_a_crash_has_one_effect(side: Side, path: str) -> None:
    body: dict[str, Any] = (
        {"work_type": "selfplay"} if path == "/work/add" else {"items": [{"work_type": "selfplay"}] * 3}
    )
    assert (await side.asker.post(path + "?local=1", body, headers={"Idempotency-Key": "k"}))[0] == 202
    [kept] = side.kept.listed()
    side.hand_in()
    await until(lambda: not side.kept.listed())
    before = side.items()
    assert len(before) == len(kept.body.get("items", [kept.body]))
    await side.kept.take(kept)  # As if the node had restarted and found the file on its disk.
    await until(lambda: not side.kept.listed())
    assert side.items() == before


async def test_an_add_is_submitted_again_after_an_unknown_outcome(side: Side) -> None:
    await side.asker.post(LOCAL, ADD)
    side.node.consensus.fails = Indeterminate("cut off")
    side.hand_in()
    await until(lambda: side.items() == ["a"])
    assert len(side.kept) == 1, "the outcome is unknown, so the add stays stored"
    side.node.consensus.fails = None
    await until(lambda: not side.kept.listed())
    assert side.items() == ["a"]
