"""The rule by which election timeouts grow and fall, and the settings that bound it."""

from __future__ import annotations

from dataclasses import replace

import pytest

from ringraft.config import load_settings
from ringraft.consensus.base import DelayKind
from ringraft.consensus.config import RaftConfig
from ringraft.consensus.core.timing import MEMORY_S, Timing
from ringraft.node.modes import election_bound_ms, times_of


class HandClock:
    now_s = 100.0

    def monotonic_s(self) -> float:
        return self.now_s


def after(delay_s: float, **config: int) -> Timing:
    timing = Timing(RaftConfig(**config), node_id="n1", clock=HandClock())
    timing.observe(delay_s, DelayKind.ROUND_TRIP, "n2")
    return timing


@pytest.mark.parametrize(
    ("delay_s", "range_ms"),
    [(0.0, (300, 500)), (0.07, (300, 500)), (0.08, (600, 1000)), (0.4, (1800, 3000)), (2.3, (2400, 4000))],
)
def test_the_shortest_timeout_is_four_delays_within_the_bound(delay_s: float, range_ms: tuple[int, int]) -> None:
    timing = after(delay_s)
    assert (timing.timeouts.min_ms, timing.timeouts.max_ms) == range_ms
    assert (timing.election_min_s * 1000, timing.election_max_s * 1000) == range_ms
    assert timing.heartbeat_s == 0.075


def test_an_outage_teaches_nothing() -> None:
    assert after(2.5).timeouts.max_ms == 500


def test_the_timeouts_fall_to_what_the_recent_delays_need() -> None:
    clock = HandClock()
    timing = Timing(RaftConfig(), node_id="n1", clock=clock)
    seen = []
    for wait_s, delay_s in ((0, 1.0), (MEMORY_S - 1, 0.2), (2, 0.001), (MEMORY_S - 3, 0.001), (2, 0.001)):
        clock.now_s += wait_s
        timing.observe(delay_s, DelayKind.STALL, "n1")
        seen.append((timing.timeouts.min_ms, timing.timeouts.reason))
    assert seen == [
        *[(2400, "n1 stalled for 1000 ms")] * 2,
        *[(900, "n1 stalled for 200 ms")] * 2,
        (300, "no recent delay calls for longer ones"),
    ]


@pytest.mark.parametrize("config", [{"election_bound_ms": 0}, {"election_min_ms": 6000, "election_max_ms": 8000}])
def test_fixed_timeouts_stay(config: dict[str, int]) -> None:
    timeouts = after(0.2, **config).timeouts
    assert timeouts.max_ms == timeouts.bound_ms == RaftConfig(**config).election_max_ms
    assert timeouts.reason == "the settings fix them"


@pytest.mark.parametrize(
    ("given", "bound_ms"),
    [
        ({}, 4000),
        ({"raft.heartbeat_ms": "50"}, 4000),
        ({"membership.profile": "wan"}, 4000),
        ({"raft.election_min_ms": "300"}, 0),
        ({"membership.profile": "wan", "raft.election_max_ms": "2000"}, 0),
        ({"membership.heartbeat_s": "0.5"}, 2500),
        ({"lease.default_s": "3", "lease.min_s": "1"}, 1500),
    ],
)
def test_the_bound_follows_from_the_settings(given: dict[str, str], bound_ms: int) -> None:
    assert election_bound_ms(load_settings(given, env={})) == bound_ms


@pytest.mark.parametrize(
    ("given", "multiple", "timeout_ms"),
    [({}, 1, 1000), ({}, 3, 3000), ({}, 8, 5000), ({"consensus.election_timeout_s": "1.5"}, 8, 1500)],
)
def test_the_bully_election_follows_within_half_a_lease(given: dict[str, str], multiple: int, timeout_ms: int) -> None:
    times = replace(times_of(load_settings(given, env={})), multiple=multiple)
    assert times.timeout_ms == timeout_ms
    assert times.heartbeat_ms == times.election_ms // 4
