"""The leader's file catalog, compared with a simple model of which node holds which file."""

from __future__ import annotations

import gc
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ringraft.data import catalog as catalog_module
from ringraft.data.catalog import ORDER_S, REMOVAL_S, Catalog
from ringraft.data.plan import Copy, File, Plan, Removal
from ringraft.requests.files import FileAnnouncement
from tests.breadth import examples

NODES = ("n1", "n2", "w1")


def new_catalog() -> Catalog:
    return Catalog("1-1", 0.0, link_bytes_per_s=10, link_bytes=100)


def announcement(
    node_id: str, catalog: str | None = "1-1", *files: str, gone: tuple[str, ...] = (), age_s: float = 0, **more: Any
) -> FileAnnouncement:
    return FileAnnouncement.of({
        "node_id": node_id, "catalog": catalog, "is_all": True, "room_bytes": 9, "gone": list(gone),
        "files": [{"sha256": name, "size_bytes": 7, "age_s": age_s} for name in files], **more,
    })  # fmt: skip


def files_of(catalog: Catalog, **options: Any) -> list[File]:
    return [file for some in catalog.files(10.0, **options) for file in some]


steps = st.lists(
    st.tuples(
        st.sampled_from(NODES),
        st.sampled_from(["anew", "more", "sweep", "forget"]),
        st.sets(st.sampled_from("abcde")),
        st.sets(st.sampled_from("abcde")),
    ),
    max_size=30,
)


@settings(max_examples=examples(200), deadline=None, derandomize=True)
@given(steps)
def test_holders_match_the_latest_announcements(drawn: list[tuple[str, str, set[str], set[str]]]) -> None:
    catalog, truth = new_catalog(), dict[str, set[str]]()
    for node_id, verb, new, gone in drawn:
        if verb == "anew":
            assert catalog.take(announcement(node_id, None, *sorted(new)), 1.0, is_voter=False)
            truth[node_id] = set(new)
        elif verb == "more":
            is_known = catalog.take(announcement(node_id, "1-1", *sorted(new), gone=tuple(gone)), 1.0, is_voter=False)
            assert is_known == (node_id in truth)
            if is_known:
                truth[node_id] = (truth[node_id] | new) - gone
        elif verb == "forget":
            catalog.forget(node_id)
            truth.pop(node_id, None)
        else:
            next(catalog.sweep(), None)
    assert all(each is None for each in catalog.sweep())
    found = {file.sha256: file.holders for file in files_of(catalog)}
    expected = {name: frozenset(node for node, files in truth.items() if name in files) for name in "abcde"}
    assert found == {name: nodes for name, nodes in expected.items() if nodes}
    assert sum(catalog.by_copies().values()) == len(catalog) == len(found)
    assert all(one.size_bytes == 7 * one.files == 7 * len(truth[name]) for name, one in catalog.nodes.items())


def test_delta_for_another_leaders_catalog_is_rejected() -> None:
    catalog = new_catalog()
    assert not catalog.take(announcement("n1", "1-0", "a"), 0.0, is_voter=True)
    assert len(catalog) == 0


def test_file_age_is_that_of_the_newest_copy_on_a_voter() -> None:
    catalog = new_catalog()
    catalog.take(announcement("w1", None, "a", "b", age_s=1e9), 0.0, is_voter=False)
    catalog.take(announcement("n1", None, "a", age_s=5), 0.0, is_voter=True)
    catalog.take(announcement("n2", None, "a", age_s=1e9), 0.0, is_voter=True)
    ages = {file.sha256: file.age_s for file in files_of(catalog)}
    assert ages == {"a": 15.0, "b": 1e9 + 10}


def test_wrong_clock_of_the_only_voter_expires_no_file() -> None:
    catalog = new_catalog()
    catalog.take(announcement("n1", None, "a", age_s=1e9), 0.0, is_voter=True)
    catalog.take(announcement("w1", None, "a", age_s=5), 0.0, is_voter=False)
    [file] = files_of(catalog, has_one_voter=True)
    assert file.age_s == 15.0
    assert files_of(catalog)[0].age_s == 1e9 + 10, "with several voters, a worker's age is ignored"


def test_order_is_repeated_until_it_is_done_fails_or_expires() -> None:
    catalog = new_catalog()
    for name in NODES:
        catalog.take(announcement(name, None, *("abc" if name == "n1" else "")), 0.0, is_voter=True)
    copies = tuple(Copy(name, 7, "n1", "n2") for name in "abc")
    removal = Removal("a", 7, "n1", "expired")
    catalog.order(Plan(copies, (removal,)), 0.0)
    assert catalog.orders("n2", 1.0) == (list(copies), [])
    assert catalog.orders("n1", 1.0) == ([], [removal])
    assert catalog.orders("n1", REMOVAL_S + 1) == ([], []), (
        "the removal expired, since an item may refer to the file by now"
    )
    catalog.take(announcement("n2", "1-1", "a", faults=[{"sha256": "b", "detail": "no"}]), 1.0, is_voter=True)
    assert [copy.sha256 for copy in catalog.orders("n2", 1.0)[0]] == ["c"]
    assert catalog.faults == [{"node_id": "n2", "sha256": "b", "detail": "no"}]
    assert catalog.in_transit(1.0) == {"c": frozenset({"n2"})}
    assert catalog.in_transit(ORDER_S + 1) == {}


def test_orders_already_carried_out_during_planning_are_skipped() -> None:
    catalog = new_catalog()
    catalog.take(announcement("n1", None, "a", "b"), 0.0, is_voter=True)
    catalog.take(announcement("n2", None), 0.0, is_voter=True)
    plan = Plan((Copy("a", 7, "n1", "n2"),), (Removal("b", 7, "n1", "expired"),))
    catalog.take(announcement("n2", "1-1", "a"), 1.0, is_voter=True)
    catalog.take(announcement("n1", "1-1", gone=("b",)), 1.0, is_voter=True)
    catalog.order(plan, 2.0)
    assert catalog.orders("n2", 2.0) == catalog.orders("n1", 2.0) == ([], [])
    assert catalog.links(2.0) == {}


def test_exhausted_link_budget_refills_at_its_rate() -> None:
    catalog = new_catalog()
    catalog.order(Plan((Copy("a", 150, "n1", "n2"),)), 0.0)
    assert catalog.links(1.0) == {("n1", "n2"): -40}
    assert catalog.links(5.0) == {("n1", "n2"): 0}
    assert catalog.links(16.0) == {}


def test_files_beyond_the_limit_are_counted_and_announced_again_once_they_fit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(catalog_module, "FILES_MAX", 3)
    catalog = new_catalog()
    catalog.take(announcement("n1", None, *"abcde"), 0.0, is_voter=True)
    assert (len(catalog), catalog.nodes["n1"].untracked) == (3, 2)
    assert catalog.take(announcement("n1", "1-1", gone=("a", "b")), 0.0, is_voter=True)
    assert not catalog.take(announcement("n1", "1-1"), 0.0, is_voter=True)
    catalog.take(announcement("n1", None, *"cde"), 0.0, is_voter=True)
    assert (catalog.nodes["n1"].files, catalog.nodes["n1"].untracked) == (3, 0)


def test_files_add_nothing_for_the_garbage_collector_and_only_wanted_ones_are_visited() -> None:
    catalog = new_catalog()
    gc.collect()
    before = len(gc.get_objects())
    for name in NODES:
        catalog.take(announcement(name, None, *map(str, range(5000))), 0.0, is_voter=True)
    gc.collect()
    assert len(gc.get_objects()) - before < 100
    assert list(catalog.files(0.0, is_wanted=lambda holders: len(holders) < 3)) == []
    catalog.take(announcement("n1", "1-1", gone=("7",)), 0.0, is_voter=True)
    assert [file.sha256 for file in files_of(catalog, is_wanted=lambda holders: len(holders) < 3)] == ["7"]
