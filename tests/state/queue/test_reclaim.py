"""A worker that was cut off reclaims its expired leases. ``test_model_queue.py`` mixes that with all other commands."""

import msgpack
import pytest

from ringraft.state import commands as ops
from tests.state.support import LEASE_MS, Queue, code, new_item, restored

TWO_GPUS = msgpack.packb({"gpus": [{"name": "RTX 4090", "vram_gb": 24}] * 2})


def gpus(count):
    return msgpack.packb({"gpu": {"count": count}})


def running(*items):
    """A queue in which ``n1`` has started these items, and their leases."""
    queue = Queue()
    queue.done(ops.RegisterNode("n1", 1, ("worker",), None, TWO_GPUS, (), "1"))
    queue.done(ops.AddBatch(items))
    leases = [(item["work_id"], item["lease"]["token"]) for item in queue.claim(max_items=len(items))]
    for lease in leases:
        queue.done(ops.Start(*lease))
    return queue, leases


@pytest.mark.parametrize("has_checkpoint", [False, True])
def test_any_number_of_cuts_use_no_attempt(has_checkpoint):
    queue, [lease] = running(new_item("a", max_attempts=2))
    if has_checkpoint:
        queue.done(ops.SaveCheckpoint(*lease, serial=1, files=(bytes(32),)))
    before = queue.item("a")
    for _ in range(3):
        queue.done(ops.Tick(), 2 * LEASE_MS)
        assert queue.done(ops.Renew("n1", (ops.LeaseRef(*lease),)))["leases"][0]["code"] == "wrong_state"
        restored(queue)
        assert queue.done(ops.Reclaim(*lease)) == queue.done(ops.Reclaim(*lease)) == {"status": "reclaimed"}
        assert queue.item("a") | {"lease": None} == before | {"lease": None}
        assert not queue.claim("n2", step_ms=LEASE_MS - 1)
    assert [kind for kind, _ in queue.events].count("WORK_RECLAIMED") == 3
    queue.done(ops.Fail(*lease, "broken"))
    assert queue.item("a")["attempt"] == 1


@pytest.mark.parametrize(
    ("meanwhile", "expected"),
    [
        ([ops.Claim("n2", None, 1, None, None)], "stale_token"),
        ([ops.Cancel("a")], "already_final"),
        ([ops.Cancel("a"), ops.Retry("a")], "wrong_state"),
        ([ops.DistrustNode("n1")], "wrong_state"),
    ],
)
def test_an_item_that_has_moved_on_is_not_reclaimed(meanwhile, expected):
    queue, [lease] = running(new_item("a"))
    for op in meanwhile:
        queue.done(op, LEASE_MS)
    assert code(queue.do(ops.Reclaim(*lease), LEASE_MS)) == expected
    queue.assert_last_entry_changed_nothing()


def test_only_its_worker_reclaims_a_lease_and_a_failed_item_stays_failed():
    queue, [first, last] = running(new_item("a"), new_item("b", max_attempts=1))
    assert code(queue.do(ops.Reclaim(*first, holder="n2"), LEASE_MS)) == "forbidden"
    assert code(queue.do(ops.Reclaim(*last))) == "already_final"


def test_the_time_limit_counts_from_the_first_start():
    queue, [a, b] = running(new_item("a", timeout_ms=LEASE_MS + 100), new_item("b", timeout_ms=LEASE_MS + 100))
    queue.done(ops.Reclaim(*a), LEASE_MS)
    assert code(queue.do(ops.Reclaim(*b), 100)) == "wrong_state"
    assert [entry["outcome"] for entry in queue.item("a")["history"]] == ["timeout"]


def test_a_claim_that_names_an_expired_lease_gets_nothing_until_that_is_reclaimed():
    queue, [lease] = running(new_item("a"))
    queue.done(ops.Add(new_item("b")))
    claim = ops.Claim("N1", None, 2, None, None, held=("gone", "A"))
    assert code(queue.do(claim, LEASE_MS, key="k")) == "conflict"
    queue.done(ops.Reclaim(*lease))
    assert queue.done(claim, key="k")["claimed"] == ["b"]


def test_an_item_whose_gpus_were_granted_again_is_reclaimed_only_for_its_upload():
    queue, [lease] = running(new_item("a", requirements=gpus(2)))
    queue.done(ops.Add(new_item("b", requirements=gpus(1), priority=90)), LEASE_MS)
    assert [item["work_id"] for item in queue.claim()] == ["b"]
    assert code(queue.do(ops.Reclaim(*lease))) == "wrong_state"
    queue.done(ops.Reclaim(*lease, has_exited=True))


def test_items_stay_on_the_gpus_that_they_shared():
    queue, [a, b, c, d] = running(*(new_item(name, requirements=gpus(0.5)) for name in "abcd"))
    queue.done(ops.Reclaim(*a), LEASE_MS)
    queue.done(ops.Reclaim(*c))
    queue.done(ops.Add(new_item("e", requirements=gpus(0.5), priority=90)))
    queue.claim()
    assert [code(queue.do(ops.Reclaim(*lease))) for lease in (b, d)] == ["wrong_state", "done"]
    assert [queue.machine.tables.items[name].shared_gpus for name in "aecd"] == [(a[1],)] * 2 + [(c[1],)] * 2
