"""The list of recent elections that a node shows."""

from ringraft.base.clock import ManualClock
from ringraft.replica.elections import ELECTIONS_MAX, Elections
from ringraft.state.model import Applied, Event


def elected(leader_id, term=1):
    return Applied((), (Event(term << 20, term, "LEADER_ELECTED", 0, {"leader_id": leader_id, "term": term}),))


def test_the_leaderless_time_is_measured_in_either_order_of_events():
    clock = ManualClock()
    elections = Elections(clock)
    elections.leader_is(None)
    clock.advance_ms(400)
    elections.leader_is("n1")
    elections.applied(elected("n1", 1))
    elections.leader_is(None)
    clock.advance_ms(250)
    elections.applied(elected("n2", 2))
    elections.leader_is("n2")
    assert [(e["winner"], e["reason"], e["duration_s"]) for e in elections.views()] == [
        ("n2", "no_leader", 0.25),
        ("n1", "no_leader", 0.4),
    ]


def test_a_leadership_transfer_has_no_leaderless_time():
    elections = Elections(ManualClock())
    elections.leader_is("n1")
    elections.applied(elected("n1", 1))
    elections.leader_is("n2")
    elections.applied(elected("n2", 2))
    assert [(e["winner"], e["reason"]) for e in elections.views()] == [("n2", "handed_over"), ("n1", None)]


def test_elections_of_a_replayed_log_are_bounded():
    elections = Elections(ManualClock())
    for term in range(1, 100):
        elections.applied(elected("n1", term))
    assert len(elections.views()) == ELECTIONS_MAX
    assert elections.views()[0]["reason"] is None
