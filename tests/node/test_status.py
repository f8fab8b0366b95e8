"""Values that a node computes for its metrics."""

from __future__ import annotations

import msgpack
import pytest

from ringraft.node.status import unpromoted_s
from ringraft.state import commands as ops
from ringraft.state.model import Limits
from tests.state.support import Queue, order, played

DAY_MS = 86_400_000


@pytest.mark.parametrize(("judge", "days"), [({}, [0, 1, 2, 0, 1]), (None, [0] * 5)])
def test_the_time_without_a_promotion_is_measured(judge: object, days: list[int]) -> None:
    queue, found = Queue(limits=Limits(lease_default_ms=3_600_000)), []
    config = msgpack.packb({"board_type": "hex8", "judge": judge})
    queue.done(ops.CreateCampaign(order(work_type="training", games=10, window=2, config=config), "t"))
    for day in range(5):
        found.append(round(unpromoted_s(queue.machine.tables) * 1000 / DAY_MS))
        if day == 2:
            queue.done(ops.PromoteModel("hex8_2p", b"1" * 32))
            found.append(round(unpromoted_s(queue.machine.tables) * 1000 / DAY_MS))
        played(queue, day, 10)
        [work_id] = queue.done(ops.Claim("n1", ("training",), 1, None, None))["claimed"]
        queue.done(ops.Complete(work_id, queue.item(work_id)["lease"]["token"]), step_ms=DAY_MS)
    assert found[:5] == days
