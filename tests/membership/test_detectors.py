"""Which failure detector decides a node's status, and when."""

import subprocess
import sys
from pathlib import Path

import pytest

from ringraft.membership.base import MemberState, Report
from ringraft.membership.detector import HeartbeatHistory
from ringraft.membership.sightings import (
    ForeignMember,
    HybridDetector,
    Sightings,
    SwimDetector,
    member_name,
    metadata,
    read_member,
)
from ringraft.membership.swim_setup import SwimTimers, swim_key
from ringraft.membership.table import FORGET_S, MemberTable, Timers
from tests.waiting import HANG_S

ALIVE, SUSPECT, DEAD, LEFT = MemberState.ALIVE, MemberState.SUSPECT, MemberState.DEAD, MemberState.LEFT
TIMERS = Timers.derive(heartbeat_s=1, peer_timeout_s=5, startup_grace_s=10)


def report(node_id="w1", incarnation=1, data_id="d", **fields):
    return Report(node_id, data_id, incarnation, ("worker",), ("h:1",), "0", swim="h:2", **fields)


def history(heartbeat_state=ALIVE, last_report_s=0.0, incarnation=1, first_s=0.0):
    return HeartbeatHistory("w1", incarnation, first_s, last_report_s, heartbeat_state)


def test_a_report_round_trips_through_swim_name_and_metadata():
    original = report(priority=7)
    assert read_member(member_name("w1", 1), "h:2", metadata(original)) == original
    assert len(member_name("x" * 48, 10**14)) <= 64
    size = sum(len(k) + len(v) for k, v in metadata(report("x" * 48, data_id="0" * 32)).items())
    assert size < 300, "the library takes 512 bytes, addresses included"


@pytest.mark.parametrize(
    ("name", "changes"),
    [("w1", {}), ("~1", {}), ("w1~x", {}), ("w1~2", {}), ("w1~1", {"data_id": ""}), ("w1~1", {"priority": "-1"}),
     ("w1~" + "9" * 16, {"incarnation": "9" * 16}), ("w1~²", {"incarnation": "²"})],
)  # fmt: skip
def test_an_invalid_swim_member_is_refused(name, changes):
    with pytest.raises(ForeignMember):
        read_member(name, "h:2", metadata(report()) | changes)


def test_only_the_newest_incarnation_counts():
    sightings = Sightings("n1")
    assert sightings.see(report(incarnation=2), ALIVE, 1)
    assert not sightings.see(report(incarnation=1), DEAD, 2)
    assert not sightings.see(report(incarnation=2, data_id="other"), DEAD, 2), "same id, other data directory"
    assert not sightings.see(report("n1"), DEAD, 2), "reports about this node are ignored"
    assert sightings.sighting("w1", 1) is None
    assert sightings.sighting("w1", 2).state is ALIVE
    sightings.see(report(incarnation=3), LEFT, 5)
    assert [one.left for one in sightings.reports()] == [True]
    sightings.forget_old(6 + FORGET_S)
    assert not sightings.all()


def test_in_swim_mode_an_unseen_node_is_dead_after_the_grace_period():
    sightings = Sightings("n1")
    detector = SwimDetector(sightings, begun_s=100, grace_s=10)
    assert detector.status_of(history(first_s=104), 113) is ALIVE
    assert detector.status_of(history(SUSPECT, first_s=104), 113) is SUSPECT
    assert detector.status_of(history(first_s=104), 114) is DEAD
    sightings.see(report(), ALIVE, 114)
    assert detector.status_of(history(DEAD, first_s=104), 500) is ALIVE, "heartbeats are ignored"


def test_in_hybrid_each_node_has_one_detector_at_a_time():
    sightings = Sightings("n1")
    detector = HybridDetector(sightings)
    assert detector.status_of(history(DEAD), 1) is DEAD, "SWIM has not seen the node"
    sightings.see(report(), ALIVE, 10)
    assert detector.status_of(history(DEAD, 2), 20) is ALIVE, "SWIM overrides missing heartbeats"
    sightings.see(report(), SUSPECT, 30)
    sightings.see(report(), DEAD, 33)
    assert detector.status_of(history(ALIVE, 29.5), 33) is DEAD, "no heartbeat since the suspicion began"
    assert detector.status_of(history(ALIVE, 31), 33) is ALIVE, "only its datagrams are lost"
    assert detector.status_of(history(DEAD, 31), 40) is DEAD, "and then its heartbeats stopped"
    assert detector.status_of(history(ALIVE, 50, incarnation=2), 50) is ALIVE, "an incarnation that is new to SWIM"
    sightings.see(report(), ALIVE, 60)
    assert detector.status_of(history(DEAD, 31), 60) is ALIVE, "SWIM reaches the node again"


def test_the_table_merges_swim_reports_and_keeps_heartbeat_details():
    sightings = Sightings("n1")
    table = MemberTable(own=report("n1"), voters={"n1": "h:1", "n2": "h:2"}, timers=TIMERS, now_s=0)
    table.detector = SwimDetector(sightings, begun_s=0, grace_s=10)
    sightings.see(report("n2"), ALIVE, 1)
    assert [c.member.node_id for c in table.take_reports(1)] == ["n2"]
    table.receive(report("w1", resources={"cpu_percent": 5.0}), now_s=2)
    sightings.see(report("w1"), ALIVE, 2)
    assert table.take_reports(3) == []
    assert table.members(3)["w1"].resources == {"cpu_percent": 5.0}
    assert table.members(600)["w1"].state is ALIVE, "no heartbeat for ten minutes, SWIM still reaches it"
    sightings.see(report("w1"), SUSPECT, 601)
    assert [c.member.state for c in table.review(601)] == [SUSPECT]
    sightings.see(report("w1"), LEFT, 602)
    assert [c.member.state for c in table.take_reports(602)] == [LEFT]
    sightings.see(report("w9", incarnation=4), LEFT, 603)
    assert table.take_reports(603) == [], "an unknown node's departure is ignored"
    assert table.swim_addresses() == {"n2": "h:2"}


def test_the_key_is_hkdf_and_the_timers_have_an_order():
    # The expected key is from openssl's HKDF: SHA-256, no salt, key "a secret", info "ringraft swim v1".
    assert swim_key("a secret").hex() == "5d9ae32c462bf477e63be025faf19d624f34339ea881f6776a04c790682e8984"
    timers = SwimTimers.derive(heartbeat_s=1, dead_s=5)
    assert timers.gossip_s < timers.probe_timeout_s < timers.probe_s < timers.rejoin_s < timers.push_pull_s
    with pytest.raises(ValueError, match=r"peer_timeout_s \(1.5\) must exceed 1.5 × membership.heartbeat_s \(1\)"):
        SwimTimers.derive(heartbeat_s=1, dead_s=1.5)


JOINED_EARLY = """
import asyncio
from ringraft.base.clock import SystemClock
from ringraft.membership.swim import Swim
from ringraft.membership.swim_setup import SwimEndpoint, SwimTimers
from ringraft.node.process import exit_immediately
from tests.membership.test_detectors import report

seeds = {}

class Slow(Swim):
    async def _open(self):
        cluster = await super()._open()
        seeds["slow"] = cluster.local.addr
        while len(cluster.members()) < 2:
            await asyncio.sleep(0.01)
        return cluster

def make(kind, name, on_change):
    place, timers = SwimEndpoint("127.0.0.1:0", None, ()), SwimTimers.derive(heartbeat_s=1, dead_s=5)
    return kind(place=place, timers=timers, clock=SystemClock(), own=lambda: report(name), seeds=lambda: seeds,
                on_change=on_change, on_failure=print)

async def main():
    changed = asyncio.Event()
    slow, quick = make(Slow, "slow", changed.set), make(Swim, "quick", lambda: None)
    await asyncio.gather(slow.start(), quick.start())
    await changed.wait()
    print(*slow.sightings.all(), flush=True)
    exit_immediately(0)

asyncio.run(main())
"""


def test_swim_sees_a_node_that_joined_while_it_started():
    """In a process of its own, because the library's thread may abort an interpreter that exits."""
    command, root = [sys.executable, "-c", JOINED_EARLY], Path(__file__).parents[2]
    assert subprocess.check_output(command, cwd=root, text=True, timeout=HANG_S) == "quick\n"
