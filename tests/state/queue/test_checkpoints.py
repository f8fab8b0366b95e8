"""Only an item's newest token may save a checkpoint, and a stopped item waits until its program has saved."""

import msgpack
import pytest

from ringraft.problems.work import restarting_items
from ringraft.state import commands as ops
from ringraft.state.machine import StateMachine
from ringraft.state.model import Limits
from ringraft.state.queue.decide.checkpoint import SAVE_DELAY_MS
from ringraft.state.queue.decide.reservations import is_preemptible
from ringraft.state.queue.decide.restarts import resume_point
from ringraft.state.queue.storage.item_codec import item_from_list, pack_item
from tests.scheduling.scheduled import Scheduled
from tests.state.support import Queue, code, new_item
from tests.wording import Naming

CPU = msgpack.packb({"cpus": 1})


def running(kind=Queue, **fields):
    queue = kind(Limits(preempt_margin=10, retention_ms=10_000_000))
    queue.done(ops.RegisterNode("n1", 1, ("worker",), None, CPU, (), "1.0"))
    queue.done(ops.Add(new_item("a", requirements=CPU, **fields)))
    token = queue.claim()[0]["lease"]["token"]
    queue.done(ops.Start("a", token))
    return queue, token


def save(token, serial=1, **more):
    return ops.SaveCheckpoint("a", token, serial, (bytes([serial]) * 32,), 100, **more)


@pytest.mark.parametrize(
    "ending",
    [
        lambda token: [ops.Release("a", token)],
        lambda token: [ops.Fail("a", token, "x")],
        lambda token: [ops.Fail("a", token, "x", retryable=False), ops.Retry("a")],
        lambda token: [ops.Cancel("a"), ops.Retry("a")],
        lambda token: [],
    ],
    ids=["released", "failed", "failed for good", "cancelled", "expired"],
)
def test_the_next_attempt_gets_the_checkpoint_and_fences_the_one_before(ending):
    queue, token = running()
    queue.done(save(token, 2))
    queue.done(save(token, 1))  # A request that was delayed.
    queue.done(ops.Renew("n1", (ops.LeaseRef("a", token, None),)))
    for op in ending(token):
        queue.done(op)
    [item] = queue.claim(step_ms=60_000)
    assert item["checkpoint"]["files"] == ["02" * 32]
    assert code(queue.do(save(token, 3))) == "stale_token"
    queue.assert_last_entry_changed_nothing()
    assert code(queue.do(save(item["lease"]["token"], holder="n2"))) == "forbidden"
    queue.done(ops.Complete("a", item["lease"]["token"]))
    assert "checkpoint" not in queue.item("a")


def test_a_checkpoint_survives_a_snapshot():
    queue, token = running(grace_ms=0)
    queue.done(save(token))
    item = queue.machine.tables.item("a")
    assert item_from_list(msgpack.unpackb(pack_item(item)), item.spec, "item") == item


def test_a_timed_out_item_is_held_until_its_worker_has_saved_or_is_gone():
    queue, token = running(timeout_ms=1000, grace_ms=60_000)
    assert queue.claim(step_ms=1000) == queue.claim(step_ms=SAVE_DELAY_MS - 1) == []
    queue.done(ops.SaveCheckpoint("a", token, hold_ms=15_000))
    assert queue.claim(step_ms=14_999) == []
    queue.done(save(token, progress=msgpack.packb(7), hold_ms=0))
    assert queue.claim() == [], "the usual back-off follows"
    [item] = queue.claim(step_ms=1000)
    assert (item["progress"], item["checkpoint"]["token"], item["grace_s"]) == (7, token, 60)

    queue.done(ops.Start("a", item["lease"]["token"]))
    queue.done(ops.SaveCheckpoint("a", item["lease"]["token"], hold_ms=15_000), step_ms=1000)
    assert queue.claim(step_ms=15_000), "a hold that is not renewed ends"


def test_a_stored_checkpoint_makes_an_item_preemptible():
    queue, token = running(Scheduled)
    queue.done(ops.Add(new_item("high", priority=90, requirements=CPU)))
    renew = ops.Renew("n1", (ops.LeaseRef("a", token, None),))
    assert queue.done(renew, 10_000)["leases"][0]["ok"]
    queue.done(save(token))
    assert queue.done(renew, 1000)["leases"][0]["code"] == "preempted"
    queue.done(ops.Cancel("high"))
    assert queue.claim() == []
    queue.done(save(token, 2, hold_ms=0))
    assert queue.claim(step_ms=1)[0]["checkpoint"]["serial"] == 2


def kept(item):
    return [(one["rank"], one["serial"]) for one in item["checkpoint"]["saves"]]


def test_the_save_that_an_attempt_came_from_is_kept_beside_the_newest():
    queue, token = running()
    for serial in (1, 2, 3):
        queue.done(save(token, serial))
    assert kept(queue.item("a")) == [(0, 3), (0, 2)]
    queue.done(save(token, 4, replaces_newest=True, partial_artifacts=msgpack.packb([{"name": "model.pt"}])))
    queue.done(ops.Fail("a", token, "x"))
    [item] = queue.claim(step_ms=60_000)
    assert (kept(item), item["checkpoint"]["serial"]) == ([(0, 4), (0, 2)], 4)
    queue.done(ops.Fail("a", item["lease"]["token"], "x", retryable=False))
    assert queue.item("a")["partial_artifacts"] == [{"name": "model.pt"}]
    item = queue.machine.tables.item("a")
    assert item_from_list(msgpack.unpackb(pack_item(item)), item.spec, "item") == item


@pytest.mark.parametrize(("hold_ms", "wait_ms"), [(None, SAVE_DELAY_MS), (0, 1)], ids=["silent", "done"])
def test_each_member_of_a_gang_saves_and_the_gang_waits_for_the_last(hold_ms, wait_ms):
    queue = Scheduled(Limits(lease_default_ms=30_000))
    queue.done(ops.Add(new_item("a", gang_size=2, gang_timeout_ms=60_000)))
    for node_id in ("n1", "n2"):
        queue.done(ops.RegisterNode(node_id, 1, ("worker",), None, CPU, (), "1.0"))
        queue.done(ops.Claim(node_id, None, 1, None, None))
    first, second = queue.machine.tables.item("a").members
    assert code(queue.do(save(second.token, holder=first.node_id))) == "forbidden"
    for token, serial in ((second.token, 1), (first.token, 5), (second.token, 2), (second.token, 3)):
        queue.done(save(token, serial))
    assert (kept(queue.item("a")), queue.item("a")["checkpoint"]["serial"]) == ([(0, 5), (1, 3), (1, 2)], 5)
    queue.done(ops.Release("a", first.token))
    queue.done(ops.SaveCheckpoint("a", first.token, hold_ms=0))
    queue.done(ops.Tick(), 10_000)
    assert not queue.machine.tables.item("a").is_ready, "the other member hears of it at its next renewal"
    queue.done(save(second.token, 4, hold_ms=hold_ms))
    queue.done(ops.Tick(), wait_ms)
    item = queue.machine.tables.item("a")
    assert item.is_ready and item_from_list(msgpack.unpackb(pack_item(item)), item.spec, "item") == item


def restart(queue, token, run_ms, *, after_release=()):
    """Release the running item after ``run_ms``, and start it again. Returns its new token; None if it has failed."""
    for _ in range(run_ms // 5000):
        queue.done(ops.Renew("n1", (ops.LeaseRef("a", token, None),)), 5000)
    for op in (ops.Release("a", token), *after_release):
        queue.done(op)
    if queue.item("a")["state"] == "FAILED":
        return None
    token = queue.claim()[0]["lease"]["token"]
    queue.done(ops.Start("a", token))
    return token


@pytest.mark.parametrize(("run_ms", "limit"), [(65_000, 10), (30_000, 20), (0, 100)])
@pytest.mark.parametrize("saves_the_same", [False, True])
def test_releases_without_progress_become_a_problem_and_then_fail_the_item(run_ms, limit, saves_the_same):
    queue, token = running()
    tables = queue.machine.tables
    if saves_the_same:
        queue.done(save(token))
        token = restart(queue, token, run_ms)
    for count in range(1, limit):
        token = restart(queue, token, run_ms)
        if saves_the_same:
            queue.done(save(token))
        assert queue.item("a")["releases_without_progress"] == count
        causes = [one.cause for one in restarting_items(tables)]
        assert causes == [Naming("item a", f"{count} times", f"fails at {limit}")] * (count >= 3)
    assert restart(queue, token, run_ms) is None
    assert queue.item("a")["error"] == Naming(f"{limit} times", "checkpoint") and not list(restarting_items(tables))
    assert queue.done(ops.Release("a", token)) == {"status": "released"}
    queue.done(ops.Retry("a"))
    assert "releases_without_progress" not in queue.item("a")


@pytest.mark.parametrize("is_late", [False, True])
def test_an_item_that_saves_new_checkpoints_is_released_any_number_of_times(is_late):
    queue, token = running()
    for _ in range(8):
        token = restart(queue, token, 65_000)
    for serial in range(1, 15):
        if not is_late:
            queue.done(save(token, serial))
        token = restart(queue, token, 65_000, after_release=[save(token, serial)] * is_late)
        assert token is not None and not list(restarting_items(queue.machine.tables))


def test_an_item_whose_next_release_could_fail_it_is_not_preempted():
    queue, token = running()
    queue.done(save(token))
    for count in range(10):
        token = restart(queue, token, 0)
        assert is_preemptible(queue.machine.tables.item("a")) == (count < 9)


def save_output(token, serial):
    return ops.SaveCheckpoint("a", token, serial, output_files=(bytes([100 + serial]) * 32,), output_bytes=serial)


def test_the_newest_output_stays_with_the_checkpoint_and_is_no_progress():
    queue, token = running()
    assert not queue.done(save_output(token, 1))["has_checkpoint"]
    queue.done(save(token, 2))
    point = resume_point(queue.machine.tables.item("a"))
    queue.done(save_output(token, 5))
    for delayed in (save_output(token, 4), save(token, 3)):
        queue.done(delayed)
    item = queue.machine.tables.item("a")
    assert resume_point(item) == point
    assert item.checkpoint.kept_files == (bytes([2]) * 32, bytes([105]) * 32)
    assert StateMachine.restore(queue.machine.snapshot()).tables.item("a") == item
    queue.done(save(token, 6))
    assert queue.item("a")["checkpoint"]["output"]["bytes"] == 5


def test_a_resumed_rerun_gets_the_files_of_an_item_that_saved_no_output():
    queue, token = running()
    queue.done(save(token, partial_artifacts=msgpack.packb([{"name": "model.pt"}])))
    queue.done(ops.Fail("a", token, "x", retryable=False))
    queue.done(ops.Add(new_item("b", rerun_of="a", resumes=True)))
    queue.done(ops.Add(new_item("c", rerun_of="a")))
    assert [queue.item(name).get("partial_artifacts") for name in "bc"] == [[{"name": "model.pt"}], None]
