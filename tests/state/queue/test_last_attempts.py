"""An item is not tried again where that would be in vain, or is forbidden."""

import pytest

from ringraft.state import commands as ops
from ringraft.state.model import RUN_TYPE
from tests.state.support import Queue, new_item
from tests.wording import Naming


def start(queue):
    [item] = queue.claim()
    queue.done(ops.Start(item["work_id"], item["lease"]["token"]))
    return item["lease"]["token"]


def time_out(queue):
    token = start(queue)
    queue.done(ops.Tick(), 1000)
    return token


def settled(queue, work_id="job"):
    queue.done(ops.Tick(), 6000)
    return queue.item(work_id)


def with_job(**fields):
    queue = Queue()
    queue.done(ops.Add(new_item("job", work_type=RUN_TYPE, timeout_ms=1000, **fields)))
    return queue


def test_a_job_that_runs_out_of_time_without_a_checkpoint_fails_after_one_attempt():
    queue = with_job()
    queue.done(ops.Add(new_item("after", depends_on=("job",))))
    time_out(queue)
    job = settled(queue)
    assert (job["state"], job["attempt"], job["error"]) == ("FAILED", 1, Naming("1.0 s", "checkpoint", "--timeout-s"))
    assert settled(queue, "after")["state"] == "CANCELLED"
    queue.done(ops.Retry("job"))
    assert settled(queue)["state"] == "PENDING"


def test_a_job_is_tried_again_as_long_as_each_attempt_saves_even_after_its_time_has_passed():
    queue = with_job(max_attempts=5)
    for _ in range(2):
        queue.done(ops.SaveCheckpoint("job", time_out(queue), 1, (bytes(32),), 7), 4000)
        assert settled(queue)["state"] == "PENDING"
    time_out(queue)
    job = settled(queue)
    assert (job["state"], job["attempt"]) == ("FAILED", 3)


def test_a_job_with_one_attempt_fails_only_when_its_worker_has_stored_its_files():
    queue = with_job(max_attempts=1)
    token = time_out(queue)
    for _ in range(3):
        assert (queue.item("job")["state"], queue.claim()) == ("PENDING", [])
        queue.done(ops.SaveCheckpoint("job", token, hold_ms=15_000))
        queue.done(ops.Tick(), 10_000)
    queue.done(ops.SaveCheckpoint("job", token, 1, (bytes(32),), 7, hold_ms=0))
    assert queue.claim() == []
    job = settled(queue)
    assert (job["state"], job["attempt"], job["error"]) == ("FAILED", 1, "ran longer than 1.0 s on n1")


def test_a_job_with_one_attempt_fails_soon_after_its_time_if_its_worker_is_gone():
    queue = with_job(max_attempts=1)
    time_out(queue)
    assert settled(queue)["state"] == "FAILED"


def test_other_work_is_tried_again_after_a_timeout_because_it_may_have_hung():
    queue = Queue()
    queue.done(ops.Add(new_item("job", timeout_ms=1000)))
    time_out(queue)
    assert settled(queue)["state"] == "PENDING"


@pytest.mark.parametrize(("max_attempts", "state"), [(1, "FAILED"), (2, "PENDING")])
def test_a_ban_does_not_start_an_item_with_one_attempt_again(max_attempts, state):
    queue = Queue()
    queue.done(ops.Add(new_item("job", max_attempts=max_attempts)))
    start(queue)
    queue.done(ops.DistrustNode("n1"))
    assert queue.item("job")["state"] == state
