"""The parts of a node that its listener needs, on a clock that the test moves."""

from types import SimpleNamespace
from typing import Any

from ringraft.api.server.admission import Admission
from ringraft.api.server.capacity import Capacity
from ringraft.api.server.connection import ConnectionLimiter
from ringraft.api.server.overload import Overload
from ringraft.auth.principals import Credentials
from ringraft.auth.problems import LeaderHint
from ringraft.base.clock import ManualClock
from ringraft.base.serving_clock import ServingClock
from ringraft.config import load_settings


def listening_node(connections_max: int = 1000) -> Any:
    http, clock = load_settings({}, files=()).http, ManualClock()
    node: Any = SimpleNamespace(clock=clock, proposals=0, leader_hint=LeaderHint, answer_headers=lambda _: {})
    node.serving_clock = ServingClock(clock)
    node.overload = Overload("n1", clock, node.serving_clock)
    node.admission = Admission(clock, node.overload, lambda: node.proposals)
    node.capacity = Capacity(http, node.overload)
    node.credentials = Credentials("a secret")
    node.limiter = ConnectionLimiter(http, node, connections_max=connections_max)
    return node
