"""Adding and removing voters over REST; the log applies at once here, so nobody ever catches up by itself."""

from __future__ import annotations

import asyncio

import pytest

from ringraft.api.cluster.health import last_contact_s
from ringraft.consensus.base import VoterStatus
from ringraft.membership.base import Member, MemberState
from ringraft.state.commands import AdmitVoter, founding_id
from ringraft.state.model import Command
from tests.api.fake_node import Asker, FakeCluster, FakeNode, one_node


async def members(asker: Asker) -> dict[str, str]:
    status, body, _ = await asker.get("/raft/members")
    assert status == 200
    return {row["node_id"]: row["role"] for row in body["items"]}


async def test_a_voter_is_added_as_a_learner_and_removed_again() -> None:
    async with one_node() as node, Asker(node) as asker:
        assert await members(asker) == {"n1": "voter"}
        status, body, _ = await asker.post("/raft/members/n2", {"address": "127.0.0.1:8771"})
        assert (status, body["role"], body["address"]) == (202, "learner", "127.0.0.1:8771")
        status, body, _ = await asker.post("/raft/members/n2", {"address": "127.0.0.1:8771"})
        assert status == 202, "a repeat says how far it is"
        status, body, _ = await asker.ask("DELETE", "/raft/members/n2?confirm=c-another")
        assert (status, body["code"]) == (409, "conflict"), "it was meant for another cluster"
        assert await members(asker) == {"n1": "voter", "n2": "learner"}
        cluster_id = (await asker.get("/status"))[1]["cluster_id"]
        status, body, _ = await asker.ask("DELETE", f"/raft/members/n2?confirm={cluster_id}")
        assert (status, body["status"], body["node_id"]) == (200, "removed", "n2")
        status, body, _ = await asker.ask("DELETE", "/raft/members/n2")
        assert (status, body["code"]) == (404, "not_found")
        status, body, _ = await asker.ask("DELETE", "/raft/members/n1")
        assert (status, body["code"]) == (409, "conflict")
        assert "last voter" in body["detail"]


@pytest.mark.parametrize(
    "by_log_s, by_heartbeat_s, latest_s", [(612.4, 0.5, 0.5), (0.02, 0.5, 0.02), (None, 0.5, 0.5), (None, None, None)]
)
def test_a_voter_was_heard_when_it_was_heard_last(
    by_log_s: float | None, by_heartbeat_s: float | None, latest_s: float | None
) -> None:
    """A follower hears another one by the log in elections only."""
    member = Member("n2", MemberState.ALIVE, 1, (), ("voter",), by_heartbeat_s)
    assert last_contact_s(VoterStatus("n2", 5, by_log_s, True), member) == latest_s


async def test_adding_waits_for_the_admission_when_asked_to() -> None:
    async with one_node() as node, Asker(node) as asker:
        introspector = asyncio.create_task(asker.post("/raft/members/n2?wait_s=30", {"address": "127.0.0.1:8771"}))
        table = node.replica.machine.tables
        while "n2" not in table.voters:  # noqa: ASYNC110 - what is waited for has no event
            await asyncio.sleep(0.005)
        admission = AdmitVoter("n2", "d2", 1, 2, "127.0.0.1:8771", table.voters_index)
        node.cluster.append(Command(admission))
        status, body, _ = await introspector
        assert (status, body["role"], body["data_id"]) == (200, "voter", "d2")


async def test_a_request_for_another_cluster_of_the_same_id_is_refused() -> None:
    cluster = FakeCluster()
    node = await cluster.add_node("n1")
    cluster.lead("n1")
    try:
        async with Asker(node) as asker:

            async def add(founding: str) -> tuple[int, str]:
                headers = {"X-Ringraft-Founding": founding}
                status, body, _ = await asker.post("/work/add", {"work_type": "t"}, headers=headers)
                return status, str(body.get("detail"))

            assert (await add("another"))[0] == 503, "before the first entry about the voters nobody can tell"
            cluster.form()
            status, told = await add("another")
            assert status == 403 and "foreign_cluster" in told
            assert (await add(founding_id(node.replica.voter_table.formation_id)))[0] == 200
    finally:
        await cluster.close()


@pytest.mark.parametrize("address", ["", "n2", "n2:0", "http://n2:1", "n2:99999", "n 2:1", 5, None])
async def test_an_address_that_nobody_can_dial_is_refused(address: object) -> None:
    async with one_node() as node, Asker(node) as asker:
        status, body, _ = await asker.post("/raft/members/n2", {"address": address})
        assert (status, body["code"]) == (422, "invalid_field")


async def test_an_address_that_is_none_is_told_in_words() -> None:
    async with one_node() as node, Asker(node) as asker:
        _, body, _ = await asker.post("/raft/members/n2", {"address": "n2:99999"})
        assert body["detail"] == "/address 'n2:99999' is not host:port, with a port from 1 to 65535"


async def test_a_leader_that_is_removed_hands_over_first() -> None:
    cluster = FakeCluster()
    nodes: list[FakeNode] = [await cluster.add_node(name) for name in ("n1", "n2")]
    try:
        cluster.lead("n1")
        cluster.form()
        async with Asker(nodes[0]) as asker:
            status, body, _ = await asker.ask("DELETE", "/raft/members/n1")
        assert status == 200, body
        assert cluster.leader == "n2"
        assert list(nodes[1].replica.machine.tables.voters) == ["n2"]
    finally:
        await cluster.close()
