"""The replication planner, including repeated rounds on simulated nodes."""

from __future__ import annotations

from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ringraft.data import plan as plan_module
from ringraft.data.plan import VOTER_COPIES_MIN, File, Plan, Planner, ReplicationRules, StorageNode
from tests.breadth import examples

RULES = ReplicationRules(copies=3, retention_s=100, spare_bytes=10, link_bytes=50)
NAMES = ["n1", "n2", "n3", "w1", "w2", "w3"]


def site(name: str, room: int = 1000, **fields: bool) -> StorageNode:
    return StorageNode(name, room, is_voter=name.startswith("n"), is_trainer=name == "w3", **fields)


def sites(*names: str, room: int = 1000) -> dict[str, StorageNode]:
    return {name: site(name, room) for name in names or NAMES}


def a_file(name: str, *holders: str, size: int = 5, age_s: float = 1) -> File:
    return File(name, size, age_s, frozenset(holders))


def plan(files, sites, rules, **options) -> Plan:
    planner = Planner(sites, rules, **options)
    planner.add(file for file in files if planner.is_concerned(file.holders))
    list(planner.decide())
    return planner.plan


def targets(found: Plan) -> list[tuple[str, str]]:
    return [(copy.sha256, copy.to) for copy in found.copies]


def test_a_file_goes_to_two_voters_and_a_trainer_and_no_further() -> None:
    found = plan([a_file("a", "w1")], sites(), RULES, links={})
    assert targets(found) == [("a", "n1"), ("a", "n2")]
    found = plan([a_file("a", "n1")], sites(), RULES, links={})
    assert targets(found) == [("a", "n2"), ("a", "w3")]
    assert plan([a_file("a", "n1", "n2", "w1")], sites(), RULES, links={}) == Plan()


def test_copy_in_transit_is_not_reordered_and_the_file_is_still_under_replicated() -> None:
    file = replace(a_file("a", "w1"), in_transit=frozenset({"n1", "n2"}))
    assert plan([file], sites(), RULES, links={}) == Plan(lacking=1)


def test_the_rarest_file_goes_first_where_a_link_is_used_up() -> None:
    here = sites("n1", "n2")
    files = [a_file("c", "n1", "n2"), a_file("a", "n1", size=40), a_file("b", "n1", size=40, age_s=2)]
    found = plan(files, here, replace(RULES, copies=2), links={("n1", "n2"): 1})
    assert (targets(found), found.lacking, found.waiting) == ([("a", "n2")], 2, 1)
    assert plan(files, here, replace(RULES, copies=2), links={("n1", "n2"): 0}).copies == ()


def test_copies_on_a_down_node_count_but_it_gets_no_orders() -> None:
    here = sites() | {"n2": site("n2", is_up=False)}
    assert plan([a_file("a", "n1", "n2", "w1")], here, RULES, links={}) == Plan()
    assert plan([a_file("a", "n2")], here, RULES, links={}) == Plan(lacking=1, waiting=1)


def test_expired_unreferenced_file_is_deleted_on_every_node() -> None:
    old = [a_file("a", "n1", "w1", age_s=101), a_file("b", "n1", age_s=101), a_file("c", "n1", "n2", "w1", age_s=99)]
    found = plan(old, sites(), RULES, links={}, kept={"b"})
    assert [(removal.sha256, removal.at, removal.why) for removal in found.removals] == [
        ("a", "n1", "expired"),
        ("a", "w1", "expired"),
    ]
    assert {copy.sha256 for copy in found.copies} == {"b"}
    assert plan(old, sites(), RULES, links={}) == Plan(), "nothing is deleted while the references are unknown"
    later = plan(old, sites(), RULES, links={}, kept={"b"}, may_delete=False)
    assert (later.copies, later.removals) == (found.copies, ())


def test_full_node_deletes_its_surplus_copies() -> None:
    here = sites() | {"n1": site("n1", 4)}
    files = [
        a_file("a", "n1", "n2", "n3", "w1", age_s=5),
        a_file("b", "n1", "n2", "n3", "w1", age_s=9),
        a_file("c", "n1", "n2", "w1", age_s=50),
        a_file("d", "n1", "n2", "n3", "w1", age_s=50),
    ]
    found = plan(files, here, RULES, links={}, kept={"d"})
    assert [(removal.sha256, removal.at) for removal in found.removals] == [("b", "n1"), ("a", "n1")]


def test_node_that_is_still_full_also_deletes_surplus_copies_of_referenced_files() -> None:
    here = sites() | {"n1": site("n1", 0)}
    files = [
        a_file("a", "n1", "n2", "n3", "w1", age_s=5),
        a_file("b", "n1", "n2", "w1", age_s=50),
        a_file("c", "n1", "n2", "n3", "w1", "w2", age_s=50),
    ]
    found = plan(files, here, RULES, links={}, kept={"b", "c"})
    assert [(removal.sha256, removal.at) for removal in found.removals] == [("a", "n1"), ("c", "n1")]


def test_voter_keeps_a_file_whose_other_copies_are_on_workers() -> None:
    here = sites() | {"n1": site("n1", 0)}
    found = plan([a_file("a", "n1", "w1", "w2", "w3")], here, RULES, links={}, kept=set())
    assert found.removals == () and ("a", "n2") in targets(found)


def test_a_copy_comes_from_a_voter_if_one_has_it_and_a_worker_learns_what_only_it_has() -> None:
    found = plan([a_file("a", "n1", "w1"), a_file("b", "w1")], sites(), RULES, links={("n1", "n2"): 1})
    assert {(copy.sha256, copy.source) for copy in found.copies} == {("a", "n1"), ("b", "w1")}
    assert found.only_here == {"w1": ["b"]}


def test_a_bounded_plan_counts_every_file_and_passes_over_those_without_a_source(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(plan_module, "COPIES_PLANNED_MAX", 2)
    here = sites() | {"n3": site("n3", is_up=False)}
    files = [
        *(a_file(name, "n3") for name in "abc"),
        *(a_file(name, "n1", "n2", age_s=ord(name) - 99) for name in "fed"),
    ]
    found = plan(files, here, RULES, links={})
    assert (targets(found), found.lacking, found.waiting) == ([("d", "w3"), ("e", "w3")], 6, 4)


files_drawn = st.dictionaries(
    st.sampled_from("abcdefgh"),
    st.tuples(st.integers(0, 60), st.floats(0, 200), st.sets(st.sampled_from(NAMES), min_size=1)),
)
rooms = st.fixed_dictionaries({name: st.integers(0, 300) for name in NAMES})


@settings(max_examples=examples(150), deadline=None, derandomize=True)
@given(files_drawn, rooms, st.integers(1, 5), st.sets(st.sampled_from("abcdefgh")))
def test_repeated_plans_obey_the_rules_and_converge(
    drawn: dict[str, tuple[int, float, set[str]]], room: dict[str, int], copies: int, kept: set[str]
) -> None:
    rules = replace(RULES, copies=copies)
    holders = {name: set(at) for name, (_, _, at) in drawn.items()}
    left = dict(room)
    for _ in range(60):
        here = {name: site(name, left[name]) for name in NAMES}
        files = [a_file(name, *holders[name], size=drawn[name][0], age_s=drawn[name][1]) for name in drawn]
        found = plan(files, here, rules, links={}, kept=kept)
        if not found.copies and not found.removals:
            break
        used: dict[tuple[str, str], int] = {}
        for copy in found.copies:
            assert copy.source in holders[copy.sha256] and copy.to not in holders[copy.sha256]
            assert used.get((copy.source, copy.to), 0) < rules.link_bytes, "the link was used up"
            used[copy.source, copy.to] = used.get((copy.source, copy.to), 0) + copy.size_bytes
        for copy in found.copies:
            holders[copy.sha256].add(copy.to)
            left[copy.to] -= copy.size_bytes
            assert left[copy.to] >= rules.spare_bytes, "a node was filled up"
        for removal in found.removals:
            holders[removal.sha256].remove(removal.at)
            left[removal.at] += removal.size_bytes
            if removal.why == "surplus":
                there = holders[removal.sha256]
                assert len(there) >= copies and sum(name[0] == "n" for name in there) >= min(copies, VOTER_COPIES_MIN)
            else:
                assert drawn[removal.sha256][1] > rules.retention_s and removal.sha256 not in kept
    else:
        raise AssertionError("the plans never converge")
    for name, (size, age_s, before) in drawn.items():
        is_kept = age_s <= rules.retention_s or name in kept
        assert is_kept == bool(holders[name])
        if is_kept:
            assert len(holders[name] - before) <= copies + VOTER_COPIES_MIN, "too many copies were made"
            could = [other for other in NAMES if other not in holders[name] and left[other] - size >= rules.spare_bytes]
            assert len(holders[name]) >= copies or not could, "there was room for a missing copy"


def test_no_copy_is_planned_of_a_file_that_the_voters_may_not_have_announced_yet() -> None:
    files = [a_file("new", "w1", age_s=10), a_file("old", "w1", age_s=40)]
    found = plan(files, sites(), RULES, links={}, unannounced_s=30)
    assert targets(found) == [("old", "n1"), ("old", "n2")]
    assert found.only_here == {"w1": ["new", "old"]}


def test_an_untrusted_worker_gets_no_copy_and_none_is_missed():
    nodes = {"n1": site("n1"), "w1": site("w1", is_trusted=False), "w2": site("w2")}
    found = plan([a_file("a", "n1"), a_file("b", "w1"), a_file("c", "n1", "w2")], nodes, RULES, links={})
    assert (sorted(targets(found)), found.lacking, found.waiting) == ([("a", "w2"), ("b", "n1")], 2, 0)
