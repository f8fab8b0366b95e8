"""A new cluster has every feature from its first request on, although its log starts at the oldest command version."""

import asyncio
from contextlib import AsyncExitStack

import msgpack
import pytest

from ringraft.api.work.offline import OFFLINE_ADDS
from ringraft.replica.offline_adds import LocalAdds
from ringraft.state.commands import Configure, FormVoters, NodeStatus
from ringraft.state.model import COMMAND_VERSION, Command
from ringraft.state.records import VoterRecord
from tests.api.fake_node import ApiClient, FakeCluster
from tests.api.finishing import ok
from tests.waiting import until

RUN = {"work_type": "ringraft.run", "work_id": "first", "config": {"command": ["true"]}}


@pytest.fixture
async def api(tmp_path):
    """Asks a follower that has a leader, and has not yet applied the entry with the first voters."""
    async with AsyncExitStack() as stack:
        cluster = FakeCluster()
        cluster.needs_forming = True
        stack.push_async_callback(cluster.close)
        await (adds := LocalAdds(tmp_path / "local", cluster.clock)).open()
        leader, follower = await cluster.add_node("n1"), await cluster.add_node("n2", local_adds=adds)
        cluster.lead("n1")
        cluster.append(Command(Configure(leader.settings.limits())), Command(NodeStatus("w1", 1, True)))
        yield await stack.enter_async_context(ApiClient(follower))


async def once_formed(api, request):
    """Form the cluster while the request waits in the node."""
    service, waiting = api.node.service, []
    wait_live = service.wait_live
    service.wait_live = lambda end_s, **options: waiting.append(end_s) or wait_live(end_s, **options)
    asked = asyncio.ensure_future(request)
    await until(lambda: waiting or asked.done())
    api.node.cluster.form()
    return await asked


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("/work/add", RUN),
        ("/loop/start", {"board_type": "hex5", "endless": True}),
        ("/admin/tokens", {"role": "developer"}),
        ("/admin/distrust", {"node_id": "w1"}),
    ],
)
async def test_a_write_waits_until_the_command_version_is_known(api, path, body):
    await ok(once_formed(api, api.post(path, body)))


async def test_the_stream_waits_too(api):
    url = f"{api.node.url}/work/stream"
    async with await once_formed(
        api, api.session.ws_connect(url, protocols=["ringraft.v1"], headers=api.headers)
    ) as ws:
        await ws.send_bytes(msgpack.packb([[1, "add", RUN]]))
        assert msgpack.unpackb(await ws.receive_bytes())[0][1] == 200


async def test_until_then_the_node_is_starting_and_asks_for_no_upgrade(api):
    status, problem, _ = await api.post("/work/add?timeout_s=0.05", RUN)
    assert (status, problem["code"], problem["outcome"]) == (503, "starting", "not_applied")
    status, lines, _ = await api.get("/readyz")
    assert status == 503 and "[-]voter starting" in lines
    await ok(api.get("/datasets/hex5_2p?consistency=stale"))
    api.node.cluster.form()
    assert (await api.get("/readyz"))[0] == 200


async def test_on_older_data_a_write_names_the_voter_that_it_waits_for_and_that_voter_can_be_removed(api):
    versions = {"n1": COMMAND_VERSION, "n2": COMMAND_VERSION, "n3": 12}
    voters = tuple(VoterRecord(name, f"{name}:1", f"d-{name}", 1, True, versions[name]) for name in versions)
    api.node.cluster.append(Command(FormVoters("f", voters)))
    status, problem, _ = await api.post("/work/add?timeout_s=0.05", RUN)
    assert (status, problem["code"], problem["outcome"]) == (503, "upgrading", "not_applied")
    assert problem["detail"].endswith("ringraft node members remove n3")
    assert problem["detail"] in (await api.get("/readyz"))[1]
    await ok(api.request("DELETE", "/raft/members/n3?force=true"))
    await ok(api.post("/work/add", RUN))


async def test_an_offline_add_is_stored_and_sent_once_the_cluster_is_formed(api):
    cluster = api.node.cluster
    cluster.leader, cluster.is_connected = None, False
    assert (await api.post("/work/add?local=1", RUN))[1]["status"] == "queued_locally"
    cluster.is_connected = True
    cluster.lead("n2")
    sending = asyncio.create_task(api.node.app[OFFLINE_ADDS].run())
    try:
        await api.get("/work/local")
        cluster.form()
        await until(lambda: api.node.replica.machine.item("first"))
    finally:
        sending.cancel()
        await asyncio.gather(sending, return_exceptions=True)
