"""An urgent item in a queue of ordinary ones preempts only for itself."""

import pytest

from ringraft.scheduling.preemption import PREEMPT_AFTER_MS
from ringraft.state import commands as ops
from tests.state.queue.scheduling.test_preemption import GPU, NODES, GpuCluster
from tests.state.support import new_item


def running_sweep():
    cluster = GpuCluster(20)
    cluster.done(ops.AddBatch(tuple(new_item(f"sweep{number}", requirements=GPU) for number in range(5))))
    for node in NODES:
        cluster.claim_and_start(node)
    return cluster


@pytest.mark.parametrize("urgent", [["a"], ["a", "b"]])
def test_the_items_behind_an_urgent_one_preempt_nothing(urgent):
    cluster = running_sweep()
    cluster.done(ops.AddBatch(tuple(new_item(name, priority=90, requirements=GPU) for name in urgent)))
    stopped = [name for node in 3 * NODES for name in cluster.renew(node, PREEMPT_AFTER_MS // 2)]
    assert len(stopped) == len(urgent)
    assert [name for node in NODES for name in cluster.claim_and_start(node)] == urgent
