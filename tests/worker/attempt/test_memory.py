"""An attempt that has ended leaves no reference cycle, which a node would keep once it is frozen (``node/gc.py``)."""

import gc

import pytest

from tests.waiting import until
from tests.worker.kit import WORKLOADS, Config, FakeTransfer

pytestmark = pytest.mark.process


def job(script):
    return {"command": ["sh", "-c", script], "collect": True}


EXECUTORS = {
    "quiet": job("true"),
    "with_files": job("echo 1; echo 1 >$RINGRAFT_OUTPUT_DIR/a; echo 2 >$RINGRAFT_CHECKPOINT_DIR/b; echo 3 >c"),
    "failing": job("echo 1 >$RINGRAFT_OUTPUT_DIR/a; echo 2 >$RINGRAFT_CHECKPOINT_DIR/b; exit 1"),
    "cancelled": job("echo 1 >$RINGRAFT_CHECKPOINT_DIR/b; sleep 600"),
    "entry_point": WORKLOADS["keep"],
    "warm": {**WORKLOADS["answer"], "warm": True},
}


@pytest.mark.parametrize("work_type", EXECUTORS)
async def test_an_ended_attempt_is_freed_without_a_collection(make, cluster, work_type):
    gc.collect()
    gc.freeze()  # What earlier tests have left may become garbage during this one.
    worker = make(Config(EXECUTORS), transfer=FakeTransfer(), batches=True)
    await worker.start()

    async def run(work_id):
        cluster.add(work_id, work_type)
        if work_type == "cancelled":
            await until(lambda: any(attempt["pid"] for attempt in worker.status()["running"]))
            cluster.cancel(work_id)
        await until(lambda: cluster.state(work_id) in ("COMPLETED", "FAILED", "CANCELLED") and not worker.attempt_count)

    await run("first")  # It fills caches.
    gc.collect()
    gc.disable()
    try:
        for work_id in ("a", "b"):
            await run(work_id)
        gc.set_debug(gc.DEBUG_SAVEALL)
        gc.collect()
        garbage = [repr(value) for value in gc.garbage if type(value).__module__.startswith("ringraft")]
    finally:
        gc.set_debug(0)
        gc.garbage.clear()
        gc.enable()
    assert garbage == []
