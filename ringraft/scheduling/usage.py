"""What each account has used.

Accounts form a tree: the resource, a submitter, one of its work types and variants, and a loop or campaign of that.
Only siblings are compared. An account's *lead* is how much more it has had, for its weight, than the sibling that has
had least. An account falls behind only while it waits, so using what nobody else wanted is no debt.

Amounts are in GPUs or CPUs, and usage is an amount times milliseconds.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Set
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Final, NamedTuple

from ringraft.state.records import AccountUsage

Account = tuple[str, ...]
"""A path in the tree, such as ``("gpu", "alice", "run/", "")``."""
GPU: Final = "gpu"
CPU: Final = "cpu"
SUBMITTER, KIND, SOURCE = 2, 3, 4
"""The lengths of the paths at each level."""

HOUR_MS: Final = 3_600_000
LEAD_HALF_LIFE_MS: Final = 30 * 24 * HOUR_MS
"""Many times the length of the jobs that should be evened out, or part of each one would be free."""
RECENT_HALF_LIFE_MS: Final = HOUR_MS
GAP_MS: Final = 60_000
"""An account stays behind through a gap in its work of this length, as between two stages of a loop."""
FORGOTTEN_MS: Final = 6 * HOUR_MS
LONG_JOB_MS: Final = 6 * HOUR_MS
IDLE_ACCOUNTS_MAX: Final = 64
START_MS: Final = 10
"""What a start counts for, so that items which end between two passes are not free."""
MEAN_ROUNDS: Final = 8
RECORDED_MAX: Final = 256
EARLIER_LEADS_MAX: Final = 8


@lru_cache(maxsize=8192)
def levels_of(account: Account) -> tuple[Account, ...]:
    """Return a source's account with those above it."""
    return account[:SUBMITTER], account[:KIND], account


@dataclass(slots=True)
class Usage:
    lead_ms: float = 0.0
    recent_ms: float = 0.0
    """All that it has held and that its stops have lost, with a half-life of ``RECENT_HALF_LIFE_MS``."""
    largest: int = 0
    """The largest ``Kind.footprint`` of its items since it last had no lead."""
    warm_up_ms: int = 0
    """What a stop of one of its engines loses; 0 until one has reported."""
    started_log_ms: int = 0
    active_log_ms: int = 0
    """When it last started an item, and when it last had any work."""
    earlier_leads_ms: dict[Account, float] = field(default_factory=dict)
    """What is left of its siblings' leads from before it had work. They owe that to others, and not to it."""
    set_weight: float = 0.0
    started: float = 0.0
    held_ms: float = 0.0
    """The sizes of the recent items that it has started under this leader, and what those have held."""
    interrupted: float = 0.0
    """The part of ``started`` that was preempted, cancelled or lost. Those runs do not show how long an item takes."""
    item_ms: int = 0
    """What its items took under earlier leaders; 0 if none has ended."""

    def forget_old_items(self, held: float, size: float) -> None:
        """Keep the mean run time, and give it the weight of ``MEAN_ROUNDS`` items in each place at most."""
        ended, most = self.started - self.interrupted - held, MEAN_ROUNDS * max(held, size)
        if ended > most:
            self.started, self.interrupted, self.held_ms = held + most, 0.0, self.held_ms * most / ended
        self.started = max(self.started, held)  # Earlier leaders, and claims without a choice, have started some.


class Holdings(NamedTuple):
    """What a pass has found, which counts until the next one."""

    held: Mapping[Account, float] = {}
    weights: Mapping[Account, float] = {}
    """Of all accounts with work. The default weight is 1."""
    waiting: Set[Account] = frozenset()
    largest: Mapping[Account, int] = {}
    """The largest footprint among each one's running items."""
    unheard: Mapping[Account, float] = {}
    """The leases on workers that are down. They are neither held nor over."""


class Ledger:
    def __init__(self, recorded: Iterable[AccountUsage] = (), log_ms: int = 0) -> None:
        self.accounts: defaultdict[Account, Usage] = defaultdict(Usage)
        for one in recorded:
            usage = self.accounts[one.account] = Usage(
                one.lead_ms, one.recent_ms, one.largest, one.warm_up_ms, 0, log_ms, item_ms=one.item_ms
            )
            usage.earlier_leads_ms = {(*one.account[:-1], name): lead_ms for name, lead_ms in one.earlier_leads_ms}
        self._drop_leads_of_unknown()
        self.holdings = Holdings()
        self._log_ms = self._since_log_ms = log_ms

    def to_record(self) -> tuple[AccountUsage, ...]:
        """Return the accounts that matter most: submitters first, and then by their usage."""
        ranked = sorted(self.accounts.items(), key=lambda entry: (len(entry[0]), -entry[1].recent_ms))
        return tuple(
            AccountUsage(
                account,
                round(usage.lead_ms),
                round(usage.recent_ms),
                usage.largest,
                usage.warm_up_ms,
                tuple((one[-1], round(lead_ms)) for one, lead_ms in usage.earlier_leads_ms.items()),
                self.expected_item_ms(account) if self.mean_item_ms(account) else 0,
            )
            for account, usage in ranked[:RECORDED_MAX]
        )

    def lead_over(self, own: Account, other: Account) -> float:
        """Return how much more an account has had than a sibling, since both have had work."""
        mine, theirs = self.accounts[own], self.accounts[other]
        return mine.lead_ms + mine.earlier_leads_ms.get(other, 0) - theirs.lead_ms - theirs.earlier_leads_ms.get(own, 0)

    def leads_among(self, siblings: Collection[Account]) -> dict[Account, float]:
        """Return each one's mean of ``lead_over`` against those of these that have had less, on a common scale.

        What an account is owed by one that has had more says nothing about its turn against the others.
        """
        leads_ms = {account: self.accounts[account].lead_ms for account in siblings}
        pairs: defaultdict[Account, list[tuple[Account, float]]] = defaultdict(list)
        for account in siblings:
            for other, earlier_ms in self.accounts[account].earlier_leads_ms.items():
                if other in leads_ms:
                    pairs[account].append((other, earlier_ms))
                    pairs[other].append((account, -earlier_ms))
        if not pairs:
            return leads_ms
        sums_ms, ranked = {account: sum(earlier_ms for _, earlier_ms in pairs[account]) for account in siblings}, []
        while len(sums_ms) > 1:
            ahead = max(sums_ms, key=lambda account: leads_ms[account] + sums_ms[account] / len(sums_ms))
            ranked.append((ahead, sums_ms.pop(ahead)))
            for other, earlier_ms in pairs[ahead]:
                if other in sums_ms:
                    sums_ms[other] += earlier_ms
        shifts_ms = 0.0
        for behind, (account, sum_ms) in enumerate(reversed(ranked), 1):
            shift_ms = (sum_ms + shifts_ms) / behind
            leads_ms[account] += shift_ms
            shifts_ms += shift_ms
        return leads_ms

    def note_weight(self, account: Account, set_weight: float) -> None:
        """When a user changes a weight, the account and its siblings start level. Their leads were for the old one."""
        if self.accounts[account].set_weight not in (0, set_weight):
            for sibling in self._siblings_of(account):
                self.accounts[sibling].lead_ms, self.accounts[sibling].earlier_leads_ms = 0.0, {}
        self.accounts[account].set_weight = set_weight

    def _siblings_of(self, account: Account) -> list[Account]:
        return [one for one in self.accounts if one[:-1] == account[:-1]]

    def note_start(self, account: Account, size: float, footprint: int, count: int) -> None:
        self._charge(account, count * size * START_MS)
        for level in levels_of(account):
            usage = self.accounts[level]
            usage.started_log_ms, usage.largest = self._log_ms, max(usage.largest, footprint)
            usage.started += count * size
            usage.forget_old_items(self._leased(level), size)

    def note_interruption(self, account: Account, size: float) -> None:
        """A negative size takes one back, for a lease that has been reclaimed."""
        for level in levels_of(account):
            usage = self.accounts[level]
            usage.started = max(usage.started, self._leased(level))
            usage.interrupted = max(0.0, usage.interrupted + size)

    def expected_item_ms(self, account: Account, unknown_ms: int = HOUR_MS) -> int:
        """Return the account's run time for each item that has ended, and at least the age of its youngest.

        Until one has ended, that is all of its run time, and at least ``unknown_ms``.
        """
        usage, held = self.accounts[account], self.holdings.held.get(account, 0)
        mean_ms = self.mean_item_ms(account) or round(max(usage.held_ms, unknown_ms))
        return max(self._log_ms - max(usage.started_log_ms, self._since_log_ms) if held else 0, mean_ms)

    def mean_item_ms(self, account: Account) -> int:
        """Return 0 if none has ended."""
        usage, leased = self.accounts[account], self._leased(account)
        ended = round(usage.started - usage.interrupted - leased, 6)
        return max(1, round(usage.held_ms / ended)) if ended > 0 else usage.item_ms

    def _leased(self, account: Account) -> float:
        return self.holdings.held.get(account, 0) + self.holdings.unheard.get(account, 0)

    def may_take_days(self, account: Account) -> bool:
        """Return whether none of the account's items has ended yet, or they take ``LONG_JOB_MS`` or more."""
        return not self.mean_item_ms(account) or self.expected_item_ms(account) >= LONG_JOB_MS

    def note_stop(self, taker: Account, victim: Account, lost_ms: float) -> None:
        """Count what a stop loses as the usage of the work that takes the place, and not as that of its victim."""
        for account, used_ms in ((taker, lost_ms), (victim, -lost_ms)):
            self._charge(account, used_ms)
            for level in levels_of(account):
                self.accounts[level].recent_ms = max(START_MS, self.accounts[level].recent_ms + used_ms)

    def _charge(self, account: Account, used_ms: float) -> None:
        for level in levels_of(account):
            self.accounts[level].lead_ms += used_ms / self.holdings.weights.get(level, 1)

    def advance(self, log_ms: int) -> None:
        """Add the time since the last pass."""
        elapsed_ms = max(0, log_ms - self._log_ms)
        for account in self.holdings.weights:
            self.accounts[account].active_log_ms = self._log_ms + elapsed_ms
        self._log_ms += elapsed_ms
        debts_ms = self._debts_of_newcomers(elapsed_ms)
        recent_part, lead_part = 0.5 ** (elapsed_ms / RECENT_HALF_LIFE_MS), 0.5 ** (elapsed_ms / LEAD_HALF_LIFE_MS)
        families: defaultdict[Account, dict[Account, Usage]] = defaultdict(dict)
        for account, usage in self.accounts.items():
            held_ms = self.holdings.held.get(account, 0) * elapsed_ms
            usage.recent_ms = usage.recent_ms * recent_part + held_ms
            usage.held_ms += held_ms
            usage.lead_ms *= lead_part
            families[account[:-1]][account] = usage
        for siblings in families.values():
            self._advance_leads(siblings, elapsed_ms)
        for (own, other), debt_ms in debts_ms.items():
            # An earlier lead shrinks as it is paid back to others, or the newcomer would come to owe it.
            earlier_ms = self.accounts[own].earlier_leads_ms
            earlier_ms[other] -= max(0.0, self.lead_over(own, other) - debt_ms)
            if earlier_ms[other] < 1:
                del earlier_ms[other]

    @contextmanager
    def looking_ahead(self, time_ms: int) -> Iterator[None]:
        """Try out the leads after this time, if everybody keeps what it holds."""
        before = {account: usage.lead_ms for account, usage in self.accounts.items()}
        for account in before:
            self.accounts[account].lead_ms += self._used_ms(account, time_ms)
        try:
            yield
        finally:
            for account, lead_ms in before.items():
                self.accounts[account].lead_ms = lead_ms

    def note_work(self, accounts: Iterable[Account]) -> None:
        """Take the accounts that have work now. Newcomers among them are owed nothing, from their first pass on."""
        for account in accounts:
            if not self._is_active(account):
                self._note_arrival(account)
                self.accounts[account].active_log_ms = self._log_ms

    def _note_arrival(self, account: Account) -> None:
        earlier_ms = self.accounts[account].earlier_leads_ms
        for other in self._siblings_of(account):
            if (lead_ms := self.lead_over(other, account)) > 0:
                earlier_ms[other] = earlier_ms.get(other, 0) + lead_ms
        for other in sorted(earlier_ms, key=earlier_ms.__getitem__)[:-EARLIER_LEADS_MAX]:
            del earlier_ms[other]

    def _debts_of_newcomers(self, elapsed_ms: int) -> dict[tuple[Account, Account], float]:
        """Return the most that each account can owe, after this time, to each sibling with an earlier lead."""
        debts_ms = {}
        for own, usage in self.accounts.items():
            for other in usage.earlier_leads_ms:
                taken_ms = self._used_ms(own, elapsed_ms) if other in self.holdings.waiting else 0
                debt_ms = self.lead_over(own, other) + taken_ms - self._used_ms(other, elapsed_ms)
                debts_ms[own, other] = max(0.0, debt_ms) if self._is_active(other) else 0.0
        return debts_ms

    def _used_ms(self, account: Account, elapsed_ms: int) -> float:
        return self.holdings.held.get(account, 0) * elapsed_ms / self.holdings.weights.get(account, 1)

    def _is_active(self, account: Account) -> bool:
        return self._log_ms - self.accounts[account].active_log_ms < GAP_MS

    def _advance_leads(self, siblings: Mapping[Account, Usage], elapsed_ms: int) -> None:
        if len(siblings) == 1:
            [(account, usage)] = siblings.items()
            usage.lead_ms, usage.largest = 0.0, self.holdings.largest.get(account, 0)
            return
        before = {account: usage.lead_ms for account, usage in siblings.items()}
        used = {account: self._used_ms(account, elapsed_ms) for account in siblings}
        after, repaid_ms = before, max(used.values())
        if waiters := siblings.keys() & self.holdings.waiting:
            least_before = min(before[account] for account in waiters)
            progress = min(before[account] + used[account] for account in waiters) - least_before
            # Nobody falls further behind the waiting account that has had least.
            after = {
                account: max(lead_ms + used[account], min(lead_ms, least_before) + progress)
                for account, lead_ms in before.items()
            }
            repaid_ms = 0.0
        active = set(filter(self._is_active, siblings))
        if any(not before[account] for account in active if account not in self.holdings.weights):
            repaid_ms = 0.0  # The account that has had least is in a gap of its work.
        least = min((after[account] for account in active), default=0.0) + repaid_ms
        for account, usage in siblings.items():
            usage.lead_ms = max(0.0, after[account] - (least if account in active else max(0.0, least)))
            if not usage.lead_ms and elapsed_ms:
                usage.largest = self.holdings.largest.get(account, 0)

    def forget_idle(self) -> None:
        idle = [account for account in self.accounts if account not in self.holdings.weights]
        idle.sort(key=lambda account: -self.accounts[account].active_log_ms)
        for position, account in enumerate(idle):
            if position >= IDLE_ACCOUNTS_MAX or self._log_ms - self.accounts[account].active_log_ms > FORGOTTEN_MS:
                del self.accounts[account]
        self._drop_leads_of_unknown()

    def _drop_leads_of_unknown(self) -> None:
        for usage in self.accounts.values():
            for other in [one for one in usage.earlier_leads_ms if one not in self.accounts]:
                del usage.earlier_leads_ms[other]
