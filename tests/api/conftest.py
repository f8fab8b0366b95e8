"""The in-process cluster that most API tests use, and a check of every response against its declared type."""

from __future__ import annotations

import random
from collections.abc import AsyncIterator
from types import SimpleNamespace

import msgspec
import pytest

from ringraft.api.server import service
from ringraft.api.server.middleware import Middleware
from ringraft.api.server.route import JSON_TYPE
from ringraft.state.commands import Configure, NodeStatus
from ringraft.state.model import Command
from tests.api.fake_node import FakeCluster


@pytest.fixture
async def cluster() -> AsyncIterator[FakeCluster]:
    """The leader n1 and the follower n2. The worker w1 is recorded in the log."""
    found = FakeCluster()
    for name in ("n1", "n2"):
        await found.add_node(name)
    found.lead("n1")
    found.append(Command(Configure(found.nodes["n1"].settings.limits())), Command(NodeStatus("w1", 1, True)))
    found.form()
    yield found
    await found.close()


@pytest.fixture(autouse=True)
def responses_have_their_types(monkeypatch):
    """mypy cannot follow a response that a decider, the archive or another node has built."""
    faults, respond = [], Middleware._response

    def checked(self, call, reply):
        response = respond(self, call, reply)
        for answer in call.route.answers:
            if (answer.status, answer.content_type, reply.content_type) == (reply.status, JSON_TYPE, JSON_TYPE):
                try:
                    msgspec.json.decode(response.body, type=answer.body)
                except msgspec.ValidationError as error:
                    faults.append(f"{call.route.method} {call.route.path}: {error}")
        return response

    monkeypatch.setattr(Middleware, "_response", checked)
    yield
    assert not faults


@pytest.fixture(autouse=True)
def seeded_keys(request, monkeypatch):
    """A loop's id and seed come from its request's key. With random keys, a failed test could not be repeated."""
    rng = random.Random(request.node.name)
    monkeypatch.setattr(service, "secrets", SimpleNamespace(token_hex=lambda size: rng.randbytes(size).hex()))
