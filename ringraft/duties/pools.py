"""The leader's duty of renting and giving back machines. It observes, and carries out what ``ringraft.pools`` decides.

A provider is changed only after a commit: a machine is requested by the task that has just committed its record, and
deleted while its record says so, which is final. So a leader that is deposed and does not know it can do no harm.

Calls to providers run beside the rounds. A provider that hangs delays neither the other pools nor a budget's end.
"""

from __future__ import annotations

import asyncio
import logging
import math
import secrets
from collections import Counter
from collections.abc import Callable, Collection, Coroutine, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final

from ringraft.access.join_token import JoinTarget, JoinToken
from ringraft.client.tokens import TOKEN_ID_BYTES, digest_of, make_token
from ringraft.consensus.base import ProposalError
from ringraft.duties.duty import Duty, DutyContext
from ringraft.membership.base import GPU_FAULT_KEY, Member, MemberState, health_faults, workers_with_attempts
from ringraft.pools import accounts, growth, lifecycle, losses, pacing, status, stop_times
from ringraft.pools.accounts import Listing
from ringraft.pools.delivery import shortfall
from ringraft.pools.demand import Peak, RunTimes
from ringraft.pools.document import micros, pool_of
from ringraft.pools.growth import Growth, GrowthObstacle, Market, Rental
from ringraft.pools.lifecycle import SEND_MS, Eviction, Observed
from ringraft.pools.pacing import Poll
from ringraft.pools.providers.base import (
    Account,
    Cause,
    Made,
    NotMade,
    Pace,
    Phase,
    Provider,
    ProviderError,
    Search,
    WithStopTimes,
)
from ringraft.pools.providers.spec import Spec
from ringraft.pools.start import start_of, unreachable
from ringraft.pools.status import PoolProblem
from ringraft.pools.waiting import Activity, Waiting, campaign_shapes, could_form, survey
from ringraft.responses.problem_kinds import Kind
from ringraft.scheduling.headroom import Headroom
from ringraft.state.commands import MoveMachine, NoteHome, NoteMachine, Op, RentMachine
from ringraft.state.model import Applied, Done, Rejected
from ringraft.state.pools.machines import DELETING, MICROS, REFUSED, STARTING, label_prefix, machines_of
from ringraft.state.records import ACTIVE, MachineRecord, PoolOrder, PoolRecord, ShapeKey
from ringraft.state.times import rfc3339

log = logging.getLogger(__name__)

EVERY_S: Final = 1.0
DELETE_MS_MIN, DELETE_MS_MAX = 4000, 60_000
DELETES_MAX: Final = 4
"""Deletions under way at one site."""
LASTING_MS: Final = 60_000
"""A provider's outage, or a lack of offers, becomes a problem after this time."""
FAILING_MS: Final = 600_000
"""So do requests or starts that keep failing after this time, in which a machine on a good host has usually worked."""
VAIN: Final = ("no_offer", "unfit", "provider")
TRYING: Final = ("", "asking", "starting", "backing_off")
"""The codes of verdicts: of a pool that finds nothing to rent, and of one that is at it."""
SET_BACK_MS: Final = 10_000
"""When the clock is set back by more than this, the leader forgets the times that it has noted."""
BILL_MS: Final = 60_000
"""The time between two looks at an account's bill, while it is not known whose the key is."""
MOVED_MS: Final = 20_000
"""A leader at a new address waits this long for a voter at a known one, before it takes the cluster for a copy."""


@dataclass(slots=True)
class _Site:
    pace: Pace
    has_stop_times: bool
    poll: Poll = field(default_factory=Poll)
    listings: list[Listing] = field(default_factory=list)
    quota: pacing.Quota = field(default_factory=pacing.Quota)
    create_after_ms: float = 0
    delete_after_ms: float = 0
    billed_ms: int | None = None


@dataclass(slots=True)
class _PoolState:
    """What the leader remembers of one revision of a pool."""

    revision: int
    since_ms: int
    peak: Peak
    poll: Poll = field(default_factory=Poll)
    shelf: pacing.OfferCache = field(default_factory=pacing.OfferCache)
    growth: Growth | None = None
    wanted_ms: int = 0
    vain_since_ms: int | None = None
    """Since when it has looked for a machine and got none."""
    failing_since_ms: int | None = None
    """Since when its last ``FAILURES_MAX`` requests or starts have failed."""
    refusal: Cause | None = None
    """Why the provider refused its last request."""

    @property
    def code(self) -> str:
        return "" if self.growth is None or self.growth.verdict is None else self.growth.verdict.code

    def vain_ms(self, now_ms: int) -> int:
        return 0 if self.vain_since_ms is None else now_ms - self.vain_since_ms

    def note(self, record: PoolRecord, decided: Growth, now_ms: int) -> None:
        self.growth, self.wanted_ms = decided, now_ms if decided.is_wanted else self.wanted_ms
        if self.code in VAIN:
            self.vain_since_ms = self.vain_since_ms or now_ms
        elif self.code not in TRYING:
            self.vain_since_ms = None
        is_failing = record.failed_requests + record.failed_starts >= growth.FAILURES_MAX
        self.failing_since_ms = (self.failing_since_ms or now_ms) if is_failing else None


@dataclass(slots=True)
class _Term:
    """What a leader remembers. None of it is needed by the next one."""

    since_ms: int
    round_ms: int = 0
    away_since_ms: int | None = None
    sites: dict[str, _Site] = field(default_factory=dict)
    pools: dict[str, _PoolState] = field(default_factory=dict)
    campaigns: dict[ShapeKey, tuple[float, int]] = field(default_factory=dict)
    unwell: dict[str, tuple[str, int]] = field(default_factory=dict)
    lacking: dict[str, tuple[str, int]] = field(default_factory=dict)
    deletions: dict[str, Poll] = field(default_factory=dict)
    renewals: dict[str, Poll] = field(default_factory=dict)
    """The calls that set stop times, by node id."""
    released_ms: dict[str, int] = field(default_factory=dict)
    saving_ms: dict[str, int] = field(default_factory=dict)
    creating: dict[str, str] = field(default_factory=dict)
    """The site of each request that is under way, by node id."""
    unknown: dict[str, str] = field(default_factory=dict)
    """Why the outcome of a request is unknown, by node id."""
    outcomes: list[Op] = field(default_factory=list)
    """The outcomes of requests that are not yet in the log."""


class Pools(Duty):
    """Keeps each pool at the size that the work needs."""

    def __init__(
        self,
        context: DutyContext,
        *,
        node_id: str,
        address: str,
        runs: RunTimes,
        members: Callable[[], Mapping[str, Member]],
        provider_of: Callable[[Spec], Provider],
        join_target: Callable[[], JoinTarget],
        mock_providers: Collection[str] = (),
    ) -> None:
        """``mock_providers`` names the providers with an endpoint of their own, whose machines may run on this host."""
        self._node_id = node_id
        self._address = address
        super().__init__(context)
        self._runs = runs
        self._members = members
        self.provider_of = provider_of
        self.join_target = join_target
        self._mock_providers = mock_providers
        self._activity = Activity()
        self._term: _Term | None = None
        self._tasks: set[asyncio.Task[None]] = set()

    def applied(self, applied: Applied) -> None:
        """Note which workers get items. Called during apply; does not block or raise."""
        if self._tables.pools:
            self._activity.applied(applied, self._clock.wall_ms())

    async def close(self) -> None:
        """Cancel the calls to providers. The next leader learns their outcomes from the list."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def run(self) -> None:
        """Run one round."""
        self._activity.update(self._tables, self._clock.wall_ms())
        # A suspect may outlive its pool.
        with suppress(ProposalError):
            for command in list(losses.clear_suspects(self._tables)) if self.leads() else ():
                await self._propose(command)
        if not self.leads() or not self._tables.pools:
            self._term = None
            return
        now_ms = self._clock.wall_ms()
        term = self._term or _Term(now_ms)
        if now_ms < max(term.since_ms, term.round_ms) - SET_BACK_MS:
            term = _Term(now_ms, creating=term.creating, unknown=term.unknown, outcomes=term.outcomes)
        self._term = term
        try:
            while term.outcomes:
                await self._propose(term.outcomes[0])
                del term.outcomes[0]
            if await self._is_at_home(term):
                await self._round(term)
        except ProposalError as fault:
            log.info("a pool's command was not committed action=pool_unheard fault=%s", fault)

    async def _is_at_home(self, term: _Term) -> bool:
        """Keep the voters' addresses in the pools. False while it is open whether this cluster has moved as a whole."""
        tables, now_ms = self._tables, self._clock.wall_ms()
        home = {address for one in tables.pools.values() for address in one.home}
        addresses = tuple(sorted({self._address, *(one.address for one in tables.voters.values())}))
        has_moved = False
        if home and self._address not in home:
            term.away_since_ms = term.away_since_ms or now_ms
            if now_ms - term.away_since_ms < MOVED_MS:
                return False
            alive = {name.lower() for name, one in self._members().items() if one.state is MemberState.ALIVE}
            others = (one for name, one in tables.voters.items() if name in alive - {self._node_id.lower()})
            has_moved = not any(one.address in home for one in others)
        if any(one.home != addresses for one in tables.pools.values()):
            await self._propose(NoteHome(addresses, has_moved))
        return True

    async def _round(self, term: _Term) -> None:
        waiting, index = self._observe(term), self._tables.index
        for name, site in list(term.sites.items()):
            for stray in list(lifecycle.strays(self._tables, name, site.listings[-1])) if site.listings else ():
                await self._propose(stray)
        for name, watch in list(term.pools.items()):
            if (record := self._tables.pools.get(name)) is not None and record.revision == watch.revision:
                for step in lifecycle.steps(self._tables, record, self._observed(term, record, waiting)):
                    if isinstance(step, Eviction):
                        # Together, so that no claim gets the item in between.
                        await asyncio.gather(self._propose(step.release), self._propose(step.hold))
                        term.released_ms.setdefault(step.node_id, self._clock.wall_ms())
                    else:
                        await self._propose(step)
        if term.pools.keys() == self._tables.pools.keys():
            self._delete(term)
            self._renew_stop_times(term)
            self._grow(term, waiting if self._tables.index == index else self._survey(term))
        term.round_ms = self._clock.wall_ms()

    # Observing.

    def _observe(self, term: _Term) -> list[Waiting]:
        tables, now_ms = self._tables, self._clock.wall_ms()
        term.sites = {
            one.order.site: term.sites.get(one.order.site) or self._new_site(one.order) for one in tables.pools.values()
        }
        term.pools = {name: one for name, one in term.pools.items() if name in tables.pools}
        for name, record in tables.pools.items():
            if name not in term.pools or term.pools[name].revision != record.revision:
                term.pools[name] = _PoolState(record.revision, now_ms, Peak(now_ms / 1000), wanted_ms=now_ms)
                # Whoever has changed or resumed the pool may also have fixed the access.
                if (poll := term.sites[record.order.site].poll).error is not None:
                    poll.ended_ms = None
        members = self._members()
        faults = health_faults(members)
        causes = {name: text for name, text in faults.items() if "GPU" in text} | health_faults(members, GPU_FAULT_KEY)
        term.lacking = {
            name: (causes.get(name, ""), term.lacking.get(name, ("", now_ms))[1])
            for name, machine in tables.machines.items()
            if shortfall(tables, machine)
        }
        term.unwell = {name: (text, term.unwell.get(name, ("", now_ms))[1]) for name, text in faults.items()}
        term.deletions = {name: one for name, one in term.deletions.items() if name in tables.machines}
        term.renewals = {name: renewal for name, renewal in term.renewals.items() if name in tables.machines}
        term.released_ms = {name: at_ms for name, at_ms in term.released_ms.items() if name in tables.machines}
        term.saving_ms = {
            name: term.saving_ms.get(name, now_ms)
            for name in workers_with_attempts(members)
            if name in tables.machines and not lifecycle.runs_leased_program(tables, name)
        }
        term.unknown = {name: why for name, why in term.unknown.items() if name in tables.machines}
        for name, site in term.sites.items():
            pools = [one for one in tables.pools.values() if one.order.site == name]
            changes = [at_ms for one in pools for at_ms in self._changes_ms(one)]
            every_ms = 1000 * site.pace.empty_list_s
            if changes or site.poll.error is not None:
                changes += [site.poll.failing_since_ms] if site.poll.error else []
                changes += [term.pools[one.name].since_ms for one in pools]
                every_ms = pacing.list_ms(site.pace, site.poll, max(changes))
            if site.poll.is_due(now_ms, every_ms):
                self._call(site.poll, self._list(site, pools[0]))
        return self._survey(term)

    def _new_site(self, order: PoolOrder) -> _Site:
        provider = self._provider(order)
        return _Site(provider.pace, isinstance(provider, WithStopTimes))

    def _changes_ms(self, record: PoolRecord) -> Iterator[int]:
        for machine in machines_of(self._tables, record.name):
            yield machine.changed_wall_ms
            if not machine.is_listed:
                yield min(self._clock.wall_ms(), machine.requested_wall_ms + lifecycle.SETTLE_MS)
            if (node := self._tables.nodes.get(machine.node_id)) is not None:
                yield node.changed_wall_ms

    def _survey(self, term: _Term) -> list[Waiting]:
        headroom = Headroom(self._replica.scheduling_view())
        now_ms, counts = self._clock.wall_ms(), campaign_shapes(headroom)
        term.campaigns = {key: (count, term.campaigns.get(key, (0, now_ms))[1]) for key, count in counts.items()}
        return survey(headroom, self._runs, self._activity, term.campaigns, term.unwell, now_ms)

    def _observed(self, term: _Term, record: PoolRecord, waiting: list[Waiting]) -> Observed:
        watch, now_ms, idle_s = term.pools[record.name], self._clock.wall_ms(), pool_of(record.order).idle_ms / 1000
        busy_ms = self._activity.busy_ms
        busy = sum(busy_ms.get(one.node_id, -1) >= term.round_ms for one in machines_of(self._tables, record.name))
        watch.peak.note(now_ms / 1000, busy, idle_s)
        is_wanted = watch.growth is not None and watch.growth.is_wanted
        return Observed(
            now_ms, term.since_ms, term.sites[record.order.site].listings, self._activity, term.unwell, is_wanted,
            watch.wanted_ms, watch.peak.highest(now_ms / 1000, idle_s),
            ignored={one.requirements for one in waiting if one.is_ignored},
            gathering={one.requirements for one in waiting if one.gang_size and could_form(self._tables, one.shape)},
            creating=term.creating, released_ms=term.released_ms, saving_ms=term.saving_ms, lacking=term.lacking,
        )  # fmt: skip

    async def _list(self, site: _Site, record: PoolRecord) -> None:
        now_ms = self._clock.wall_ms()
        reads_bill = site.billed_ms is None or not 0 <= now_ms - site.billed_ms < BILL_MS
        listing = await self.listing(record.order, reads_bill=reads_bill)
        site.billed_ms = now_ms if reads_bill and self.uncovered(record.order, listing) else site.billed_ms
        site.listings = [*site.listings[-1:], listing]

    async def listing(self, order: PoolOrder, *, reads_bill: bool = True) -> Listing:
        """List the pool's site as this voter sees it, and find out whose list that is. Raises ProviderError."""
        begun_ms = self._clock.wall_ms()
        provider, account = await self._provider(order).identified()
        listing = Listing(begun_ms, await provider.machines(label_prefix(self._tables)), account)
        records = list(accounts.records_at(self._tables, order.site))
        if any(listing.entry_of(one) and not listing.covers(one) for one in records):
            # Slurm's commands cannot be held to one Slurm, and a wrong proof would last.
            if set(account).isdisjoint((await provider.identified())[1]):
                raise ProviderError(Cause.UNAVAILABLE, "the account changed during the list")
        listing.prove(records)
        if reads_bill and self.uncovered(order, listing):
            with suppress(ProviderError):
                listing.prove(records, await provider.billed())
        return listing

    def uncovered(self, order: PoolOrder, listing: Listing) -> int:
        """How many machines at the pool's site may be of another account than ``listing``."""
        pools = {name for name, one in self._tables.pools.items() if one.order.site == order.site}
        return sum(one.pool in pools and not listing.covers(one) for one in self._tables.machines.values())

    async def _search(self, watch: _PoolState, provider: Provider, search: Search) -> None:
        watch.shelf.offers = await provider.offers(search)

    # Giving back.

    def _delete(self, term: _Term) -> None:
        tables, now_ms = self._tables, self._clock.wall_ms()
        running = Counter(
            tables.pools[one.pool].order.site for one in self._deleting() if self._is_under_way(term, one)
        )
        # Those that have waited longest go first, so that deletions which hang cannot take every turn.
        for machine in sorted(self._deleting(), key=lambda one: term.deletions.get(one.node_id, Poll()).ended_ms or 0):
            record = tables.pools[machine.pool]
            site, poll = term.sites.get(record.order.site), term.deletions.setdefault(machine.node_id, Poll())
            if site is None or not (site.listings or site.poll.error) or running[record.order.site] >= DELETES_MAX:
                continue
            wait_ms = max(0, site.delete_after_ms - now_ms)
            every_ms = min(DELETE_MS_MAX, max(DELETE_MS_MIN, (now_ms - machine.changed_wall_ms) / 2))
            if wait_ms <= 1000 * EVERY_S and poll.is_due(now_ms, every_ms) and _needs_deletion(site, machine, poll):
                running[record.order.site] += 1
                site.delete_after_ms = now_ms + wait_ms + 1000 * site.pace.delete_s
                self._call(poll, self._delete_one(site, record, machine, wait_ms))

    async def _delete_one(self, site: _Site, record: PoolRecord, machine: MachineRecord, wait_ms: float) -> None:
        await asyncio.sleep(wait_ms / 1000)
        provider = await self._provider_of_machine(record, machine)
        try:
            await provider.delete(machine.machine_id)
        except ProviderError as error:
            if error.cause is Cause.RATE_LIMIT:
                site.delete_after_ms = self._clock.wall_ms() + min(DELETE_MS_MAX, 1000 * error.retry_after_s)
            raise

    async def _provider_of_machine(self, record: PoolRecord, machine: MachineRecord) -> Provider:
        """Raises ProviderError if this voter reaches another account, where the id may be another machine's."""
        provider, account = await self._provider(record.order).identified()
        if not accounts.is_of(machine, account):
            raise ProviderError(Cause.KEY, accounts.doubt(pool_of(record.order).spec.provider, 1))
        return provider

    def _deleting(self) -> Iterator[MachineRecord]:
        return (one for one in self._tables.machines.values() if one.state == DELETING and one.machine_id)

    @staticmethod
    def _is_under_way(term: _Term, machine: MachineRecord) -> bool:
        return machine.node_id in term.deletions and term.deletions[machine.node_id].is_running

    # Stop times.

    def _renew_stop_times(self, term: _Term) -> None:
        """Renew at most one in a round, which keeps within a provider's rate limit. The longest untried goes first."""
        tables, now_ms = self._tables, self._clock.wall_ms()
        due = []
        for record in tables.pools.values() if tables.version >= stop_times.STOP_TIMES_SINCE else ():
            site, pool = term.sites.get(record.order.site), pool_of(record.order)
            if site is None or not (site.has_stop_times and site.listings):
                continue
            for machine in machines_of(tables, record.name):
                entry, renewal = site.listings[-1].entry_of(machine), term.renewals.setdefault(machine.node_id, Poll())
                is_kept = machine.state != DELETING and bool(machine.machine_id)
                if is_kept and entry is not None and stop_times.is_due(pool, entry, renewal, now_ms):
                    due.append(machine)
        if due:
            machine = min(due, key=lambda machine: term.renewals[machine.node_id].ended_ms or 0)
            self._call(term.renewals[machine.node_id], self._renew_stop_time(tables.pools[machine.pool], machine))

    async def _renew_stop_time(self, record: PoolRecord, machine: MachineRecord) -> None:
        provider = await self._provider_of_machine(record, machine)
        assert isinstance(provider, WithStopTimes)
        stop_wall_ms = stop_times.next_stop_ms(pool_of(record.order), self._clock.wall_ms())
        await provider.stop_at(machine.machine_id, stop_wall_ms)

    # Renting.

    def _grow(self, term: _Term, waiting: list[Waiting]) -> None:
        tables, now_ms = self._tables, self._clock.wall_ms()
        markets = {name: self._market(term, record) for name, record in tables.pools.items()}
        headroom = Headroom(self._replica.scheduling_view())
        for name, decided in growth.decide(headroom, waiting, markets, now_ms).items():
            record, watch, site = tables.pools[name], term.pools[name], term.sites.get(tables.pools[name].order.site)
            watch.note(record, decided, now_ms)
            if site is None or watch.revision != record.revision or self._searches(term, record, decided):
                continue
            is_free = now_ms >= site.create_after_ms and not term.outcomes
            if decided.rental is not None and is_free and record.order.site not in term.creating.values():
                node_id = f"{name}-{secrets.token_hex(4)}"
                term.creating[node_id] = record.order.site
                self._spawn(self._rent(term, record, node_id, decided.rental))

    def _searches(self, term: _Term, record: PoolRecord, decided: Growth) -> bool:
        """Fetch offers if they are missing, old or of no use. True while that is under way."""
        site, watch, now_ms = term.sites[record.order.site], term.pools[record.name], self._clock.wall_ms()
        # However slow the rounds are, the first one after a search finds its offers fresh.
        shelf, is_old = watch.shelf, term.round_ms - (watch.poll.ended_ms or 0) >= pacing.FRESH_MS
        is_vain = watch.poll.error is not None or (decided.needs_offers and watch.code in VAIN)
        is_needed = is_vain or (decided.needs_offers and shelf.offers is None) or (decided.rental and is_old)
        if is_needed and not watch.poll.is_running and not self._search_wait_ms(term, record, is_vain=is_vain):
            avoided, held = growth.avoided_by(record, now_ms), growth.held_offers(self._tables)
            search = shelf.next_search(avoided, held, is_vain=is_vain)
            site.quota.use(site.pace, search.rows, now_ms)
            self._call(watch.poll, self._search(watch, self._provider(record.order), search))
        elif is_old and not decided.needs_offers:
            shelf.offers = None
        return watch.poll.is_running

    def _search_wait_ms(self, term: _Term, record: PoolRecord, *, is_vain: bool) -> float:
        site, watch, now_ms = term.sites[record.order.site], term.pools[record.name], self._clock.wall_ms()
        sharing = sum(one.order.site == record.order.site for one in self._tables.pools.values())
        every_ms = pacing.search_ms(site.pace, sharing, watch.vain_ms(now_ms) if is_vain else 0)
        return max(watch.poll.wait_ms(now_ms, every_ms), site.quota.wait_ms(now_ms, is_vain=is_vain))

    def _market(self, term: _Term, record: PoolRecord) -> Market:
        site, watch = term.sites.get(record.order.site), term.pools[record.name]
        if site is None:
            return Market()
        if (error := site.poll.error or watch.poll.error) is not None:
            return Market((), self.text_of(error))
        if not site.listings:
            return Market()
        provider = pool_of(record.order).spec.provider
        if count := self.uncovered(record.order, site.listings[-1]):
            return Market((), f"on voter {self._node_id}: {accounts.doubt(provider, count)}")
        if why := self.unreachable(provider):
            return Market((), why)
        wait_ms = site.quota.wait_ms(self._clock.wall_ms(), is_vain=False)
        if wait_ms and watch.shelf.offers is None and not watch.poll.is_running:
            return Market((), wait=f"it searches again in {_seconds(wait_ms)}, to keep {provider}'s daily quota")
        return Market(watch.shelf.offers)

    def unreachable(self, provider: str) -> str:
        """Why the provider's machines could never join; empty if they might."""
        return "" if provider in self._mock_providers else unreachable(provider, self.join_target())

    async def _rent(self, term: _Term, record: PoolRecord, node_id: str, rental: Rental) -> None:
        try:
            if (outcome := await self._request(term, record, node_id, rental)) is not None:
                term.outcomes.append(outcome)
        finally:
            del term.creating[node_id]

    async def _request(self, term: _Term, record: PoolRecord, node_id: str, rental: Rental) -> Op | None:
        """Commit the intent, then send the one request. Return the command that records its outcome."""
        offer, token_id = rental.offer, secrets.token_hex(TOKEN_ID_BYTES)
        site, watch, credential = term.sites[record.order.site], term.pools[record.name], make_token(token_id)
        if (access := await self._listed_access(site, record)) is None:
            return None
        provider, account = access
        prices = offer.in_price_per_gb, offer.out_price_per_gb
        intent = RentMachine(
            record.name, node_id, (record.revision, record.requested), micros(offer.price_per_hour), token_id,
            digest_of(credential), offer.id, offer.host, rental.capabilities, rental.purpose, account,
            pool_of(record.order).setup, is_trusted=pool_of(record.order).is_trusted,
            traffic_prices=None if prices == (None, None) else (micros(prices[0] or 0), micros(prices[1] or 0)),
        )  # fmt: skip
        begun_ms, not_sent = self._clock.monotonic_ms(), MoveMachine(node_id, REFUSED)
        try:
            label = await self._propose(intent)
        except ProposalError:
            return not_sent
        if not isinstance(label, Done):
            return None
        try:
            token = JoinToken(self.join_target(), credential, None, node_id)
            # Without the avoided hosts, a small Slurm partition may have none left. Then they get another chance.
            now_ms = self._clock.wall_ms()
            avoided = tuple(name for name, until in record.avoided if until > now_ms and not record.failed_requests)
            broken = lifecycle.broken_hosts(self._tables, record, record.revision, now_ms)
            start = start_of(pool_of(record.order), token, offer.price_per_hour, provider.end_command, avoided, broken)
        except ValueError as fault:
            return lifecycle.refusal(self._tables, record, node_id, offer, ProviderError(Cause.REQUEST, str(fault)))
        if self._clock.monotonic_ms() - begun_ms > SEND_MS:
            return not_sent
        outcome = await provider.create(offer, label.value["label"], start)
        site.create_after_ms = self._clock.wall_ms() + 1000 * site.pace.create_s
        watch.refusal = outcome.error.cause if isinstance(outcome, NotMade) else None
        if isinstance(outcome, NotMade):
            error = ProviderError(outcome.error.cause, self.text_of(outcome.error), outcome.error.retry_after_s)
            return lifecycle.refusal(self._tables, record, node_id, offer, error)
        if offer.host and watch.shelf.offers is not None:
            watch.shelf.offers = [one for one in watch.shelf.offers if one.id != offer.id]
        if isinstance(outcome, Made):
            watch.vain_since_ms = None
            return NoteMachine(node_id, outcome.id, micros(outcome.price_per_hour))
        log.warning("the request for %s got no clear answer action=pool_unknown fault=%s", node_id, outcome.error)
        term.unknown[node_id] = f"the provider's list will tell whether it was made: {outcome.error}"
        return None

    async def _listed_access(self, site: _Site, record: PoolRecord) -> tuple[Provider, Account] | None:
        """The provider, if it is still the account of the last list. Otherwise renting waits for a new list."""
        with suppress(ProviderError):
            provider, account = await self._provider(record.order).identified()
            if not site.listings[-1].proven.isdisjoint(account):
                return provider, account
        site.poll.ended_ms, site.create_after_ms = None, self._clock.wall_ms() + pacing.SEARCH_MS_MIN
        return None

    # Calls and commands.

    def _provider(self, order: PoolOrder) -> Provider:
        return self.provider_of(pool_of(order).spec)

    def _call(self, poll: Poll, call: Coroutine[Any, Any, None]) -> None:
        async def run() -> None:
            error: ProviderError | None = ProviderError(Cause.UNAVAILABLE, "the call failed; see the leader's log")
            try:
                await call
                error = None
            except ProviderError as failure:
                error = failure
                level = logging.DEBUG if poll.failures else logging.WARNING
                log.log(level, "a call to a provider failed action=pool_call_failed fault=%s", failure)
            finally:
                poll.end(self._clock.wall_ms(), error)

        poll.is_running = True
        self._spawn(run()).add_done_callback(lambda _: call.close())

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.create_task(work, name="pools")
        self._tasks.add(task)
        task.add_done_callback(self._forget)
        return task

    def _forget(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (fault := task.exception()) is not None:
            log.error("a pool's task failed action=pool_task_failed", exc_info=fault)

    async def _propose(self, op: Op) -> Done | Rejected:
        outcome = await super()._propose(op)
        if isinstance(outcome, Rejected):
            return outcome
        if isinstance(op, MoveMachine):
            log.info("machine %s is %s action=pool_machine why=%s", op.node_id, op.state, op.why or "-")
        elif isinstance(op, RentMachine):
            log.info("renting %s action=pool_rent price_per_hour=%g", op.node_id, op.price_micros / MICROS)
        return outcome

    def text_of(self, error: ProviderError) -> str:
        """Keys and programs are a voter's own, so the text says which voter failed."""
        return f"on voter {self._node_id}: {error}"

    # Reporting.

    def verdict(self, record: PoolRecord) -> GrowthObstacle | None:
        """Why the pool is not growing; None if it is."""
        if (obstacle := growth.obstacle(self._tables, record, self._clock.wall_ms())) is not None:
            return obstacle
        watch = self._term.pools.get(record.name) if self._term is not None else None
        if watch is None or watch.growth is None or watch.revision != record.revision:
            return GrowthObstacle("asking", "the leader has not looked at it yet")
        return watch.growth.verdict

    def notes(self, record: PoolRecord) -> dict[str, str]:
        """What the leader knows of the pool's machines beyond the log, by node id."""
        term, notes = self._term, dict[str, str]()
        if term is None or (site := term.sites.get(record.order.site)) is None:
            return notes
        for machine in machines_of(self._tables, record.name):
            name, entry = machine.node_id, site.listings[-1].entry_of(machine) if site.listings else None
            deletion = term.deletions.get(name)
            if site.poll.error is None and accounts.is_foreign(machine, site.listings):
                notes[name] = f"voter {self._node_id} does not reach the account that rented it"
            elif machine.state == DELETING and (error := (deletion and deletion.error) or site.poll.error):
                notes[name] = self.text_of(error)
            elif entry is None:
                missing = (
                    "it is not in the provider's list" if machine.is_listed else "the provider has not listed it yet"
                )
                notes[name] = term.unknown.get(name, missing if site.listings else "")
            else:
                note = term.lacking.get(name, ("", 0))[0] or term.unwell.get(name, ("", 0))[0] or entry.detail
                if not note and (renewal := term.renewals.get(name)) is not None and renewal.error is not None:
                    note = f"its stop time cannot be set {self.text_of(renewal.error)}"
                notes[name] = "" if note in machine.why else note
        return notes

    def booted(self, record: PoolRecord) -> set[str]:
        """The pool's machines that the provider lists as running, by node id."""
        site = self._term.sites.get(record.order.site) if self._term is not None else None
        if site is None or not site.listings:
            return set()
        entries = {one.node_id: site.listings[-1].entry_of(one) for one in machines_of(self._tables, record.name)}
        return {name for name, entry in entries.items() if entry is not None and entry.phase is Phase.RUNNING}

    def problems(self) -> list[PoolProblem]:
        """The problems of all pools. Only the leader knows those of providers."""
        problems = list(status.conditions(self._tables, self._clock.wall_ms()))
        if (term := self._term) is not None:
            for name, record in sorted(self._tables.pools.items()):
                if name in term.pools and record.order.site in term.sites:
                    problems += self._provider_problems(term, record)
                    problems += self._stop_time_problems(term, record)
        return problems

    def problems_and_waits(self) -> Iterator[PoolProblem]:
        """The problems, and what each pool waits for until that has lasted long enough to be one."""
        yield from (problems := self.problems())
        term = self._term
        reported = {problem.pool for problem in problems if problem.code in status.LASTING_WAITS}
        for name, record in sorted(self._tables.pools.items()):
            if term is None or name in reported or name not in term.pools or record.order.site not in term.sites:
                continue
            verdict, watch = self.verdict(record), term.pools[name]
            starting = [one.node_id for one in machines_of(self._tables, name) if one.state in STARTING]
            if verdict is not None and verdict.code == "full" and starting:
                verdict = growth.starting_verdict(len(starting))
            if verdict is None or verdict.code not in status.WAITS:
                continue
            is_about_pool = verdict.code in ("starting", "backing_off") and verdict.detail.startswith("it ")
            said = verdict.detail.removeprefix("it ") if is_about_pool else f"waits: {verdict.detail}"
            detail = f"pool {name} {said}"
            if verdict.code == "no_offer" or watch.poll.error is not None:
                detail += f", and it searches again in {_seconds(self._search_wait_ms(term, record, is_vain=True))}"
            elif verdict.code in ("queued", "starting"):
                notes = self.notes(record)
                detail += next((f" ({one}: {notes[one]})" for one in starting if notes.get(one)), "")
                detail += f", and an earlier try failed ({record.error})" if record.error else ""
            yield PoolProblem(name, status.WAITING, False, detail, f"see ringraft pool show {name}")

    def _provider_problems(self, term: _Term, record: PoolRecord) -> Iterator[PoolProblem]:
        name, now_ms = record.name, self._clock.wall_ms()
        site, watch, machines = term.sites[record.order.site], term.pools[name], machines_of(self._tables, name)
        verdict, poll = self.verdict(record), site.poll if site.poll.error else watch.poll
        show = f"see ringraft pool show {name}"
        if site.poll.error is None and (
            foreign := [one for one in machines if accounts.is_foreign(one, site.listings)]
        ):
            yield status.other_account(record, foreign, self._node_id)
        elif poll.error is not None:
            is_passing = poll.error.cause in (Cause.UNAVAILABLE, Cause.RATE_LIMIT)
            if not is_passing or now_ms - poll.failing_since_ms >= LASTING_MS:
                detail = f"pool {name} cannot use {record.order.site} {self.text_of(poll.error)}"
                yield PoolProblem(name, Kind.POOL_PROVIDER, bool(machines) or not is_passing, detail, show, is_passing)
        elif verdict is not None and verdict.code == "provider":
            # The verdict may still be that of a failed call, whose repeat has succeeded since the last round. A
            # machine of another account is reported by its own pool, and only after two lists.
            if why := self.unreachable(pool_of(record.order).spec.provider):
                yield PoolProblem(name, Kind.POOL_PROVIDER, True, f"pool {name} rents nothing: {why}", show)
        elif verdict is not None and verdict.code == "no_offer":
            if watch.vain_ms(now_ms) >= LASTING_MS:
                detail = f"pool {name} is needed, but {verdict.detail}"
                yield PoolProblem(name, Kind.POOL_NO_OFFER, False, detail, verdict.fix)
        elif watch.failing_since_ms is not None and record.state == ACTIVE and watch.code in TRYING:
            needs_person = watch.refusal in lifecycle.NEEDS_PERSON
            if needs_person or now_ms - watch.failing_since_ms >= FAILING_MS:
                yield status.failing(self._tables, record, needs_person=needs_person)
        entries = (site.listings[-1].entry_of(one) for one in machines) if site.listings else ()
        if stuck := next((one for one in entries if one and one.is_stuck and one.phase is Phase.QUEUED), None):
            yield PoolProblem(
                name, Kind.POOL_QUEUE_STUCK, True, f"a machine of pool {name} is stuck: {stuck.detail}", show
            )

    def _stop_time_problems(self, term: _Term, record: PoolRecord) -> Iterator[PoolProblem]:
        """Name the first machine that the provider is going to stop. A list that fails is a problem by itself."""
        site, now_ms = term.sites[record.order.site], self._clock.wall_ms()
        for machine in machines_of(self._tables, record.name) if site.listings and site.poll.error is None else ():
            entry, renewal = site.listings[-1].entry_of(machine), term.renewals.get(machine.node_id)
            if entry is None or renewal is None or renewal.error is None or machine.state == DELETING:
                continue
            if stop_times.is_running_out(entry, renewal, now_ms):
                detail = (
                    f"{record.order.site} stops {machine.node_id} of pool {record.name} at "
                    f"{rfc3339(entry.stop_wall_ms)}, because its stop time cannot be renewed "
                    f"{self.text_of(renewal.error)}"
                )
                yield PoolProblem(
                    record.name, Kind.POOL_PROVIDER, True, detail, f"see ringraft pool show {record.name}"
                )
                return


def _needs_deletion(site: _Site, machine: MachineRecord, deletion: Poll) -> bool:
    """Whether the list, if it works, calls for another deletion."""
    if site.poll.error is not None:
        return True
    last = site.listings[-1]
    if deletion.error is None and last.begun_ms < (deletion.ended_ms or 0):
        return False
    # The id of a machine that is gone may be another's by now.
    entry = last.entry_of(machine)
    return not machine.is_listed if entry is None else entry.phase is not Phase.ENDING or deletion.ended_ms is None


def _seconds(wait_ms: float) -> str:
    return f"{math.ceil(wait_ms / 1000)} s"
