"""The in-process cluster that most API tests use."""

from __future__ import annotations

from collections.abc import AsyncIterator

import pytest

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
