"""Each party's debt: the time that it has held GPUs, or CPUs, beyond its fair share (``debts.py``).

A negative debt is time that a party is owed.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final

from ringraft.scheduling.work import Party, levels_of
from ringraft.state.records import AccountUsage

HOUR_MS: Final = 3_600_000
HALF_LIFE_MS: Final = 24 * HOUR_MS
RECENT_HALF_LIFE_MS: Final = HOUR_MS
TURN_MS_MAX: Final = 2 * HOUR_MS
TURN_MS_MIN: Final = 10_000
TURN_RUNS: Final = 4
TURN_WARM_UPS: Final = 12
"""A turn lasts for this many of the longest recent runs or warm-ups, so that changing sides wastes little."""
START_MS: Final = 10
"""What a start counts for, so that items which end between two passes are not free."""
ACCOUNTS_MAX: Final = 1024
RECORDED_MAX: Final = 256
FORGOTTEN_MS: Final = 1.0
"""An idle party is forgotten when its debt and its usage have fallen below this."""


@dataclass(slots=True)
class Account:
    debt_ms: float = 0.0
    recent_ms: float = 0.0
    """All that it has held, with a half-life of ``RECENT_HALF_LIFE_MS``. It is only shown."""
    held: float = 0.0
    excess: float = 0.0
    unwanted: float = 0.0
    """What it holds now, how much of that is beyond its fair share, and how much no waiting rival could use."""


class Ledger:
    def __init__(self, recorded: Iterable[AccountUsage] = (), log_ms: int = 0) -> None:
        self.accounts: defaultdict[Party, Account] = defaultdict(Account)
        self._turn_ms, self._log_ms = 0.0, log_ms
        for usage in recorded:
            self.accounts[usage.account] = Account(usage.lead_ms, usage.recent_ms)
            self.note_run(usage.item_ms)

    def to_record(self) -> tuple[AccountUsage, ...]:
        run_ms = round(self._turn_ms / TURN_RUNS)
        return tuple(
            AccountUsage(party, round(account.debt_ms), round(account.recent_ms), 0, 0, item_ms=run_ms)
            for party, account in self._by_importance()[:RECORDED_MAX]
        )

    @property
    def turn_ms(self) -> float:
        """The time scale of the rules. A debt of one GPU for this long counts as holding one GPU."""
        return min(TURN_MS_MAX, max(TURN_MS_MIN, self._turn_ms))

    def note_run(self, ran_ms: float) -> None:
        self._turn_ms = max(self._turn_ms, min(2 * TURN_MS_MAX, TURN_RUNS * ran_ms))

    def note_warm_up(self, warm_up_ms: float) -> None:
        self.note_run(warm_up_ms * TURN_WARM_UPS / TURN_RUNS)

    def note_start(self, party: Party, size: float) -> None:
        for level in levels_of(party):
            self.accounts[level].debt_ms += size * START_MS

    def charge(self, payer: Party, loser: Party, lost_ms: float) -> None:
        """Count the time that a stop has cost one party as the other's."""
        for paying, losing in zip(levels_of(payer), levels_of(loser), strict=True):
            if paying != losing and paying[:-1] == losing[:-1]:
                self.accounts[paying].debt_ms += lost_ms
                self.accounts[losing].debt_ms -= lost_ms

    def unwanted(self, party: Party) -> float:
        account = self.accounts.get(party)
        return 0 if account is None else account.unwanted

    def debt_ms(self, party: Party, log_ms: int) -> float:
        account = self.accounts.get(party)
        return 0 if account is None else account.debt_ms + account.excess * (log_ms - self._log_ms)

    def settle(
        self, log_ms: int, held: Mapping[Party, float], excess: Mapping[Party, float], unwanted: Mapping[Party, float]
    ) -> None:
        """Charge the time since the last call, and note what counts until the next."""
        passed_ms, self._log_ms = max(0, log_ms - self._log_ms), log_ms
        decay, recent_decay = 0.5 ** (passed_ms / HALF_LIFE_MS), 0.5 ** (passed_ms / RECENT_HALF_LIFE_MS)
        self._turn_ms *= decay
        for party in dict.fromkeys((*self.accounts, *held, *excess)):
            account = self.accounts[party]
            account.debt_ms = account.debt_ms * decay + account.excess * passed_ms
            account.recent_ms = account.recent_ms * recent_decay + account.held * passed_ms
            account.held, account.excess = held.get(party, 0), excess.get(party, 0)
            account.unwanted = unwanted.get(party, 0)
            if not (account.held or account.excess) and abs(account.debt_ms) + account.recent_ms < FORGOTTEN_MS:
                del self.accounts[party]
        if len(self.accounts) > ACCOUNTS_MAX:
            self.accounts = defaultdict(Account, self._by_importance()[:ACCOUNTS_MAX])

    def _by_importance(self) -> list[tuple[Party, Account]]:
        def importance(entry: tuple[Party, Account]) -> tuple[int, float]:
            party, account = entry
            return len(party), -(abs(account.debt_ms) + account.recent_ms + account.held)

        return sorted(self.accounts.items(), key=importance)
