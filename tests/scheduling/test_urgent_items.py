"""An urgent item preempts only for itself, and only once."""

import pytest

from ringraft.scheduling.work import Length
from ringraft.state import commands as ops
from ringraft.state.records import QueueKey, Reservation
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
    stopped = [name for node in 3 * NODES for name in cluster.renew(node, 5000)]
    assert len(stopped) == len(urgent)
    assert [name for node in NODES for name in cluster.claim_and_start(node)] == urgent


@pytest.mark.parametrize("is_reserved", [False, True])
def test_a_preempted_job_does_not_resume_only_to_be_preempted_again(is_reserved):
    cluster = running_sweep()
    for name in "abc":
        cluster.done(ops.Add(new_item(name, priority=90, requirements=GPU), "bob"))
    for node in 3 * NODES:
        cluster.renew(node, 5000)
    assert [name for node in NODES for name in cluster.claim_and_start(node)] == ["a", "b"]
    for node in 10 * NODES:
        cluster.renew(node, 10_000)
    if is_reserved:
        key = QueueKey(cluster.tables.item("sweep0").spec.shape, "")
        reservation = Reservation(key, "sweep0", ("n1",), cluster.log_ms, cluster.log_ms, awaits=int(Length.JOB))
        cluster.scheduler.memory.reservations = (reservation,)
    for following in ("c", "sweep0"):
        cluster.done(ops.Complete(*cluster.runs["n1"].popitem()))
        assert cluster.claim_and_start("n1") == [following]


def test_the_reason_says_what_a_preemption_waits_for():
    cluster = running_sweep()
    cluster.done(ops.Add(new_item("urgent", priority=90, requirements=GPU)))
    assert "checkpoint" in str(cluster.why("urgent"))
