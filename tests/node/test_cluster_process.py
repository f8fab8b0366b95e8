"""The running cluster: three real processes, killed and restarted."""

import asyncio
import json
import os
import signal
import socket
import stat
from functools import partial

import aiohttp
import psutil
import pytest

from tests import forking
from tests.integration.cluster import refused_start, voter_process
from tests.node.async_cluster import AsyncCluster, agree
from tests.node.items import ITEM, add, held
from tests.node.processes import free_ports
from tests.waiting import LONG_POLL_S, WAKE_S, until


async def test_three_voters_elect_a_leader_and_take_writes_anywhere(tmp_path):
    async with AsyncCluster(tmp_path) as cluster:
        for node_id, voter in cluster.voters.items():
            assert voter.ready == {
                "event": "ready", "node_id": node_id, "url": voter.url, "pid": voter.pid,
            }  # fmt: skip
            assert stat.S_IMODE(voter.data_dir.stat().st_mode) == 0o700
        leader = await cluster.leader()
        for node_id in cluster.voters:
            assert await add(cluster, node_id, f"on-{node_id}")

        await agree(cluster)
        for node_id in cluster.voters:
            assert await held(cluster, node_id) == {"on-n1", "on-n2", "on-n3"}
        status = await cluster.get(leader, "/status")
        assert status["is_leader"]
        assert status["voters_alive"] == 3

        async def everybody_alive():
            return (await cluster.get(leader, "/status"))["alive_peers"] == 3

        await until(everybody_alive)


async def test_killing_the_leader_loses_no_acknowledged_write(tmp_path):
    async with AsyncCluster(tmp_path) as cluster:
        leader = await cluster.leader()
        survivors = [node_id for node_id in cluster.voters if node_id != leader]
        acknowledged, done = set(), asyncio.Event()

        async def write(node_id):
            number = 0
            while not done.is_set():
                number += 1
                key = f"{node_id}-{number}"
                await until(lambda key=key: add(cluster, node_id, key))
                acknowledged.add(key)

        writers = [asyncio.create_task(write(node_id)) for node_id in survivors]
        await until(lambda: len(acknowledged) >= 50)
        cluster.voters[leader].kill()
        before = len(acknowledged)
        await until(lambda: len(acknowledged) >= before + 50)
        done.set()
        await asyncio.gather(*writers)
        assert await cluster.leader(survivors) in survivors
        for node_id in survivors:
            await cluster.get(node_id, f"/work/item/{next(iter(acknowledged))}")
            assert acknowledged <= await until(lambda node_id=node_id: _all(cluster, node_id, acknowledged))
        cluster.voters[leader].start()
        cluster.voters[leader].wait_ready()
        assert acknowledged <= await until(lambda: _all(cluster, leader, acknowledged))


async def test_killing_all_and_restarting_them_keeps_every_acknowledged_write(tmp_path):
    async with AsyncCluster(tmp_path, "--set", "raft.snapshot_entries=100") as cluster:
        await cluster.leader()
        keys = [f"k{number}" for number in range(300)]
        adds = (partial(add, cluster, f"n{number % 3 + 1}", key) for number, key in enumerate(keys))
        await asyncio.gather(*map(until, adds))
        acknowledged = set(keys)
        terms = [(await cluster.get(node_id, "/status"))["term"] for node_id in cluster.voters]
        for voter in cluster.voters.values():
            voter.kill()
        cluster.start()
        await cluster.leader()
        assert await add(cluster, "n1", "after")
        for node_id in cluster.voters:
            assert acknowledged <= await until(lambda node_id=node_id: _all(cluster, node_id, acknowledged))
            assert (await cluster.get(node_id, "/status"))["term"] >= max(terms)
            assert json.loads((cluster.voters[node_id].data_dir / "cluster.json").read_text())["incarnation"] == 2


async def test_sigterm_transfers_leadership_and_exits_with_0(tmp_path):
    async with AsyncCluster(tmp_path) as cluster:
        leader = await cluster.leader()
        survivors = [node_id for node_id in cluster.voters if node_id != leader]
        assert cluster.voters[leader].terminate() == 0
        assert await cluster.leader(survivors) in survivors
        assert await add(cluster, survivors[0], "after")

        async def has_left():
            return (await cluster.get(survivors[0], "/status"))["peers"][leader]["state"] == "left"

        await until(has_left)


async def test_a_waiting_claim_at_a_follower_survives_the_leaders_death(tmp_path):
    async with AsyncCluster(tmp_path) as cluster:
        leader = await cluster.leader()
        first, second = (node_id for node_id in cluster.voters if node_id != leader)
        claiming = asyncio.create_task(cluster.post(first, "/work/claim", {"node_id": "w1", "wait_s": LONG_POLL_S}))

        async def claims_waiting():
            return (await cluster.get(leader, "/status"))["waiting_requests"] == 1

        await until(claims_waiting)
        cluster.voters[leader].kill()
        await until(lambda: add(cluster, second, "later"))
        status, body = await claiming
        assert (status, body["work"]["work_id"]) == (200, "later")


async def test_a_waiting_claim_ends_with_its_client_through_any_node(tmp_path):
    async with AsyncCluster(tmp_path) as cluster:
        leader = await cluster.leader()
        follower = next(node_id for node_id in cluster.voters if node_id != leader)

        async def claims_waiting(count):
            return (await cluster.get(leader, "/status"))["waiting_requests"] == count

        def claim(node_id, worker):
            return asyncio.create_task(cluster.post(node_id, "/work/claim", {"node_id": worker, "wait_s": LONG_POLL_S}))

        # This claim would be the first to run out of time, so the others do not end for that reason.
        living = claim(follower, "w1")
        await until(lambda: claims_waiting(1))
        gone = [claim(leader, "gone"), claim(follower, "gone")]
        await until(lambda: claims_waiting(3))
        for claiming in gone:
            claiming.cancel()
        await until(lambda: claims_waiting(1))
        assert await add(cluster, follower, "for-the-living")
        status, body = await living
        assert (status, [item["work_id"] for item in body["items"]]) == (200, ["for-the-living"])


async def test_a_waiting_claim_ends_cleanly_when_its_leader_stops(tmp_path):
    async with AsyncCluster(tmp_path) as cluster:
        leader = await cluster.leader()
        other = next(node_id for node_id in cluster.voters if node_id != leader)
        claiming = asyncio.create_task(cluster.post(leader, "/work/claim", {"node_id": "w1", "wait_s": LONG_POLL_S}))

        async def claims_waiting():
            return (await cluster.get(leader, "/status"))["waiting_requests"] == 1

        await until(claims_waiting)
        assert await asyncio.to_thread(cluster.voters[leader].terminate) == 0
        try:
            status, body = await claiming
        except aiohttp.ClientError:
            return  # The connection may break instead. No item was leased, and the client retries.
        assert (status, body.get("code")) in ((503, "shutting_down"), (504, "commit_unknown"), (200, None)), body
        assert await add(cluster, other, "after")


async def test_a_cluster_with_a_secret_works_and_rejects_requests_without_it(tmp_path):
    secret = tmp_path / "secret"
    secret.write_text("a-secret-of-more-than-sixteen-characters")
    secret.chmod(0o600)
    async with AsyncCluster(tmp_path, "--set", f"auth.secret_file={secret}") as cluster:
        leader = await cluster.leader()
        assert (await cluster.post("n1", "/work/add", ITEM))[0] == 401
        assert (await cluster.post("n1", "/nodes/heartbeat", {}))[0] == 401
        bearer = {"Authorization": f"Bearer {secret.read_text()}"}
        for node_id in cluster.voters:
            assert (await cluster.post(node_id, "/work/add", ITEM, **bearer))[0] == 200
        cluster.session.headers.update(bearer)

        async def everybody_alive():
            return (await cluster.get(leader, "/status"))["alive_peers"] == 3

        await until(everybody_alive)
        for voter in cluster.voters.values():
            assert secret.read_text() not in voter.errors()


async def test_a_waiting_claim_gets_an_item_and_the_finished_item_is_archived(tmp_path):
    voter = voter_process(
        tmp_path, "n1", "127.0.0.1:0", None, "--set", "queue.retention_s=1", "--set", "lease.min_s=0.2"
    )
    voter.start()
    voter.wait_ready()
    assert not voter.url.endswith(":0")
    async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=WAKE_S)) as session:

        async def post(path, body):
            async with session.post(voter.url + path, json=body) as answer:
                assert answer.status == 200, await answer.text()
                return await answer.json()

        claiming = asyncio.create_task(post("/work/claim", {"node_id": "w1", "wait_s": LONG_POLL_S}))

        async def claims_waiting():
            async with session.get(voter.url + "/status") as answer:
                return (await answer.json())["waiting_requests"] == 1

        await until(claims_waiting)
        await post("/work/add", ITEM | {"work_id": "parked"})
        work = (await claiming)["work"]
        assert work["work_id"] == "parked"
        await post("/work/complete", {"work_id": "parked", "token": work["lease"]["token"], "result": {"games": 10}})

        async def retired_and_archived():
            async with session.get(voter.url + "/work/items") as answer:
                if (await answer.json())["items"]:
                    return None
            async with session.get(voter.url + "/work/item/parked") as answer:
                return (await answer.json())["result"] == {"games": 10}

        await until(retired_and_archived)
        async with session.get(voter.url + "/work/history") as answer:
            assert [item["work_id"] for item in (await answer.json())["items"]] == ["parked"]
    assert voter.terminate() == 0


def test_a_second_signal_ends_at_once_and_a_restart_works(tmp_path):
    voter = voter_process(tmp_path, "n1", "127.0.0.1:0")
    voter.start()
    voter.wait_ready()
    os.kill(voter.pid, signal.SIGTERM)
    os.kill(voter.pid, signal.SIGTERM)
    assert voter.wait() in (0, 1)
    voter.kill()
    voter.start()
    voter.wait_ready()
    assert voter.terminate() == 0


def test_invalid_starts_are_refused_with_a_message(tmp_path):
    first = voter_process(tmp_path, "n1", "127.0.0.1:0")
    first.start()
    first.wait_ready()
    address = first.url.removeprefix("http://")

    def refused(voter, message):
        assert message in refused_start(*voter.command)

    refused(voter_process(tmp_path, "n9", address), "is in use")
    assert not (tmp_path / "n9").exists(), "a refused start leaves nothing behind"
    refused(voter_process(tmp_path, "n1", "127.0.0.1:0"), "in use by another process")
    assert first.terminate() == 0
    before = (tmp_path / "n1" / "cluster.json").read_text()
    (tmp_path / "n1").rename(tmp_path / "n2")
    refused(voter_process(tmp_path, "n2", "127.0.0.1:0"), "belongs to node n1")
    refused(voter_process(tmp_path, "n3", f"0.0.0.0:{free_ports(1)[0]}"), "secret")
    assert (tmp_path / "n2" / "cluster.json").read_text() == before


def test_the_error_for_a_used_port_names_the_port(tmp_path):
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        port = taken.getsockname()[1]
        errors = refused_start(*voter_process(tmp_path, "n1", f"127.0.0.1:{port}").command)
    assert f"port {port}" in errors


async def _all(cluster, node_id, wanted):
    found = await held(cluster, node_id)
    return found if wanted <= found else None


@pytest.fixture(autouse=True)
def nothing_left_running():
    """Fail if a test leaves a child process running. The fork server is started first, so it does not count."""
    forking.server()
    before = set(psutil.Process().children(recursive=True))
    yield
    assert not set(psutil.Process().children(recursive=True)) - before
