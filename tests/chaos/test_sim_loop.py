"""A simulated event loop runs all jobs of one executor, in order."""

from __future__ import annotations

from chaos.sim.clock import NodeClock
from chaos.sim.loop import EventQueue, NodeLoop


def test_jobs_queued_behind_a_paused_job_run_after_it() -> None:
    queue = EventQueue()
    loop = NodeLoop(queue, NodeClock(queue), "n1")
    loop.splits = lambda: True
    done: list[str] = []

    def syncs() -> None:
        assert loop.paused_job is not None
        done.append("begins")
        loop.paused_job.wait()
        done.append("ends")

    disk = object()
    first = loop.run_in_executor(disk, syncs)
    others = [loop.run_in_executor(disk, done.append, name) for name in ("second", "third")]
    queue.run_until(1.0)
    assert first.done() and all(each.done() for each in others)
    assert done == ["begins", "ends", "second", "third"]
