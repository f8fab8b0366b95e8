"""The command line spells out the terse explanations that the state machine stores."""

import msgpack
import pytest

from ringraft.api.server.middleware import unauthenticated
from ringraft.cli.support.reasons import readable
from ringraft.state import commands as ops
from tests.state.support import Queue, new_item
from tests.wording import Naming


def warning_for(**fields):
    queue = Queue()
    for name, work_type in (("w1", "selfplay"), ("w2", "selfplay"), ("w3", "training")):
        queue.done(ops.RegisterNode(name, 1, ("worker",), (work_type,), b"", (), "1"))
    [warning] = queue.done(ops.Add(new_item(**fields)))["warnings"]
    return warning


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"requirements": msgpack.packb({"gpu": "H100"})}, "2 with too few suitable GPUs"),
        ({"requirements": msgpack.packb({"cpus": 4})}, "2 with too few CPUs"),
        ({"requirements": msgpack.packb({"memory_gb": 4})}, "2 with too little memory"),
        ({"requirements": msgpack.packb({"labels": {"zone": "a"}})}, "2 without the required labels"),
        ({"target_node": "w9"}, "2 other than the item's target node"),
        ({"excluded_nodes": ("w1", "w2")}, "2 excluded by the item"),
    ],
)
def test_each_unmet_requirement_is_spelled_out(fields, expected):
    assert readable(warning_for(**fields)) == (Naming("none of the 3", expected, "1 without an executor"))


def test_a_gang_with_too_few_workers_is_spelled_out():
    assert readable(warning_for(gang_size=3, gang_timeout_ms=1000)) == (
        Naming("needs 3", "2 of the 3", "1 without an executor")
    )


def test_an_item_quota_is_spelled_out():
    queue = Queue()
    queue.done(ops.SetShares((("ann", "items", 2),)))
    queue.done(ops.Add(new_item(), by="ann"))
    rejected = queue.do(ops.AddBatch((new_item(), new_item()), by="ann"))
    assert readable(rejected.detail) == Naming("ann", "1", "at most 2")


def test_a_requirement_of_a_newer_release_is_named():
    assert readable("nobody can run it (refused 2 by disk_gb)") == "nobody can run it (2 not meeting disk_gb)"


def test_other_text_is_unchanged():
    text = "the program failed (refused 2 by gpu)"
    assert readable(text) == text


def test_a_missing_token_names_the_flag_and_the_variable():
    assert readable(unauthenticated().detail) == Naming("--token-file", "RINGRAFT_TOKEN_FILE")
