"""The route that enrols workers, which needs no credential."""

from __future__ import annotations

from collections import Counter
from unittest import mock

from ringraft.api.app import SERVICE
from ringraft.api.server.rate_limit import RateLimiter
from ringraft.client.tokens import digest_of, make_token
from ringraft.state.commands import CreateToken
from ringraft.state.model import Command
from tests.api.fake_node import ApiClient


async def test_wrong_tokens_cost_few_read_barriers_and_keep_no_machine_from_joining(cluster):
    node, secret = cluster.nodes["n2"], make_token("4c1f09ab77")
    cluster.append(Command(CreateToken("4c1f09ab77", digest_of(secret), "join")))
    node.app[SERVICE].refused_enrolments = RateLimiter(2, lambda: 0.0)

    async def enrol(secret):
        return (await api.post("/join/enrol", {"secret": secret, "node_id": "gpu", "sha256": "0" * 64}))[0]

    async with ApiClient(node, None) as api:
        with mock.patch.object(node.replica, "read_barrier", wraps=node.replica.read_barrier) as barrier:
            assert Counter([await enrol(make_token("4c1f09ab77")) for _ in range(10)]) == {403: 4, 429: 6}
        assert barrier.call_count == 4
        assert [await enrol(secret), await enrol(secret)] == [200, 200]
