"""A voter alone: what it grants to whom, where no run of several comes by."""

from __future__ import annotations

from ringraft.consensus.modes.lease_voter import GrantReason, LeaseVoter, LogView
from ringraft.consensus.modes.messages import Ask, Granted, Refused
from ringraft.consensus.storage.lease_grant import StoredGrant

LEASE_MS = 1_000


def view(*, leader_id: str | None = None, may_vote: bool = True, begun: int = 0) -> LogView:
    return LogView(("n1", "n2", "n3"), frozenset({"n2", "n3"}), leader_id, may_vote, True, begun)


def voter(stored: StoredGrant) -> LeaseVoter:
    return LeaseVoter(stored, now_ms=0, takeover_ms=100, lease_ms=LEASE_MS)


def test_a_holder_that_counts_its_asks_anew_is_refused_only_while_its_grant_stands() -> None:
    """Its directory was emptied, so its incarnation and the numbers of its asks began anew."""
    one = voter(StoredGrant(5, "n3", 0, LEASE_MS, 900))
    early = one.asked(LEASE_MS - 1, view(begun=5), "n3", Ask(3, 0, 0, LEASE_MS, 0))
    assert isinstance(early.message, Refused), "it may be an old message of the holder"
    answer = one.asked(LEASE_MS, view(begun=5), "n3", Ask(4, 0, 0, LEASE_MS, 0))
    assert (answer.message, answer.reason) == (Granted(4, 6), GrantReason.EXPIRED)
    assert one.asked(LEASE_MS + 1, view(begun=5), "n3", Ask(5, 0, 6, LEASE_MS, 0)).reason is GrantReason.HOLDER
    # An old message makes no epoch that is over the holder's again.
    assert one.asked(3 * LEASE_MS, view(begun=6), "n3", Ask(1, 0, 6, LEASE_MS, 0)).reason is None


def test_a_higher_priority_does_not_make_an_old_ask_of_the_holder_a_new_one() -> None:
    one = voter(StoredGrant(5, "n3", 0, LEASE_MS, 900))
    assert one.asked(1, view(begun=5), "n3", Ask(3, 9, 0, LEASE_MS, 0)).reason is None


def test_a_grant_is_renewed_for_its_holder_only_and_never_ends_sooner() -> None:
    one = voter(StoredGrant(5, "n3", 0, LEASE_MS, 900))
    for holder, epoch in (("n2", 5), ("n3", 4), ("n3", 6), ("", 5)):
        assert not one.renewed(500, view(), holder, epoch, LEASE_MS)
    assert one.renewed(500, view(), "n3", 5, None)
    assert one.left_ms(500) == LEASE_MS
    assert one.renewed(600, view(), "n3", 5, 10)
    assert one.left_ms(600) == LEASE_MS - 100, "the holder counts on the rest"
    assert one.renewed(600, view(), "n3", 5, 3 * LEASE_MS)
    assert one.left_ms(600) == 3 * LEASE_MS == one.stored.lease_ms, "after a restart it is honoured for that long"
    assert one.asked(700, view(), "n3", Ask(901, 0, 5, LEASE_MS, 0)).reason is GrantReason.HOLDER
    assert one.left_ms(700) == LEASE_MS, "the holder's own asks go on"
    assert not one.renewed(700 + LEASE_MS, view(), "n3", 5, None), "it is over: anybody may ask"


def test_a_directory_that_regains_its_vote_grants_nothing_for_a_lease() -> None:
    """It may be an old copy: after it was copied it may have granted an epoch that it does not know of."""
    one = voter(StoredGrant(3, "n1", 0, LEASE_MS, 900))
    one.observe(0, view(may_vote=False, begun=4))
    assert one.asked(2 * LEASE_MS, view(begun=4), "n2", Ask(1, 0, 0, LEASE_MS, 4)).reason is None
    assert one.asked(3 * LEASE_MS - 1, view(begun=4), "n2", Ask(2, 0, 0, LEASE_MS, 4)).reason is None
    assert one.asked(3 * LEASE_MS, view(begun=4), "n2", Ask(3, 0, 0, LEASE_MS, 4)).message == Granted(3, 5)


def test_an_ask_with_the_number_of_the_last_one_is_granted_for_a_whole_lease() -> None:
    """It need not be a repeat: a holder that counts anew comes to that number again, and counts from its own ask."""
    seen = LogView(("n1", "n2", "n3"), frozenset(), "n3", may_vote=True, is_eligible=True, begun=0)
    one = LeaseVoter(StoredGrant(7, "n3", 0, 2000, 12), now_ms=0, takeover_ms=500, lease_ms=2000)
    assert one.asked(1900, seen, "n3", Ask(12, 0, 0, 2000, 0)).message == Granted(12, 7)
    assert one.left_ms(1900) == 2000
