"""Forged gossip and UDP datagrams sent to real nodes. Covers the threats T9, T10 and T11 of ./README.md."""

from __future__ import annotations

import json
import os
import select
import socket
from typing import Any

import pytest

from ringraft.auth.node_signature import SIGNATURE_HEADER, NodeSigner
from ringraft.auth.principals import Principal, Role
from tests.defences.secured_cluster import SECRET, SecuredCluster
from tests.integration.cluster import call
from tests.membership.conformance.sniffer import sniffed
from tests.waiting import eventually

MADE_UP = 2**40
"""A gossip sequence number that no node reaches by itself."""


def signed(to: str, raw: bytes, secret: str = SECRET) -> dict[str, str]:
    """The headers of a gossip request to node ``to``, signed with ``secret``."""
    signature = NodeSigner(secret).sign(
        Principal("n2", Role.PEER, "n2"), sender="n2", to=to, request_id="r", method="POST", target="/gossip", body=raw
    )
    return {SIGNATURE_HEADER: signature, "Content-Type": "application/json"}


def poison(**more: Any) -> bytes:
    names = ("n1", "n2", "n3", "w1", "evil")
    entry = {"incarnation": 2**50, "sequence": MADE_UP, "age_s": 0, "addresses": ["203.0.113.9:1"]}
    entries = [{**entry, "node_id": name} for name in names]
    return json.dumps({"sender": "n2", "incarnation": 1, "entries": entries, **more}).encode()


@pytest.mark.parametrize("fault", ["no key", "key", "body", "node", "bit"])
def test_forged_gossip_is_rejected(secured: SecuredCluster, fault: str) -> None:
    raw = poison()
    headers = signed(
        "n3" if fault == "node" else "n1", raw, "another secret of some length" if fault == "key" else SECRET
    )
    if fault == "no key":
        del headers[SIGNATURE_HEADER]
    if fault == "bit":
        version, encoded, mac, *rest = headers[SIGNATURE_HEADER].split(".")
        headers[SIGNATURE_HEADER] = ".".join((version, encoded, mac[:-1] + ("1" if mac[-1] == "0" else "0"), *rest))
    sent = raw.replace(b"203.0.113.9", b"203.0.113.8") if fault == "body" else raw
    answer = call(secured.cluster.nodes["n1"].url, "POST", "/gossip", raw=sent, headers=headers)
    assert answer.status == (401 if fault == "no key" else 403)
    rows = secured.cluster.get("n1", "/gossip/peers").ok()["items"]
    assert all(row["sequence"] < MADE_UP for row in rows)


def test_false_gossip_from_an_authenticated_node_changes_no_voter_and_no_leader(secured: SecuredCluster) -> None:
    """A compromised node repeatedly sends false gossip with valid signatures."""
    before = secured.protected_state()
    for words in ({"voters": {"evil": "203.0.113.9:1"}}, {"leader_id": "evil"}, {"term": 99}):
        raw = poison(**words)
        for node in ("n1", "n2", "n3"):
            call(secured.cluster.nodes[node].url, "POST", "/gossip", raw=raw, headers=signed(node, raw)).refused(
                422, "unknown_field"
            )
    raw = poison()
    for node in ("n1", "n2", "n3"):
        for _ in range(5):
            call(secured.cluster.nodes[node].url, "POST", "/gossip", raw=raw, headers=signed(node, raw)).ok()
    assert secured.protected_state() == before
    for node in ("n1", "n2", "n3"):
        seen = secured.cluster.get(node, "/status").ok()
        assert "evil" not in seen["peers"]
        assert {row["node_id"]: row["url"] for row in seen["voters"]} == {
            name: secured.cluster.nodes[name].url for name in ("n1", "n2", "n3")
        }
        assert secured.cluster.post(node, "/work/add", {"work_type": "a"}).status == 200


def test_a_datagram_is_never_amplified(secured: SecuredCluster) -> None:
    """A datagram with a spoofed source address must not cause a flood at that address.

    The test sends random bytes and replays recorded datagrams from another address.
    """
    address = secured.swim("n1")
    recorded = sniffed(address[1], enough=40)
    before = secured.protected_state()
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
        sender.bind(("127.0.0.9", 0))
        for datagram in [*(os.urandom(size) for size in (1, 16, 200, 1400)), b"", *recorded, *recorded]:
            sender.sendto(datagram, address)
            received = 0
            while select.select([sender], [], [], 0.05)[0]:
                received += len(sender.recv(65_535))
            assert received <= len(datagram), f"{len(datagram)} bytes caused a response of {received}"
    assert secured.protected_state() == before
    eventually(lambda: secured.cluster.get("n1", "/status").ok()["voters_alive"] == 3)
