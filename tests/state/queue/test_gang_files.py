"""A job of several ranks completes with the files of all, and keeps those of the finished ranks if it fails."""

import msgpack
import pytest

from ringraft.state import commands as ops
from ringraft.state.model import RUN_TYPE, Limits
from tests.scheduling.scheduled import Scheduled
from tests.state.support import new_item


def files(*names, **fields):
    return msgpack.packb([{"name": name, "sha256": "a" * 64, "bytes": 1, **fields} for name in names])


def start_gang():
    queue = Scheduled(Limits(lease_default_ms=30_000))
    for node_id in ("n1", "n2", "n3"):
        queue.do(ops.RegisterNode(node_id, 1, ("worker",), None, b"\x80", (), "1.0"))
    queue.done(ops.Add(new_item("job", work_type=RUN_TYPE, gang_size=3, gang_timeout_ms=10_000, max_attempts=1)))
    for node_id in ("n1", "n2", "n3"):
        queue.done(ops.Claim(node_id, None, 1, None, None))
    return queue, [member.token for member in queue.machine.tables.items["job"].members]


def names(entries):
    return [entry["name"] for entry in entries]


def test_a_job_does_not_complete_before_its_last_rank():
    queue, tokens = start_gang()
    queue.done(ops.Complete("job", tokens[1], artifacts=files("shard-1")))
    first = ops.Complete("job", tokens[0], artifacts=files("shard-0"))
    assert "rank 2" in queue.do(first).detail
    queue.done(ops.Complete("job", tokens[2], artifacts=files("shard-2")))
    queue.done(first)
    assert names(queue.item("job")["artifacts"]) == ["shard-0", "shard-1", "shard-2"]


@pytest.mark.parametrize("is_saved_first", [True, False])
def test_a_failed_job_keeps_the_files_of_the_ranks_that_had_finished(is_saved_first):
    queue, tokens = start_gang()
    queue.done(ops.Complete("job", tokens[1], artifacts=files("shard-1")))
    save = ops.SaveCheckpoint("job", tokens[0], partial_artifacts=files("shard-0"))
    fail = ops.Fail("job", tokens[2], "broken")
    for op in (save, fail) if is_saved_first else (fail, save):
        queue.done(op)
    job = queue.item("job")
    assert (job["state"], names(job["partial_artifacts"])) == ("FAILED", ["shard-0", "shard-1"])


def test_a_file_that_may_be_in_a_lower_ranks_pack_says_its_rank():
    queue, tokens = start_gang()
    queue.done(ops.Complete("job", tokens[1], artifacts=files("log")))
    queue.done(ops.Complete("job", tokens[2]))
    queue.done(ops.Complete("job", tokens[0], artifacts=files("pack", packed=9)))
    assert [entry.get("of_rank") for entry in queue.item("job")["artifacts"]] == [None, 1]
