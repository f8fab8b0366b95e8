"""The monitors report a node's second vote in one term, unless the node was wiped and readmitted in an earlier term."""

from __future__ import annotations

import random

import pytest

from chaos.sim.monitors import InvariantViolated, Monitors
from chaos.sim.voter_tracker import VoterTracker
from ringraft.consensus.core.messages import Vote

TERM = 24


def votes_again(*, is_wiped: bool, admitted_in: int | None) -> None:
    monitors = Monitors(random.Random(0), lambda kind, text: None)
    monitors._durable_votes["n3"] = (TERM, "n1")
    monitors.on_delivered("n3", "n1", Vote(TERM))
    if is_wiped:
        monitors.on_wipe("n3")
    if admitted_in is not None:
        monitors.voters, monitors.holders = VoterTracker(["n4"]), lambda index, term: ["n4"]
        monitors.committed("n4", 2, TERM - 1, b"", own_term=admitted_in)
        monitors.admitted("n3")
    monitors.on_delivered("n3", "n2", Vote(TERM))


@pytest.mark.parametrize(("is_wiped", "admitted_in"), [(False, None), (False, TERM - 1), (True, None), (True, TERM)])
def test_a_second_vote_is_found(is_wiped: bool, admitted_in: int | None) -> None:
    with pytest.raises(InvariantViolated, match="voted_twice"):
        votes_again(is_wiped=is_wiped, admitted_in=admitted_in)


def test_wiped_node_readmitted_in_an_earlier_term_may_vote_again() -> None:
    """A regression test for simulator seed 16589."""
    votes_again(is_wiped=True, admitted_in=TERM - 1)
