"""Voters behind a real nginx, with the configuration from the manual."""

from __future__ import annotations

import asyncio
import json
import random
import shutil
import socket
import subprocess
from contextlib import AsyncExitStack, closing, contextmanager

import pytest
from aiohttp import web

from ringraft.cli.demo.ports import free_ports
from ringraft.client import Client, SyncQueue
from tests import forking
from tests.client.servers import serving
from tests.docs.pages import assert_output_is_true, code
from tests.integration.cluster import Cluster, call, voter_process, with_timers
from tests.waiting import HANG_S, eventually

NGINX = shutil.which("nginx") or shutil.which("nginx", path="/usr/sbin")
pytestmark = pytest.mark.skipif(NGINX is None, reason="needs nginx")
VOTERS = ["n1", "n2", "n3"]
OUTPUT_BYTES = 5_000_000
WRITES = f'head -c {OUTPUT_BYTES} /dev/urandom > "$RINGRAFT_OUTPUT_DIR/games.bin"'
EXECUTORS = json.dumps(
    {"t-write": {"command": ["sh", "-ec", WRITES], "collect": True}, "t-none": {"command": ["true"]}}
)


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@contextmanager
def nginx(directory, ports, body_limit="16m", connections="16384"):
    """Serve each key of ``ports`` from the node at its value."""
    documented, limits = code("docs/operations/proxy.md", "nginx")
    shared, server = documented.replace("16m", body_limit).split("server {")
    servers = (
        "server {" + server.replace("listen 8770", f"listen 127.0.0.1:{public}").replace(":9770;", f":{own};")
        for public, own in ports.items()
    )
    paths = "".join(f"{kind}_temp_path {directory};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    main = f"daemon off; master_process off; pid {directory}/nginx.pid; {limits.replace('16384', connections)}"
    (directory / "nginx.conf").write_text(f"{main} http {{ access_log off; {paths} {shared} {''.join(servers)} }}")
    command = [NGINX, "-e", str(directory / "nginx.log"), "-c", str(directory / "nginx.conf")]
    with subprocess.Popen(command) as process:
        try:
            eventually(lambda: all(map(is_listening, ports)))
            yield
        finally:
            process.kill()


@contextmanager
def behind_nginx(directory, body_limit, voters=3):
    """Yield a cluster whose nodes reach each other only through nginx. Its ``ports`` are those of nginx."""
    cluster = Cluster(directory, voters=voters)
    own_ports = free_ports(voters)
    for name, port in zip(list(cluster.nodes), own_ports, strict=True):
        cluster.nodes[name] = voter_process(directory, name, f"127.0.0.1:{port}", cluster.peers, *with_timers(()))
    with nginx(directory, dict(zip(cluster.ports, own_ports, strict=True)), body_limit), closing(cluster):
        cluster.start().worker("w1", "--set", f"worker.executors={EXECUTORS}")
        first = cluster.add(work_type="t-none")
        eventually(lambda: cluster.item(first)["state"] == "COMPLETED")  # The worker now knows all voters.
        yield cluster


def addresses_from(cluster, first):
    """The addresses at nginx, starting with that of the voter ``first``."""
    return [f"127.0.0.1:{cluster.ports[VOTERS.index(name)]}" for name in sorted(VOTERS, key=lambda name: name != first)]


async def add_by_stream(addresses):
    async with Client(addresses, timeout_s=HANG_S) as client, client.stream() as stream:
        return await stream.call("add", {"work_type": "t-streamed"})


@pytest.mark.parametrize("body_limit", ["1m", pytest.param("16m", marks=pytest.mark.long)])
def test_work_goes_on_through_a_killed_leader(tmp_path, body_limit):
    """nginx's default limit of 1 MB is below the size of the files."""
    with behind_nginx(tmp_path, body_limit) as cluster:
        leader = cluster.leader(VOTERS)
        addresses = addresses_from(cluster, leader)
        members = forking.run("ringraft", "node", "members", "list", "--addr", addresses[0])
        assert all(address in members.stdout for address in addresses)
        assert_output_is_true("docs/operations/proxy.md", members.stdout, "members list")
        cluster.nodes[leader].kill()
        assert call(f"http://{addresses[0]}", "GET", "/status").status == 502
        survivors = [name for name in VOTERS if name != leader]
        cluster.leader(survivors)

        status = forking.run("ringraft", "status", "--json", "--addr", ",".join(addresses))
        assert json.loads(status.stdout)["status"]["leader_id"] != leader, status.stderr
        # This write has no idempotency key, so it could not be repeated at the next address.
        planned = forking.run("ringraft", "data", "plan", "--now", "--addr", ",".join(addresses))
        assert planned.returncode == 0, planned.stderr
        assert asyncio.run(add_by_stream(addresses))["work_id"]
        (tmp_path / "model.bin").write_bytes(random.Random(1).randbytes(OUTPUT_BYTES))
        with SyncQueue(addresses, timeout_s=HANG_S) as queue:
            queue.put_file(tmp_path / "model.bin")
            item = queue.wait(queue.add("t-write").work_id, wait_s=HANG_S)
        assert [one["bytes"] for one in cluster.item(item.work_id, survivors[0])["artifacts"]] == [OUTPUT_BYTES]

        alone = forking.run("ringraft", "status", "--timeout", "3", "--addr", addresses[0])
        assert "proxy" in alone.stderr and "<html>" not in alone.stderr and "applied" not in alone.stderr


@pytest.mark.long
def test_an_upload_that_cannot_pass_is_a_problem_that_names_the_limit(tmp_path):
    with behind_nginx(tmp_path, "8k") as cluster:
        work_id = cluster.add(work_type="t-write")

        def stuck():
            return [one for one in cluster.get("n1", "/problems").ok()["items"] if one["kind"] == "items_waiting"]

        (problem,) = eventually(stuck)
        assert work_id in problem["cause"] and problem["cause"].count("client_max_body_size") == 1
        cluster.post("n1", "/work/cancel", {"work_id": work_id}).ok()
        eventually(lambda: not stuck())


@pytest.mark.parametrize(("connections", "is_enough"), [("16384", True), ("768", False)])
async def test_long_polls_pass_the_documented_limit_and_fail_over_at_debians(tmp_path, connections, is_enough):
    polls, served_by, all_arrived = 400, [], asyncio.Event()

    async def node(request):
        served_by.append(request.host)
        if len(served_by) == polls:
            all_arrived.set()
        await all_arrived.wait()
        return web.json_response({})

    (public,) = free_ports(1)
    async with serving(node) as direct, AsyncExitStack() as stack:
        stack.enter_context(nginx(tmp_path, {public: int(direct.rpartition(":")[2])}, connections=connections))
        addresses = [f"127.0.0.1:{public}", direct]
        clients = [await stack.enter_async_context(Client(addresses, timeout_s=HANG_S)) for _ in range(polls)]
        assert await asyncio.gather(*(client.get("/events", wait_s=HANG_S) for client in clients)) == [{}] * polls
    assert (served_by.count(addresses[0]) == polls) == is_enough
