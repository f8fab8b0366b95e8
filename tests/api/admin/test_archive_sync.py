"""A voter that started from a snapshot copies the earlier finished items from the other voters' archives."""

from __future__ import annotations

from collections.abc import AsyncIterator

import pytest

from ringraft.api.admin import archive_sync
from ringraft.api.admin.archive_sync import ArchiveSync
from ringraft.archive.row import ArchiveRow, to_row
from ringraft.archive.store import Archive
from ringraft.auth.principals import Credentials, Principal, Role
from ringraft.state.model import FINAL
from tests.api.fake_node import SECRET, ApiClient, FakeCluster, FakeNode


@pytest.fixture
async def cluster(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[FakeCluster]:
    monkeypatch.setattr(archive_sync, "PAGE_ROWS", 3)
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
    new.is_lacking = other.is_lacking = True
    await new.store(rows[6:], [], 8)
    fill = ArchiveSync(cluster.nodes["n3"].service)
    await fill.run()
    assert not new.is_lacking
    assert await new.count() == 8
    assert (await new.item("i0") or {})["state"] == "CANCELLED"


async def test_the_archive_stays_incomplete_while_a_voter_is_unreachable(cluster: FakeCluster) -> None:
    rows = await ended(cluster, 5)
    old, new = real_archive(cluster.nodes["n1"]), real_archive(cluster.nodes["n3"])
    old.is_lacking = new.is_lacking = True
    await old.store(rows, [], 5)
    gone = cluster.nodes["n2"].server
    assert gone is not None
    await gone.close()
    await ArchiveSync(cluster.nodes["n3"].service).run()
    assert (await new.count(), new.is_lacking) == (5, True), "n2 may have more"


async def test_the_archive_keeps_the_newer_row_of_an_item(cluster: FakeCluster) -> None:
    (row,) = await ended(cluster, 1)
    archive = real_archive(cluster.nodes["n2"])
    await archive.add([row])
    await archive.add([row._replace(state="FAILED", finished_wall_ms=row.finished_wall_ms - 1)])
    assert (await archive.history())[0][0]["state"] == "CANCELLED"
    (kept,), _ = await archive.page_of_bytes(0, 10, 10)
    assert kept == row


async def test_only_peers_may_read_the_archive_route(cluster: FakeCluster) -> None:
    for role, expected in (("reader", 403), ("worker", 403), ("peer", 200)):
        async with ApiClient(cluster.nodes["n1"], f"token-of-{role}") as api:
            assert (await api.get("/work/archive"))[0] == expected
