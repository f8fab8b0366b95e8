"""The monitor of votes: which second vote under one name in one term is a fault, and which is not."""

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


def test_a_new_directory_that_was_admitted_in_an_earlier_term_has_a_vote_of_its_own() -> None:
    """Seed 16589."""
    votes_again(is_wiped=True, admitted_in=TERM - 1)
