"""The grant rules of a single lease voter, in cases that the simulated elections do not reach."""

from __future__ import annotations

from ringraft.consensus.modes.lease_voter import GrantReason, LeaseVoter, LogView
from ringraft.consensus.modes.messages import Ask, Granted, Refused
from ringraft.consensus.storage.lease_grant import StoredGrant

LEASE_MS = 1_000


def view(*, leader_id: str | None = None, may_vote: bool = True, begun: int = 0) -> LogView:
    return LogView(("n1", "n2", "n3"), frozenset({"n2", "n3"}), leader_id, may_vote, True, begun)


def voter(stored: StoredGrant) -> LeaseVoter:
    return LeaseVoter(stored, now_ms=0, takeover_ms=100, lease_ms=LEASE_MS)


def test_holder_with_restarted_request_numbers_is_refused_until_its_grant_expires() -> None:
    """The holder's data directory was wiped, so its incarnation and its request numbers restarted."""
    one = voter(StoredGrant(5, "n3", 0, LEASE_MS, 900))
    early = one.asked(LEASE_MS - 1, view(begun=5), "n3", Ask(3, 0, 0, LEASE_MS, 0))
    assert isinstance(early.message, Refused), "it may be an old message of the holder"
    answer = one.asked(LEASE_MS, view(begun=5), "n3", Ask(4, 0, 0, LEASE_MS, 0))
    assert (answer.message, answer.reason) == (Granted(4, 6), GrantReason.EXPIRED)
    assert one.asked(LEASE_MS + 1, view(begun=5), "n3", Ask(5, 0, 6, LEASE_MS, 0)).reason is GrantReason.HOLDER
    # A stale request does not give the holder an epoch that has ended.
    assert one.asked(3 * LEASE_MS, view(begun=6), "n3", Ask(1, 0, 6, LEASE_MS, 0)).reason is None


def test_stale_request_of_the_holder_is_refused_despite_a_higher_priority() -> None:
    one = voter(StoredGrant(5, "n3", 0, LEASE_MS, 900))
    assert one.asked(1, view(begun=5), "n3", Ask(3, 9, 0, LEASE_MS, 0)).reason is None


def test_a_grant_is_renewed_for_its_holder_only_and_never_ends_sooner() -> None:
    one = voter(StoredGrant(5, "n3", 0, LEASE_MS, 900))
    for holder, epoch in (("n2", 5), ("n3", 4), ("n3", 6), ("", 5)):
        assert not one.renewed(500, view(), holder, epoch, LEASE_MS)
    assert one.renewed(500, view(), "n3", 5, None)
    assert one.left_ms(500) == LEASE_MS
    assert one.renewed(600, view(), "n3", 5, 10)
    assert one.left_ms(600) == LEASE_MS - 100, "a renewal never shortens the grant"
    assert one.renewed(600, view(), "n3", 5, 3 * LEASE_MS)
    assert one.left_ms(600) == 3 * LEASE_MS == one.stored.lease_ms, "after a restart it is honoured for that long"
    assert one.asked(700, view(), "n3", Ask(901, 0, 5, LEASE_MS, 0)).reason is GrantReason.HOLDER
    assert one.left_ms(700) == LEASE_MS, "the holder's own requests still work"
    assert not one.renewed(700 + LEASE_MS, view(), "n3", 5, None), "an expired grant is not renewed"


def test_directory_that_regains_its_vote_grants_nothing_for_one_lease_duration() -> None:
    """The directory may be an old copy, so the voter may have granted an epoch that it no longer knows."""
    one = voter(StoredGrant(3, "n1", 0, LEASE_MS, 900))
    one.observe(0, view(may_vote=False, begun=4))
    assert one.asked(2 * LEASE_MS, view(begun=4), "n2", Ask(1, 0, 0, LEASE_MS, 4)).reason is None
    assert one.asked(3 * LEASE_MS - 1, view(begun=4), "n2", Ask(2, 0, 0, LEASE_MS, 4)).reason is None
    assert one.asked(3 * LEASE_MS, view(begun=4), "n2", Ask(3, 0, 0, LEASE_MS, 4)).message == Granted(3, 5)


def test_request_with_the_last_number_is_granted_for_a_full_lease() -> None:
    """The request need not be a duplicate. A wiped holder reuses the number, and times its lease from this request."""
    seen = LogView(("n1", "n2", "n3"), frozenset(), "n3", may_vote=True, is_eligible=True, begun=0)
    one = LeaseVoter(StoredGrant(7, "n3", 0, 2000, 12), now_ms=0, takeover_ms=500, lease_ms=2000)
    assert one.asked(1900, seen, "n3", Ask(12, 0, 0, 2000, 0)).message == Granted(12, 7)
    assert one.left_ms(1900) == 2000
