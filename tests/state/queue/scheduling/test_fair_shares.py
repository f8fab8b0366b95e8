"""Fair-share scheduling bounds how long a class waits, whatever the other classes do."""

from __future__ import annotations

from collections import Counter
from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st

from ringraft.state import commands as ops
from ringraft.state.model import Limits
from ringraft.state.queue.scheduling.policy import cost_of
from ringraft.state.records import ClassKey
from tests.state.support import PROFILE, Queue, new_item

OTHERS = ("a", "b", "y", "z")
LONG = Limits(lease_default_ms=3_600_000)

acts = st.lists(
    st.tuples(
        st.sampled_from(["claim", "claim", "claim", "add", "flood", "cancel", "complete", "pause", "resume"]),
        st.sampled_from(OTHERS),
        st.integers(1, 3),
    ),
    max_size=40,
)


def kind_of(name: str) -> str:
    """The work type of a class. Class ``z`` has its own type, which the tests pause."""
    return "training" if name == "z" else "selfplay"


class CountedQueue:
    """A queue in which class ``m`` always has work. It counts the other classes' grants since the last one of ``m``."""

    def __init__(self, weights: dict[str, int]) -> None:
        self.queue = Queue(limits=LONG)
        self.queue.done(ops.SetWeights((), tuple(weights.items())))
        self.queue.done(ops.AddBatch(tuple(new_item(class_key="m") for _ in range(130))))
        self.since: Counter[str] = Counter()
        self.held: list[dict[str, Any]] = []

    def claim(self, count: int) -> None:
        for item in self.queue.claim(max_items=count):
            name = self.queue.machine.tables.items[item["work_id"]].spec.new.class_key
            self.held.append(item)
            if name == "m":
                self.since.clear()
                continue
            self.since[name] += 1
            tables = self.queue.machine.tables
            own_cost = cost_of(tables, ClassKey("selfplay", "m", ""))
            bound = own_cost // cost_of(tables, ClassKey(kind_of(name), name, "")) + 1
            assert self.since[name] <= bound, f"{name} had {self.since[name]} grants since m; the bound is {bound}"

    def act(self, verb: str, name: str, count: int) -> None:
        if verb == "claim":
            self.claim(count)
        elif verb in ("add", "flood"):
            new = new_item(work_type=kind_of(name), class_key=name, group=name, priority=100)
            self.queue.done(ops.AddBatch((new,) * (count if verb == "add" else 30)))
        elif verb == "cancel":
            self.queue.done(ops.Cancel(group=name))
        elif verb == "complete":
            for item in self.held:
                self.queue.do(ops.Complete(item["work_id"], item["lease"]["token"]))
            self.held.clear()
        else:
            self.queue.done((ops.PauseType if verb == "pause" else ops.ResumeType)("training"))


@given(weights=st.fixed_dictionaries(dict.fromkeys(("m", *OTHERS), st.sampled_from([1, 4, 10, 25, 100]))), steps=acts)
@settings(PROFILE)
def test_no_class_waits_longer_than_its_bound(weights: dict[str, int], steps: list[tuple[str, str, int]]) -> None:
    counted = CountedQueue(weights)
    for verb, name, count in steps:
        counted.act(verb, name, count)


def test_a_class_that_empties_and_returns_gets_no_extra_turns() -> None:
    """Each item is added after the previous one has completed, so its class is removed in between."""
    counted = CountedQueue({})
    for _ in range(40):
        counted.act("add", "a", 1)
        counted.claim(1)
        counted.act("complete", "a", 1)
    granted = Counter(item.spec.new.class_key for item in counted.queue.machine.tables.items.values() if item.grant)
    assert abs(granted["m"] - granted["a"]) <= 1, granted


def test_a_class_that_few_workers_can_run_does_not_starve_a_later_class() -> None:
    """A class earns no credit for turns in which no worker could run it, so a later class is not starved."""
    queue = Queue(limits=LONG)
    queue.done(ops.AddBatch(tuple(new_item(class_key="rare", target_node="gpu") for _ in range(40))))
    queue.done(ops.AddBatch(tuple(new_item(class_key="plain", excluded_nodes=("gpu",)) for _ in range(100))))
    queue.claim("gpu")
    for _ in range(60):
        queue.claim("cpu")
    queue.done(ops.AddBatch(tuple(new_item(class_key="late", target_node="gpu") for _ in range(20))))
    got = [queue.machine.tables.items[item["work_id"]].spec.new.class_key for item in queue.claim("gpu", 10)]
    assert abs(got.count("late") - got.count("rare")) <= 1, got


@given(heavy=st.sampled_from([20, 30, 50, 100]), max_items=st.integers(1, 7))
@settings(PROFILE)
def test_grants_are_shared_by_weight(heavy: int, max_items: int) -> None:
    queue = Queue(limits=LONG)
    queue.done(ops.SetWeights((("training", heavy),)))
    queue.done(ops.AddBatch(tuple(new_item(f"s{n}") for n in range(60))))
    queue.done(ops.AddBatch(tuple(new_item(f"t{n}", work_type="training") for n in range(200))))
    had: Counter[str] = Counter()
    while sum(had.values()) < 150:
        had.update(item["work_id"][0] for item in queue.claim(max_items=max_items))
    assert abs(had["t"] - had["s"] * heavy / 10) <= heavy / 10 + 1, had
