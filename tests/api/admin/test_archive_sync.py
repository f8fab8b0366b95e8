"""A voter that started from a snapshot copies the earlier finished items from the other voters' archives."""

from __future__ import annotations

from collections.abc import AsyncIterator

import pytest

from ringraft.api.admin import archive_sync
from ringraft.api.app import ARCHIVE_SYNC
from ringraft.api.cluster import members
from ringraft.archive import store
from ringraft.archive.row import ArchiveRow, to_row
from ringraft.archive.store import Archive
from ringraft.auth.principals import Credentials, Principal, Role
from ringraft.client import Client
from ringraft.duties.copying import audit_log
from ringraft.rescue.live import Backups
from ringraft.state.cluster.decide import audit
from ringraft.state.commands import Audit
from ringraft.state.machine import StateMachine
from ringraft.state.model import FINAL, Command
from tests.api.fake_node import SECRET, ApiClient, FakeCluster, FakeNode
from tests.waiting import HANG_S


@pytest.fixture
async def cluster(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[FakeCluster]:
    monkeypatch.setattr(archive_sync, "PAGE_ROWS", 3)
    monkeypatch.setattr(store, "WHOLE_WAIT_S", 0.0)
    found = FakeCluster()
    roles = (Role.READER, Role.WORKER, Role.PEER)
    tokens = {f"token-of-{role}": Principal(str(role), role) for role in roles}
    for name in ("n1", "n2", "n3"):
        node = await found.add_node(name, credentials=Credentials(SECRET, tokens))
        node.archive = node.real_archive
    found.lead("n1")
    found.form()
    yield found
    await found.close()


def real_archive(node: FakeNode) -> Archive:
    assert node.real_archive is not None
    return node.real_archive


async def sync(node: FakeNode) -> None:
    await node.app[ARCHIVE_SYNC].run()


async def test_a_voter_copies_the_audit_entries_that_a_snapshot_has_skipped(cluster, monkeypatch):
    monkeypatch.setattr(audit, "AUDIT_MAX", 2)
    monkeypatch.setattr(audit_log, "PAGE_ENTRIES", 2)
    cluster.lagging.add("n3")
    for number in range(5):
        cluster.append(Command(Audit("admin", f"a{number}")))
    late, machine = cluster.nodes["n3"], cluster.nodes["n1"].replica.machine
    late.replica.replace_machine(StateMachine.restore(machine.snapshot()))
    real_archive(late).skip_to(machine.index)
    for node in cluster.nodes.values():
        await real_archive(node).store([], [], machine.index)
    await sync(late)
    async with ApiClient(late) as api:
        _, page, headers = await api.get("/admin/audit")
    assert (headers["X-Ringraft-Node"], real_archive(late).is_lacking) == ("n3", False)
    assert [row["action"] for row in page["items"]] == ["a4", "a3", "a2", "a1", "a0"]


async def ended(cluster: FakeCluster, count: int) -> list[ArchiveRow]:
    """Add and cancel ``count`` items, and return their archive rows."""
    async with ApiClient(cluster.nodes["n1"]) as api:
        for n in range(count):
            await api.post("/work/add", {"work_type": "selfplay", "work_id": f"i{n}"})
            await api.post("/work/cancel", {"work_id": f"i{n}"})
    machine = cluster.nodes["n1"].replica.machine
    return [to_row(item, machine.pack(item)) for item in machine.tables.items.values() if item.state in FINAL]


async def test_a_new_voter_copies_previously_retired_items(cluster: FakeCluster) -> None:
    rows = await ended(cluster, 8)
    old, other, new = (real_archive(cluster.nodes[name]) for name in ("n1", "n2", "n3"))
    await old.store(rows[:7], [], 7)
    new.skip_to(7)
    other.skip_to(7)
    await new.store(rows[6:], [], 8)
    await sync(cluster.nodes["n3"])
    assert not new.is_lacking
    assert await new.count() == 8
    assert (await new.item("i0") or {})["state"] == "CANCELLED"


async def test_the_archive_stays_incomplete_while_a_voter_is_unreachable(cluster: FakeCluster) -> None:
    rows = await ended(cluster, 5)
    old, new = real_archive(cluster.nodes["n1"]), real_archive(cluster.nodes["n3"])
    old.skip_to(5)
    new.skip_to(5)
    await new.store([], [], 5)
    await old.store(rows, [], 5)
    gone = cluster.nodes["n2"].server
    assert gone is not None
    await gone.close()
    await sync(cluster.nodes["n3"])
    assert (await new.count(), new.is_lacking) == (5, True), "n2 may have more"


async def test_the_archive_keeps_the_newer_row_of_an_item(cluster: FakeCluster) -> None:
    (row,) = await ended(cluster, 1)
    archive = real_archive(cluster.nodes["n2"])
    await archive.add([row])
    await archive.add([row._replace(state="FAILED", finished_wall_ms=row.finished_wall_ms - 1)])
    assert (await archive.history())[0][0]["state"] == "CANCELLED"
    (kept,), _ = await archive.read(lambda connection: store.rows_after(connection, 0, 10, 10))
    assert kept == row


async def test_only_peers_may_read_the_archive_route(cluster: FakeCluster) -> None:
    for role, expected in (("reader", 403), ("worker", 403), ("peer", 200)):
        async with ApiClient(cluster.nodes["n1"], f"token-of-{role}") as api:
            assert (await api.get("/work/archive"))[0] == expected


async def test_a_voter_that_is_behind_the_snapshot_does_not_complete_the_archive(cluster: FakeCluster) -> None:
    new = cluster.nodes["n3"]
    new.archive.skip_to(5)
    await new.archive.store([], [], 5)
    await sync(new)
    assert new.archive.is_lacking
    await cluster.nodes["n2"].archive.store([], [], 5)
    await sync(new)
    assert not new.archive.is_lacking


async def test_an_incomplete_leader_says_so_and_lets_another_voter_answer(cluster: FakeCluster) -> None:
    await cluster.nodes["n3"].archive.store(await ended(cluster, 2), [], 1)
    for name in ("n1", "n2"):
        cluster.nodes[name].archive.skip_to(5)
    async with ApiClient(cluster.nodes["n1"]) as api:
        assert [check["name"] for check in (await api.get("/health"))[1]["checks"] if not check["ok"]] == ["history"]
        _, body, headers = await api.get("/work/history")
        assert (len(body["items"]), headers["X-Ringraft-Served-By"]) == (2, "n3")
        cluster.nodes["n3"].archive.skip_to(5)
        for path in ("/work/history", "/elo/leaderboard?config=hex8_2p", "/work/item/unknown"):
            status, body, _ = await api.get(path)
            assert status == 429 and "copying" in body["detail"]


async def test_an_incomplete_voter_makes_no_backup_and_expires_no_file(cluster: FakeCluster) -> None:
    node = cluster.nodes["n1"]
    assert node.replicator is not None and await node.replicator.references() is not None
    node.archive.skip_to(5)
    async with ApiClient(node) as api:
        assert (await api.get("/admin/backup"))[0] == 429
    with pytest.raises(store.HistoryIncomplete):
        await anext(Backups(lambda: node.replica.machine, node.archive, "c", "n1").parts(()))
    assert await node.replicator.references() is None


@pytest.mark.parametrize("is_running", [True, False])
async def test_the_only_voter_with_the_history_is_removed_only_by_force(cluster: FakeCluster, is_running: bool) -> None:
    for name in ("n1", "n2"):
        cluster.nodes[name].archive.skip_to(5)
    cluster.is_connected = is_running
    async with ApiClient(cluster.nodes["n1"]) as api:
        status, body, _ = await api.request("DELETE", "/raft/members/n3?timeout_s=0.5")
        assert (status, body["copying"]["node_id"], body["copying"]["part"]) == (409, "n1", "archive")
        assert (await api.request("DELETE", "/raft/members/n3?force=true"))[0] == 200


async def test_a_removal_as_earlier_clients_send_it_outlasts_the_copying(
    cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    polls = iter([{"node_id": "n1", "part": "files", "share": 0.5, "fault": None}] * 2)

    async def copying_from(*_: object) -> object:
        return next(polls, None)

    monkeypatch.setattr(members, "_copying_from", copying_from)
    monkeypatch.setattr(members, "COMMIT_SHARE", 2.0)
    async with Client([cluster.nodes["n1"].url], token=SECRET, timeout_s=HANG_S) as client:
        assert (await client.request("DELETE", "/raft/members/n3")).body["status"] == "removed"
    assert next(polls, None) is None
