"""Damage to the end of a voter's write-ahead log (WAL), with real processes."""

from __future__ import annotations

from pathlib import Path

import pytest

from ringraft.consensus.storage.segment import RECORD_BYTES, decode_header, scan
from tests.integration.cluster import Process
from tests.node.async_cluster import AsyncCluster, agree
from tests.node.items import add, held
from tests.waiting import leave_time_async, until

ITEM_ID = "held-by-two"


def newest_segment(voter: Process) -> Path:
    return max((voter.data_dir / "log").glob("journal-*.seg"))


def damage_record(voter: Process, how: str) -> None:
    """Damage the record of the item. A record after it would prove that it was synced, so that one is zeroed."""
    path = newest_segment(voter)
    data = path.read_bytes()
    records = scan(data, decode_header(data).salt).records
    payload, start = next((payload, at) for *_, payload, at in records if ITEM_ID.encode() in payload)
    end = start + RECORD_BYTES + len(payload)
    damaged = {
        "overwritten": (data[: end - 24] + b"\xa5" * 16 + data[end - 8 : end]).ljust(len(data), b"\0"),
        "zeroed": data[:start].ljust(len(data), b"\0"),
        "cut inside": data[: end - 10],
        "cut off": data[:start],
    }
    path.write_bytes(damaged[how])


def start(*voters: Process) -> None:
    for voter in voters:
        voter.start()
    for voter in voters:
        voter.wait_ready()


def long(*values: object) -> object:
    return pytest.param(*values, marks=pytest.mark.long)


@pytest.mark.parametrize(
    ("how", "starts", "mode"),
    [
        ("overwritten", 1, "raft"),
        long("cut off", 2, "raft"),
        long("cut inside", 1, "raft"),
        long("zeroed", 2, "raft"),
        long("overwritten", 2, "bully"),
        long("cut off", 1, "hybrid"),
    ],
)
async def test_one_damaged_wal_loses_no_acknowledged_item(tmp_path: Path, how: str, starts: int, mode: str) -> None:
    async with AsyncCluster(tmp_path, "--set", f"consensus.mode={mode}") as cluster:
        assert await until(lambda: add(cluster, "n1", "held-by-all"))
        await agree(cluster)
        leader = await cluster.leader()
        intact = cluster.voters[leader]
        damaged, lagging = (voter for voter in cluster.voters.values() if voter is not intact)
        lagging.kill()
        # The file ``mark`` records the synced position once a second. If it covered the record, the voter would refuse
        # to start.
        mark = damaged.data_dir / "log" / "mark"
        older_mark = mark.read_bytes()
        assert await until(lambda: add(cluster, leader, ITEM_ID))
        damaged.kill()
        intact.kill()
        mark.write_bytes(older_mark)
        damage_record(damaged, how)

        for _ in range(starts - 1):
            start(damaged)
            damaged.kill()
        start(damaged, lagging)
        await leave_time_async(1, for_="an election, which must not succeed")
        was_written = await add(cluster, lagging.node_id, "without-the-intact-voter", timeout_s=5)
        async with cluster.session.get(damaged.url + "/readyz") as answer:
            readiness = await answer.text()
        start(intact)
        assert await until(lambda: add(cluster, leader, "with-all"))
        await agree(cluster)
        for name in cluster.voters:
            assert ITEM_ID in await held(cluster, name)
        assert not was_written
        assert "[-]voter the Raft log was truncated" in readiness


@pytest.mark.parametrize("voters", [long(1), 3])
async def test_voters_that_all_have_a_torn_tail_recover_unattended(tmp_path: Path, voters: int) -> None:
    async with AsyncCluster(tmp_path, voters=voters) as cluster:
        assert await until(lambda: add(cluster, "n1", "before"))
        await agree(cluster)
        for voter in cluster.voters.values():
            voter.kill()
        for number, voter in enumerate(cluster.voters.values(), 1):
            with newest_segment(voter).open("ab") as segment:
                segment.write(bytes(70 * number))
        cluster.start()
        assert await until(lambda: add(cluster, "n1", "after"))
        await agree(cluster)
        assert await held(cluster, "n1") == {"before", "after"}
