"""The time-outs of the ``wan`` profile cause no needless elections on slow, lossy links."""

from __future__ import annotations

import pytest

from chaos.sim import net
from chaos.sim.batch import quiet
from chaos.sim.plan import MODES, Plan
from chaos.sim.world import World
from ringraft.config import load_settings

RESEND_S = (0.2, 0.7)
"""The range of TCP's retransmission delay at a round-trip time of 200 ms, from fast retransmit to time-out."""


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("mode", "for_s"), [("raft", 120), *(pytest.param(mode, 3600, marks=pytest.mark.long) for mode in MODES)]
)
def test_high_latency_causes_no_extra_election(mode: str, for_s: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(net, "RESEND_S", RESEND_S)
    raft = load_settings({"membership.profile": "wan"}, env={}).raft
    plan = Plan(
        seed=1, voters=3, fault_s=for_s, mode=mode, delay_ms=(80, 120), loss=0.01, ops_per_s=0.5,
        lease_ms=(5000, 10_000),
        heartbeat_ms=raft.heartbeat_ms, election_min_ms=raft.election_min_ms, election_max_ms=raft.election_max_ms,
        leader_lease_ms=10_000, settle_ms=5000,
    )  # fmt: skip
    with quiet():
        result = World(plan).run()
    assert result.violation is None
    assert result.elections <= (1 if mode == "raft" else 2), (
        "expected the first election, and at most one more that node priorities cause"
    )
