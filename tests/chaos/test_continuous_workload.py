"""The checker of the workload of continuous self-play reports each kind of violation."""

from dataclasses import replace

import pytest

from chaos.workloads.continuous import Observed, check

GOOD = Observed(
    played_by={"a": None, "b": "m1", "c": "m2", "d": "m1"},
    windows={"m1": ["a"], "m2": ["a", "b"], "m3": ["a", "b", "c"], "m4": ["a", "b", "d"]},
    listed=[("a", None), ("b", "m1"), ("c", "m2"), ("d", "m1")],
    generations={1: "m1", 2: "m2", 3: "m3", 4: "m4"},
    abandoned=[range(2, 4)],
)


@pytest.mark.parametrize(
    ("changes", "rules"),
    [
        ({}, []),
        ({"listed": [*GOOD.listed, ("b", "m1")]}, ["counted_twice"]),
        ({"windows": GOOD.windows | {"m2": ["a", "b", "b"]}}, ["counted_twice"]),
        ({"listed": [("c", "m1")]}, ["wrong_origin"]),
        ({"listed": [("e", None)]}, ["wrong_origin"]),
        ({"windows": GOOD.windows | {"m4": ["a", "b", "c"]}}, ["abandoned_games"]),
        ({"abandoned": [range(2, 5)]}, ["nothing_shown"]),
    ],
)
def test_each_violation_is_reported_under_its_rule(changes, rules):
    assert [violation.rule for violation in check(replace(GOOD, **changes))] == rules
