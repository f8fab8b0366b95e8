"""The order of an update, and when a voter may be stopped."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ringraft.fleet.hosts import Host
from ringraft.fleet.rollout import View, Voter, read_view, stop_blocker, successor, waves
from ringraft.settings.tree import NodeEntry


def host(name: str) -> Host:
    return Host(name, NodeEntry(host=name), name.startswith("n"))


def hosts(*names: str) -> list[Host]:
    return [host(name) for name in names]


def order(*names: str, leader: str | None, batch: int) -> list[list[str]]:
    return [[host.name for host in wave.hosts] for wave in waves(hosts(*names), leader, batch)]


def test_workers_restart_first_and_the_leader_last() -> None:
    assert order("n1", "w1", "n2", "w2", "w3", "n3", leader="n2", batch=2) == [
        ["w1", "w2"], ["w3"], ["n1"], ["n3"], ["n2"],
    ]  # fmt: skip


@given(st.lists(st.sampled_from([f"{k}{i}" for k in "nw" for i in range(8)]), unique=True), st.integers(1, 9))
def test_each_host_restarts_once_and_a_voter_always_alone(names: list[str], batch: int) -> None:
    leader = next((name for name in names if name.startswith("n")), None)
    found = waves(hosts(*names), leader, batch)
    assert sorted(host.name for wave in found for host in wave.hosts) == sorted(names)
    for wave in found:
        assert len(wave.hosts) <= (1 if wave.is_voter else batch)
        assert all(host.is_voter == wave.is_voter for host in wave.hosts)
    assert leader is None or [host.name for host in found[-1].hosts] == [leader]


def view_of(leader: str | None, **voters: int | None) -> View:
    """Build a view from each voter's lag in entries. None means that the voter is down."""
    return View(leader, {name: Voter(behind is not None, behind) for name, behind in voters.items()})


@pytest.mark.parametrize(
    "view, voter, expected",
    [
        (view_of("n1", n1=0, n2=3, n3=0), "n2", None),
        (view_of("n1", n1=0, n2=0, n3=0), "n1", None),
        (view_of(None, n1=0, n2=0, n3=0), "n1", "there is no leader"),
        (view_of("n1", n1=0, n2=0, n3=None), "n2", "n3 is down or behind"),
        (view_of("n1", n1=0, n2=0, n3=5000), "n2", "n3 is down or behind"),
        (view_of("n1", n1=0, n2=0, n3=None), "n3", None),
        (view_of("n1", n1=0, n2=0, n3=0, n4=0, n5=None), "n2", None),
        (view_of("n1", n1=0, n2=0, n3=0, n4=None, n5=None), "n2", "n4, n5 are down or behind"),
        (view_of("n1", n1=0, n2=0), "n2", None),
        (
            view_of("n1", n1=0, n2=500),
            "n1",
            "1 of 2 voters must stay up, but stopping n1 would leave 0; n2 is down or behind",
        ),
        (view_of("n1", n1=0), "n1", None),
        (view_of(None, n1=0), "n1", "there is no leader"),
    ],
)
def test_a_voter_is_stopped_only_if_a_caught_up_majority_remains(view: View, voter: str, expected: str | None) -> None:
    found = stop_blocker(view, voter)
    assert found is None if expected is None else expected in str(found)


def test_the_successor_is_the_most_up_to_date_follower() -> None:
    assert successor(view_of("n1", n1=0, n2=9, n3=2)) == "n3"
    assert successor(view_of("n1", n1=0, n2=None, n3=5000)) is None


def status_of(node: str, *, leads: bool, term: int = 1, quorum: bool = True, behind: int = 0) -> dict[str, Any]:
    rows = [{"node_id": name, "alive": True, "behind": behind} for name in ("n1", "n2", "n3")]
    return {"node_id": node, "is_leader": leads, "term": term, "has_quorum": quorum, "voters": rows}


def test_the_view_comes_from_the_leader_with_the_highest_term() -> None:
    statuses = {
        "n1": status_of("n1", leads=True, term=3, behind=9),
        "n2": status_of("n2", leads=True, term=4),
        "n3": status_of("n3", leads=False),
    }
    found = read_view(statuses)
    assert found.leader_id == "n2"
    assert found.voters["n3"] == Voter(True, 0)
    with_urls = {name: {**status, "url": f"{scheme}://{name}:8770"} for (name, status), scheme in
              zip(statuses.items(), ("http", "https", "http"), strict=True)}  # fmt: skip
    assert read_view(with_urls).scheme == "https"
    assert read_view({"n1": status_of("n1", leads=True, quorum=False)}).leader_id is None
    assert read_view({"n3": status_of("n3", leads=False)}).leader_id is None
    assert read_view({}).leader_id is None
