"""The checker of the checkpoints workload reports each kind of violation."""

from dataclasses import replace

import pytest

from chaos.workloads.checkpoints import Observed, check
from chaos.workloads.resumable import STEPS, weights

ITEM = {"state": "COMPLETED", "result": {"resumed_at": 1, "torn": False}, "history": [{"token": 4}, {"token": 8}]}
GOOD = Observed(b"data", {4: 1, 8: 2}, weights(b"data", STEPS), "from 1\nstep 2\n", [1, 2, 3])


@pytest.mark.parametrize(
    ("item", "changes", "rules"),
    [
        (ITEM, {}, []),
        (None, {}, ["lost_add"]),
        (ITEM | {"state": "FAILED"}, {}, ["unfinished"]),
        (ITEM | {"result": {"resumed_at": 1, "torn": True}}, {}, ["torn_checkpoint"]),
        (ITEM, {"saved_steps": {4: 2}}, ["lost_checkpoint"]),
        (ITEM, {"artifact": None}, ["lost_artifact"]),
        (ITEM, {"output": "from 1\nstep 2\nstep 2\n"}, ["wrong_output"]),
        (ITEM, {"output": None}, ["wrong_output"]),
        (ITEM, {"steps": [1, 2, 2, 3]}, ["wrong_metrics"]),
    ],
)
def test_each_violation_is_reported_under_its_rule(item, changes, rules):
    assert [violation.rule for violation in check("a", item, replace(GOOD, **changes))] == rules
