"""Gossip on a node: authorisation, invalid bodies, state that gossip cannot change, and saved peers."""

from __future__ import annotations

import asyncio
import io
import json
import random
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from ringraft.auth.node_signature import SIGNATURE_HEADER, NodeSigner
from ringraft.auth.principals import Credentials, Principal, Role
from ringraft.base.clock import ManualClock
from ringraft.gossip.core import Gossip
from ringraft.gossip.driver import Gossiper, NoResponse, SavedPeers
from ringraft.gossip.wire import parse
from ringraft.membership.base import Member, MemberState
from ringraft.node.gossip import PEERS_FILE, PeersFile, bootstrap_addresses
from ringraft.reach.address_book import AddressBook
from tests.api.fake_node import SECRET, ApiClient, FakeNode, one_node

OWN = {"sender": "n2", "incarnation": 1}
ENTRY = {"node_id": "n2", "incarnation": 1, "sequence": 1, "age_s": 0}
TOKENS = {
    "peer-token": Principal("p", Role.PEER),
    "worker-token": Principal("w", Role.WORKER, "n2"),
    "reader-token": Principal("r", Role.READER),
    "submitter-token": Principal("s", Role.SUBMITTER),
}


def set_members(node: FakeNode, *others: str) -> None:
    """Set the gossip core's members, as the membership would."""
    node.gossip._core.set_members({"n1": 1, **dict.fromkeys(others, 1)}, 0.0)


async def test_a_received_entry_is_stored_and_listed() -> None:
    async with one_node() as node, ApiClient(node) as asker:
        set_members(node, "n2")
        models = {"hex8": f"2 {'ab' * 32}", "hex7": "of another form"}
        status, body, _ = await asker.post("/gossip", {**OWN, "entries": [{**ENTRY, "models": models}]})
        assert (status, body["sender"]) == (200, "n1")
        _, listed, _ = await asker.get("/gossip/peers")
        assert [{**row, "age_s": 0} for row in listed["items"]] == [
            {"node_id": "n2", "incarnation": 1, "sequence": 1, "age_s": 0,
             "models": [{"config": "hex8", "version": 2, "sha256": "ab" * 32}]}
        ]  # fmt: skip
        assert node.gossip.content("n2") == {"models": models}
        assert node.gossip.holders("ab" * 32) == ["n2"]
        _, seen, _ = await asker.get("/status")
        assert seen["gossip"]["learned"] == 1


async def test_peers_show_the_load_that_the_membership_lacks() -> None:
    async with one_node() as node, ApiClient(node) as asker:
        node.gossip._core.publish({"resources": {"cpu_percent": 42.0}}, 0.0)
        _, peers, _ = await asker.get("/peers")
        assert peers[0]["resources"] == {"cpu_percent": 42.0}


@pytest.mark.parametrize(
    ("token", "expected"),
    [(None, 401), ("wrong", 401), ("reader-token", 403), ("submitter-token", 403), ("peer-token", 200), (SECRET, 200)],
)
async def test_only_nodes_may_gossip(token: str | None, expected: int) -> None:
    async with one_node(credentials=Credentials(SECRET, TOKENS)) as node, ApiClient(node, token) as asker:
        status, _, _ = await asker.post("/gossip", OWN)
        assert status == expected


async def test_a_worker_token_can_publish_only_its_own_entry() -> None:
    async with one_node(credentials=Credentials(SECRET, TOKENS)) as node, ApiClient(node, "worker-token") as asker:
        set_members(node, "n2", "n3")
        status, _, _ = await asker.post("/gossip", {**OWN, "sender": "n3"})
        assert status == 403
        entries = [{**ENTRY, "models": {"m": "1"}}, {**ENTRY, "node_id": "n3", "models": {"m": "evil"}}]
        status, _, _ = await asker.post("/gossip", {**OWN, "entries": entries})
        assert status == 200
        assert (node.gossip.content("n2"), node.gossip.content("n3")) == ({"models": {"m": "1"}}, {})


@pytest.mark.parametrize(
    ("raw", "expected"),
    [
        (b"", {400, 422}),
        (b"{", {400}),
        (b"[]", {422}),
        (b'{"sender":"n2","sender":"n3","incarnation":1}', {400}),
        (b'{"sender":"n2","incarnation":NaN}', {400}),
        (json.dumps({**OWN, "voters": {"evil": "h:1"}}).encode(), {422}),
        (json.dumps({**OWN, "leader_id": "n2"}).encode(), {422}),
        (json.dumps({**OWN, "entries": [{**ENTRY, "roles": ["voter"]}]}).encode(), {422}),
        (json.dumps({**OWN, "entries": [{**ENTRY, "sequence": 2**60}]}).encode(), {400, 422}),
        (json.dumps({**OWN, "versions": {f"x{n}": [1, 1] for n in range(5000)}}).encode(), {400, 422}),
        (b'{"sender":"n2","incarnation":1,"want":' + b"[" * 100 + b"]" * 100 + b"}", {400, 422}),
        (b" " * (1024 * 1024 + 1), {413}),
    ],
)
async def test_a_bad_body_is_refused_and_changes_nothing(raw: bytes, expected: set[int]) -> None:
    async with one_node() as node, ApiClient(node) as asker:
        set_members(node, "n2")
        before = node.gossip._core.summary()
        status, _, _ = await asker.request(
            "POST", "/gossip", data=io.BytesIO(raw), headers={"Content-Type": "application/json"}
        )
        assert status in expected
        assert node.gossip._core.summary() == before


async def test_gossip_from_another_cluster_is_refused() -> None:
    async with one_node() as node, ApiClient(node) as asker:
        set_members(node, "n2")
        status, body, _ = await asker.post("/gossip", {**OWN, "cluster_id": "c-other", "entries": [ENTRY]})
        assert (status, body["code"]) == (409, "conflict")
        assert node.gossip.content("n2") == {}


@pytest.mark.parametrize("fault", ["key", "body", "node", "bit"])
async def test_a_forged_message_changes_nothing(fault: str) -> None:
    raw = json.dumps({**OWN, "entries": [{**ENTRY, "models": {"m": "evil"}}]}).encode()
    signer = NodeSigner("another secret of this length here" if fault == "key" else SECRET)
    to = "n7" if fault == "node" else "n1"
    signed = signer.sign(Principal("n2", Role.PEER, "n2"), sender="n2", to=to, request_id="r", method="POST",
                         target="/gossip", body=raw)  # fmt: skip
    if fault == "bit":
        version, claims, mac, guests = signed.split(".")
        signed = ".".join((version, claims, mac[:-1] + ("0" if mac[-1] != "0" else "1"), guests))
    async with one_node() as node, ApiClient(node, None) as asker:
        set_members(node, "n2")
        sent = raw.replace(b"evil", b"EVIL") if fault == "body" else raw
        headers = {SIGNATURE_HEADER: signed, "Content-Type": "application/json"}
        status, _, _ = await asker.request("POST", "/gossip", data=sent, headers=headers)
        assert status == 403
        assert node.gossip.content("n2") == {}


async def test_a_replayed_message_changes_nothing() -> None:
    async with one_node() as node, ApiClient(node) as asker:
        set_members(node, "n2")
        first = {**OWN, "entries": [{**ENTRY, "models": {"m": "1"}}]}
        second = {**OWN, "entries": [{**ENTRY, "sequence": 2, "models": {"m": "2"}}]}
        for body in (first, second, first, first):
            assert (await asker.post("/gossip", body))[0] == 200
        assert node.gossip.content("n2") == {"models": {"m": "2"}}
        node.gossip._core.set_members({"n1": 1, "n2": 2}, 1.0)
        assert (await asker.post("/gossip", second))[0] == 200
        assert node.gossip.content("n2") == {}


async def test_poisoned_gossip_changes_neither_voters_nor_leader_nor_members_nor_state() -> None:
    def seen(node: FakeNode) -> Any:
        status = node.consensus.status()
        table = dict(node.replica.machine.tables.voters)
        return status, table, node.replica.machine.digest(), node.membership.members(), node.leader()

    async with one_node() as node, ApiClient(node) as asker:
        set_members(node, "n2")
        before = seen(node)
        entries = [
            {**ENTRY, "node_id": name, "incarnation": incarnation, "sequence": 2**52, "addresses": ["203.0.113.9:1"]}
            for name in ("n1", "n2", "evil", "leader", "voter")
            for incarnation in (1, 2, 2**53 - 1)
        ]
        body = {
            **OWN,
            "entries": entries,
            "versions": {"evil": [9, 9], "n1": [2**53 - 1, 1]},
            "want": ["evil", "n1"],
            "complete": True,
        }
        for _ in range(3):
            assert (await asker.post("/gossip", body))[0] == 200
        node.gossip.refresh(1.0)
        assert seen(node) == before
        assert node.peer_url("evil") is None
        assert "evil" not in {row["node_id"] for row in node.gossip.peers()}


async def save_peers(kept: SavedPeers) -> None:
    """Discard the peers."""


def member(node_id: str, role: str) -> Member:
    return Member(node_id, MemberState.ALIVE, 1, (f"{node_id}.example:1",), (role,), 0.0)


@pytest.mark.parametrize("is_guest", [False, True])
async def test_workers_cannot_forward_entries_and_a_token_holder_contacts_only_voters(is_guest: bool) -> None:
    asked, speaks_of = set(), {"n2": "w2", "w2": "w3", "w3": "n2"}

    class Gossips:
        async def ask(self, node_id: str, address: str, raw: bytes) -> bytes:
            asked.add(node_id)
            entry = {**ENTRY, "node_id": speaks_of[node_id], "models": {"m": "1"}}
            return json.dumps({**OWN, "entries": [entry]}).encode()

    roles = {"n2": "voter", "w2": "worker", "w3": "worker"}
    gossip = Gossiper(
        Gossip("w1", 1, random.Random(1)), transport=Gossips(), book=AddressBook(lambda: 0.0), clock=ManualClock(),
        members=lambda: {node_id: member(node_id, role) for node_id, role in roles.items()},
        voters=lambda: {"n2": "n2.example:1"},
        own_state=dict, cluster_id=lambda: "c-test", keep=save_peers, is_guest=is_guest,
    )  # fmt: skip
    await gossip.step()
    await asyncio.gather(*gossip._requests)
    assert asked == ({"n2"} if is_guest else {"n2", "w2", "w3"})
    assert [node_id for node_id in speaks_of if gossip.content(node_id)] == ["w2"]


def test_a_voters_address_is_never_taken_from_gossip() -> None:
    """Nodes send credentials to voters, so a forged voter address would leak them."""

    class Nowhere:
        async def ask(self, node_id: str, address: str, raw: bytes) -> bytes:
            raise NoResponse("this test sends no requests")

    members = {"w1": member("w1", "worker"), "n2": member("n2", "voter"), "n3": member("n3", "voter")}
    members["w1"] = replace(members["w1"], addresses=("w1.example:1", "n3.example:1"))
    clock, book = ManualClock(), AddressBook(lambda: 0.0)
    gossip = Gossiper(
        Gossip("n1", 1, random.Random(1)), transport=Nowhere(), book=book, clock=clock, members=lambda: members,
        voters=lambda: {"n2": "n2.example:1"}, own_state=dict, cluster_id=lambda: "c-test", keep=save_peers,
    )  # fmt: skip
    gossip.refresh(0.0)
    entries = [{**ENTRY, "node_id": name, "addresses": ["203.0.113.9:1"]} for name in members]
    gossip.receive(parse({**OWN, "entries": entries}), relays=True)
    gossip.refresh(1.0)
    for address in ("n2.example:1", "n3.example:1"):
        book.failed(address)
        assert book.best(address) == address
    assert "203.0.113.9:1" in book.addresses_of("w1")


async def test_saved_peers_are_loaded_after_a_restart(tmp_path: Path) -> None:
    peers = PeersFile(tmp_path)
    assert peers.saved == {}
    kept = {"n1": {"addresses": ["10.0.0.1:8770"], "votes": True}, "w1": {"addresses": ["10.0.0.9:1"], "votes": False}}
    await peers.store(kept)
    assert PeersFile(tmp_path).saved == kept
    assert bootstrap_addresses(["10.0.0.7:1"], kept) == ["10.0.0.7:1", "10.0.0.1:8770"]


@pytest.mark.parametrize("raw", [b"", b"[]", b"{", b'{"n1":{}}', b'{"n1":{"addresses":["x"],"votes":true}}', b"\xff"])
def test_an_unreadable_peers_file_is_ignored(tmp_path: Path, raw: bytes) -> None:
    (tmp_path / PEERS_FILE).write_bytes(raw)
    assert PeersFile(tmp_path).saved == {}
