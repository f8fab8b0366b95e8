"""The leader's duty of renting and giving back machines. It observes, and carries out what ``ringraft.pools`` decides.

A provider is changed only after a commit: a machine is requested by the task that has just committed its record, and
deleted while its record says so, which is final. So a leader that is deposed and does not know it can do no harm.

Calls to providers run beside the rounds. A provider that hangs delays neither the other pools nor a budget's end.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections import Counter
from collections.abc import Callable, Collection, Coroutine, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final

from ringraft.base.join_token import JoinTarget, JoinToken
from ringraft.client.tokens import TOKEN_ID_BYTES, digest_of, make_token
from ringraft.consensus.base import ProposalError
from ringraft.duties.duty import Duty, DutyContext
from ringraft.membership.base import Member, MemberState, health_faults
from ringraft.pools import accounts, growth, lifecycle, status
from ringraft.pools.accounts import Listing
from ringraft.pools.demand import Peak, RunTimes
from ringraft.pools.document import micros, pool_of
from ringraft.pools.growth import Growth, Market, Rental, Verdict
from ringraft.pools.lifecycle import SEND_MS, Eviction, Observed
from ringraft.pools.providers.base import Account, Cause, Made, NotMade, Offer, Provider, ProviderError
from ringraft.pools.providers.spec import Spec
from ringraft.pools.start import start_of, unreachable
from ringraft.pools.status import PoolProblem
from ringraft.pools.waiting import Activity, Waiting, campaign_shapes, survey
from ringraft.state.commands import MoveMachine, NoteHome, NoteMachine, Op, RentMachine
from ringraft.state.model import Applied, Done, Rejected
from ringraft.state.pools.machines import DELETING, MICROS, REFUSED, label_prefix, machines_of
from ringraft.state.records import MachineRecord, PoolRecord, ShapeKey

log = logging.getLogger(__name__)

EVERY_S: Final = 1.0
LIST_MS_MIN, LIST_MS_MAX = 2000, 20_000
"""A site is listed the more often, the more recently one of its machines has changed."""
OFFERS_MS: Final = 8000
"""The time between two searches for offers at one site. Vast.ai allows ten a minute."""
DELETE_MS_MIN, DELETE_MS_MAX = 4000, 60_000
DELETES_MAX: Final = 4
"""Deletions under way at one site."""
LASTING_MS: Final = 60_000
"""A provider's outage, or a lack of offers, becomes a problem after this time."""
SET_BACK_MS: Final = 10_000
"""When the clock is set back by more than this, the leader forgets the times that it has noted."""
BILL_MS: Final = 60_000
"""The time between two looks at an account's bill, while it is not known whose the key is."""
MOVED_MS: Final = 20_000
"""A leader at a new address waits this long for a voter at a known one, before it takes the cluster for a copy."""


@dataclass(slots=True)
class _Poll:
    """The status of a call that is repeated."""

    is_running: bool = False
    ended_ms: int | None = None
    error: ProviderError | None = None
    failures: int = 0
    failing_since_ms: int = 0

    def is_due(self, now_ms: int, every_ms: float) -> bool:
        if self.error is not None:
            every_ms = max(every_ms, min(DELETE_MS_MAX, 500 << min(self.failures, 10)), 1000 * self.error.retry_after_s)
        return not self.is_running and (self.ended_ms is None or not 0 <= now_ms - self.ended_ms < every_ms)

    def end(self, now_ms: int, error: ProviderError | None) -> None:
        self.failing_since_ms = self.failing_since_ms if self.failures else now_ms
        self.is_running, self.ended_ms, self.error = False, now_ms, error
        self.failures = 0 if error is None else self.failures + 1


@dataclass(slots=True)
class _Site:
    poll: _Poll = field(default_factory=_Poll)
    listings: list[Listing] = field(default_factory=list)
    create_after_ms: float = 0
    billed_ms: int | None = None


@dataclass(slots=True)
class _Watch:
    """What the leader remembers of one revision of a pool."""

    revision: int
    since_ms: int
    peak: Peak
    poll: _Poll = field(default_factory=_Poll)
    offers: list[Offer] | None = None
    growth: Growth | None = None
    verdict_since_ms: int = 0
    wanted_ms: int = 0


@dataclass(slots=True)
class _Term:
    """What a leader remembers. None of it is needed by the next one."""

    since_ms: int
    round_ms: int = 0
    away_since_ms: int | None = None
    sites: dict[str, _Site] = field(default_factory=dict)
    pools: dict[str, _Watch] = field(default_factory=dict)
    campaigns: dict[ShapeKey, tuple[float, int]] = field(default_factory=dict)
    unwell: dict[str, tuple[str, int]] = field(default_factory=dict)
    deletions: dict[str, _Poll] = field(default_factory=dict)
    released_ms: dict[str, int] = field(default_factory=dict)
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
        stand_ins: Collection[str] = (),
    ) -> None:
        """``stand_ins`` names the providers with an endpoint of their own, whose machines may run on this host."""
        self._node_id = node_id
        self._address = address
        super().__init__(context)
        self._runs = runs
        self._members = members
        self.provider_of = provider_of
        self.join_target = join_target
        self._stand_ins = stand_ins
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
                        await self._propose(step.release)
                        term.released_ms.setdefault(step.node_id, self._clock.wall_ms())
                    else:
                        await self._propose(step)
        if term.pools.keys() == self._tables.pools.keys():
            self._delete(term)
            self._grow(term, waiting if self._tables.index == index else self._survey(term))
        term.round_ms = self._clock.wall_ms()

    # Observing.

    def _observe(self, term: _Term) -> list[Waiting]:
        tables, now_ms = self._tables, self._clock.wall_ms()
        term.sites = {one.order.site: term.sites.get(one.order.site) or _Site() for one in tables.pools.values()}
        term.pools = {name: one for name, one in term.pools.items() if name in tables.pools}
        for name, record in tables.pools.items():
            if name not in term.pools or term.pools[name].revision != record.revision:
                term.pools[name] = _Watch(record.revision, now_ms, Peak(now_ms / 1000), wanted_ms=now_ms)
        faults = health_faults(self._members())
        term.unwell = {name: (text, term.unwell.get(name, ("", now_ms))[1]) for name, text in faults.items()}
        term.deletions = {name: one for name, one in term.deletions.items() if name in tables.machines}
        term.released_ms = {name: at_ms for name, at_ms in term.released_ms.items() if name in tables.machines}
        term.unknown = {name: why for name, why in term.unknown.items() if name in tables.machines}
        for name, site in term.sites.items():
            pools = [one for one in tables.pools.values() if one.order.site == name]
            changes = [at_ms for one in pools for at_ms in (term.pools[one.name].since_ms, *self._changes_ms(one))]
            if site.poll.is_due(now_ms, min(LIST_MS_MAX, max(LIST_MS_MIN, (now_ms - max(changes)) / 5))):
                self._call(site.poll, self._list(site, pools[0]))
        return self._survey(term)

    def _changes_ms(self, record: PoolRecord) -> Iterator[int]:
        for machine in machines_of(self._tables, record.name):
            yield machine.changed_wall_ms
            if not machine.is_listed:
                yield min(self._clock.wall_ms(), machine.requested_wall_ms + lifecycle.SETTLE_MS)
            if (node := self._tables.nodes.get(machine.node_id)) is not None:
                yield node.changed_wall_ms

    def _survey(self, term: _Term) -> list[Waiting]:
        now_ms, counts = self._clock.wall_ms(), campaign_shapes(self._tables)
        term.campaigns = {key: (count, term.campaigns.get(key, (0, now_ms))[1]) for key, count in counts.items()}
        return survey(self._tables, self._runs, self._activity, term.campaigns, term.unwell, now_ms)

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
            gathering={one.requirements for one in waiting if one.gang_size}, creating=term.creating,
            released_ms=term.released_ms,
        )  # fmt: skip

    async def _list(self, site: _Site, record: PoolRecord) -> None:
        now_ms = self._clock.wall_ms()
        reads_bill = site.billed_ms is None or not 0 <= now_ms - site.billed_ms < BILL_MS
        listing = await self.listing(record, reads_bill=reads_bill)
        site.billed_ms = now_ms if reads_bill and self.uncovered(record, listing) else site.billed_ms
        site.listings = [*site.listings[-1:], listing]

    async def listing(self, record: PoolRecord, *, reads_bill: bool = True) -> Listing:
        """List the pool's site as this voter sees it, and find out whose list that is. Raises ProviderError."""
        begun_ms = self._clock.wall_ms()
        provider, account = await self._provider(record).identified()
        listing = Listing(begun_ms, await provider.machines(label_prefix(self._tables)), account)
        records = list(accounts.records_at(self._tables, record.order.site))
        if any(listing.entry_of(one) and not listing.covers(one) for one in records):
            # Slurm's commands cannot be held to one Slurm, and a wrong proof would last.
            if set(account).isdisjoint((await provider.identified())[1]):
                raise ProviderError(Cause.UNAVAILABLE, "the account changed during the list")
        listing.prove(records)
        if reads_bill and self.uncovered(record, listing):
            with suppress(ProviderError):
                listing.prove(records, await provider.billed())
        return listing

    def uncovered(self, record: PoolRecord, listing: Listing) -> int:
        """How many machines at the pool's site may be of another account than ``listing``."""
        pools = {name for name, one in self._tables.pools.items() if one.order.site == record.order.site}
        return sum(one.pool in pools and not listing.covers(one) for one in self._tables.machines.values())

    async def _search(self, watch: _Watch, provider: Provider) -> None:
        watch.offers = await provider.offers()

    # Giving back.

    def _delete(self, term: _Term) -> None:
        tables, now_ms = self._tables, self._clock.wall_ms()
        running = Counter(
            tables.pools[one.pool].order.site for one in self._deleting() if self._is_under_way(term, one)
        )
        # Those that have waited longest go first, so that deletions which hang cannot take every turn.
        for machine in sorted(self._deleting(), key=lambda one: term.deletions.get(one.node_id, _Poll()).ended_ms or 0):
            record = tables.pools[machine.pool]
            site, poll = term.sites.get(record.order.site), term.deletions.setdefault(machine.node_id, _Poll())
            if site is None or not (site.listings or site.poll.error) or running[record.order.site] >= DELETES_MAX:
                continue
            # The id of a machine that is gone may be another's by now.
            is_gone = machine.is_listed and site.poll.error is None and site.listings[-1].entry_of(machine) is None
            every_ms = min(DELETE_MS_MAX, max(DELETE_MS_MIN, (now_ms - machine.changed_wall_ms) / 2))
            if not is_gone and poll.is_due(now_ms, every_ms):
                running[record.order.site] += 1
                self._call(poll, self._delete_one(record, machine))

    async def _delete_one(self, record: PoolRecord, machine: MachineRecord) -> None:
        provider, account = await self._provider(record).identified()
        if not accounts.is_of(machine, account):
            raise ProviderError(Cause.KEY, accounts.doubt(pool_of(record.order).spec.provider, 1))
        await provider.delete(machine.machine_id)

    def _deleting(self) -> Iterator[MachineRecord]:
        return (one for one in self._tables.machines.values() if one.state == DELETING and one.machine_id)

    @staticmethod
    def _is_under_way(term: _Term, machine: MachineRecord) -> bool:
        return machine.node_id in term.deletions and term.deletions[machine.node_id].is_running

    # Renting.

    def _grow(self, term: _Term, waiting: list[Waiting]) -> None:
        tables, now_ms = self._tables, self._clock.wall_ms()
        markets = {name: self._market(term, record) for name, record in tables.pools.items()}
        for name, decided in growth.decide(tables, waiting, markets, now_ms).items():
            record, watch, site = tables.pools[name], term.pools[name], term.sites.get(tables.pools[name].order.site)
            if watch.growth is None or _code(watch.growth.verdict) != _code(decided.verdict):
                watch.verdict_since_ms = now_ms
            watch.growth, watch.wanted_ms = decided, now_ms if decided.is_wanted else watch.wanted_ms
            if site is None or watch.revision != record.revision:
                continue
            if (decided.needs_offers or watch.poll.error) and watch.poll.is_due(now_ms, self._search_ms(term, record)):
                self._call(watch.poll, self._search(watch, self._provider(record)))
            is_free = now_ms >= site.create_after_ms and not term.outcomes
            if decided.rental is not None and is_free and record.order.site not in term.creating.values():
                node_id = f"{name}-{secrets.token_hex(4)}"
                term.creating[node_id] = record.order.site
                self._spawn(self._rent(term, record, node_id, decided.rental))

    def _search_ms(self, term: _Term, record: PoolRecord) -> float:
        """A search that keeps failing or finding nothing is repeated less often."""
        sharing = sum(one.order.site == record.order.site for one in self._tables.pools.values())
        watch = term.pools[record.name]
        is_vain = watch.growth is not None and _code(watch.growth.verdict) in ("no_offer", "unfit", "provider")
        vain_ms = self._clock.wall_ms() - watch.verdict_since_ms if is_vain else 0
        return max(OFFERS_MS * sharing, min(LASTING_MS, vain_ms / 5))

    def _market(self, term: _Term, record: PoolRecord) -> Market:
        site, watch = term.sites.get(record.order.site) or _Site(), term.pools[record.name]
        if (error := site.poll.error or watch.poll.error) is not None:
            return Market((), self.text_of(error))
        provider = pool_of(record.order).spec.provider
        if site.listings and (count := self.uncovered(record, site.listings[-1])):
            return Market((), f"on voter {self._node_id}: {accounts.doubt(provider, count)}")
        if site.listings and provider not in self._stand_ins and (why := unreachable(provider, self.join_target())):
            return Market((), why)
        age_ms = self._clock.wall_ms() - (watch.poll.ended_ms or 0)
        return Market(watch.offers if site.listings and age_ms < LASTING_MS + self._search_ms(term, record) else None)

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
        intent = RentMachine(
            record.name, node_id, (record.revision, record.requested), micros(offer.price_per_hour), token_id,
            digest_of(credential), offer.id, offer.host, rental.capabilities, rental.purpose, account,
            pool_of(record.order).setup, is_trusted=pool_of(record.order).is_trusted,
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
            start = start_of(pool_of(record.order), token, offer.price_per_hour, provider.end_command, avoided)
        except ValueError as fault:
            return lifecycle.refusal(record, node_id, offer, ProviderError(Cause.REQUEST, str(fault)))
        if self._clock.monotonic_ms() - begun_ms > SEND_MS:
            return not_sent
        outcome = await provider.create(offer, label.value["label"], start)
        site.create_after_ms = self._clock.wall_ms() + 1000 * provider.create_interval_s
        if isinstance(outcome, NotMade):
            error = ProviderError(outcome.error.cause, self.text_of(outcome.error), outcome.error.retry_after_s)
            return lifecycle.refusal(record, node_id, offer, error)
        if offer.host and watch.offers is not None:
            watch.offers = [one for one in watch.offers if one.id != offer.id]
        if isinstance(outcome, Made):
            return NoteMachine(node_id, outcome.id, micros(outcome.price_per_hour))
        log.warning("the request for %s got no clear answer action=pool_unknown fault=%s", node_id, outcome.error)
        term.unknown[node_id] = f"the provider's list will tell whether it was made: {outcome.error}"
        return None

    async def _listed_access(self, site: _Site, record: PoolRecord) -> tuple[Provider, Account] | None:
        """The provider, if it is still the account of the last list. Otherwise renting waits for a new list."""
        with suppress(ProviderError):
            provider, account = await self._provider(record).identified()
            if not site.listings[-1].proven.isdisjoint(account):
                return provider, account
        site.poll.ended_ms, site.create_after_ms = None, self._clock.wall_ms() + OFFERS_MS
        return None

    # Calls and commands.

    def _provider(self, record: PoolRecord) -> Provider:
        return self.provider_of(pool_of(record.order).spec)

    def _call(self, poll: _Poll, call: Coroutine[Any, Any, None]) -> None:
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

    def verdict(self, record: PoolRecord) -> Verdict | None:
        """Why the pool is not growing; None if it is."""
        if (obstacle := growth.obstacle(self._tables, record, self._clock.wall_ms())) is not None:
            return obstacle
        watch = self._term.pools.get(record.name) if self._term is not None else None
        if watch is None or watch.growth is None or watch.revision != record.revision:
            return Verdict("asking", "the leader has not looked at it yet")
        return watch.growth.verdict

    def notes(self, record: PoolRecord) -> dict[str, str]:
        """What the leader knows of the pool's machines beyond the log, by node id."""
        term, found = self._term, dict[str, str]()
        if term is None or (site := term.sites.get(record.order.site)) is None:
            return found
        for machine in machines_of(self._tables, record.name):
            name, entry = machine.node_id, site.listings[-1].entry_of(machine) if site.listings else None
            deletion = term.deletions.get(name)
            if site.poll.error is None and accounts.is_foreign(machine, site.listings):
                found[name] = f"voter {self._node_id} does not reach the account that rented it"
            elif machine.state == DELETING and (error := (deletion and deletion.error) or site.poll.error):
                found[name] = self.text_of(error)
            elif entry is None:
                missing = (
                    "it is not in the provider's list" if machine.is_listed else "the provider has not listed it yet"
                )
                found[name] = term.unknown.get(name, missing if site.listings else "")
            else:
                found[name] = term.unwell.get(name, ("", 0))[0] or ("" if entry.detail in machine.why else entry.detail)
        return found

    def problems(self) -> list[PoolProblem]:
        """The problems of all pools. Only the leader knows those of providers."""
        found = list(status.conditions(self._tables, self._clock.wall_ms()))
        if (term := self._term) is not None:
            for name, record in sorted(self._tables.pools.items()):
                if name in term.pools and record.order.site in term.sites:
                    found += self._provider_problems(term, record)
        return found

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
                yield PoolProblem(name, "pool_provider", bool(machines) or not is_passing, detail, show)
        elif verdict is not None and verdict.code == "provider":
            # A machine of another account is told of by its own pool, and only after two lists.
            if not (site.listings and self.uncovered(record, site.listings[-1])):
                yield PoolProblem(name, "pool_provider", True, f"pool {name} rents nothing: {verdict.detail}", show)
        elif verdict is not None and verdict.code == "no_offer":
            # A refused offer is tried again before the lack has lasted.
            if record.error or now_ms - watch.verdict_since_ms >= LASTING_MS:
                detail = f"pool {name} is needed, but {verdict.detail}"
                yield PoolProblem(name, "pool_no_offer", False, detail, verdict.fix)
        entries = (site.listings[-1].entry_of(one) for one in machines) if site.listings else ()
        if stuck := next((one for one in entries if one is not None and one.is_stuck), None):
            yield PoolProblem(
                name, "pool_queue_stuck", True, f"a machine of pool {name} is stuck: {stuck.detail}", show
            )


def _code(verdict: Verdict | None) -> str:
    return "" if verdict is None else verdict.code
