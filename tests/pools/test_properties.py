"""Money is safe whatever fails: random histories of a provider that misbehaves and leaders that die."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

import pytest

from ringraft.duties import pools as duty
from ringraft.pools import accounts, growth, lifecycle
from ringraft.pools.providers.base import Cause, Phase, ProviderError
from ringraft.state import commands as ops
from ringraft.state.pools import decide as deciders
from ringraft.state.pools.machines import MICROS, label_prefix, spend_of
from tests.breadth import by_tier
from tests.pools.market import Access
from tests.pools.world import simulated

OVERRUN_S = 180
"""docs/reference/pools.md: the bill passes the budget by at most this long of a full pool, plus the time of outages."""
PRICE_MAX = 0.4
CHAOS_S = 700


class Checker:
    """Compares the provider's truth with the log, every second."""

    def __init__(self, world, limits):
        self.world, self.limits, self.prefix = world, limits, label_prefix(world.tables)
        self.others = [world.market.make(label) for label in ("my-own-box", "rr-0123456789-cheap-1", "")]
        self.outage_s = Counter()
        world.each_second = self.check

    def check(self):
        world, market = self.world, self.world.market
        assert not any(one.deletions for one in self.others), "another's machine was touched"
        assert not market.misdirected, "a deletion went to another account"
        labels = [label for label, _ in market.requests]
        assert len(labels) == len(set(labels)), "a request was sent twice"
        assert all(offer.price_per_hour <= PRICE_MAX for _, offer in market.requests), "the price limit was passed"
        known = {one.label for one in world.tables.machines.values()}
        assert {one.label for one in market.live(self.prefix)} <= known, "a machine was forgotten"
        live_ids = {"list", *(f"delete{one.id}" for one in market.live())}
        for name, (machines_max, budget) in self.limits.items():
            own, record = f"{self.prefix}{name}-", world.tables.pools.get(name)
            assert len(market.live(own)) <= machines_max, "machines_max was passed"
            bill = market.bill(own)
            if record is not None:
                assert bill <= spend_of(world.tables, record, world.clock.wall_ms()) / MICROS + 1e-6, "spend is too low"
            if bill >= budget:
                self.outage_s[name] += world.leader is None or bool(market.failing & live_ids)
                most = budget + machines_max * PRICE_MAX * (OVERRUN_S + self.outage_s[name]) / 3600
                assert bill <= most, "the budget was passed by too much"


async def history(world):
    rng, market = world.rng, world.market
    market.fault_rate, market.lag_s_max = rng.choice((0.05, 0.15, 0.3)), rng.choice((0, 15, 50))
    world.unheard_rate, world.run_s = rng.choice((0, 0.05)), rng.choice((5, 60, 2000))
    world.broken_hosts = {f"h{rng.randrange(8)}"}
    market.stock = market.stock[rng.choice((0, 8)) :]
    limits = {"cheap": (rng.randint(2, 5), rng.choice((0.03, 0.08, 100))), "other": (2, rng.choice((0.02, 100)))}
    for name, (machines_max, budget) in limits.items():
        world.add_pool(name=name, machines_max=machines_max, budget=budget, price_max_per_hour=PRICE_MAX)
    checker = Checker(world, limits)
    world.play_for_ever() if rng.random() < 0.7 else world.add(20)
    for _ in range(CHAOS_S // 20):
        await world.after(rng.randint(1, 39))
        await disturb(world, checker.prefix)
    market.fault_rate = world.unheard_rate = 0
    market.refusing.clear()
    for name in list(world.tables.pools):
        world.done(ops.ControlPool(name, "remove"))
    await world.until(lambda: not world.tables.pools, 400)
    await world.after(60)
    assert not market.live(checker.prefix), "a machine was forgotten"
    assert not world.tables.drained and not any(one.is_valid(0) for one in world.tables.tokens.values())


async def disturb(world, prefix, kinds=range(10)):
    rng, market = world.rng, world.market
    live, kind = market.live(prefix), rng.choice(kinds)
    if kind in (0, 1, 2):
        await world.kill_leader() if kind else world.depose_leader()
        await world.after(rng.choice((0, 2, 30)))
        world.elect()
        if len(world.deposed) > 1:
            await world.deposed.pop(0).kill()
    elif kind == 3 and live:
        market.end(rng.choice(live))
    elif kind == 4 and live:
        rng.choice(live).phase = Phase.STOPPED
    elif kind == 5:
        market.refusing[rng.choice(("list", "delete"))] = ProviderError(Cause.UNAVAILABLE, "503")
    elif kind == 6:
        world.add(rng.randint(1, 5))
    elif kind == 7:
        world.do(ops.ControlPool(rng.choice(("cheap", "other")), rng.choice(("resume", "resume", "pause", "remove"))))
    if kind > 5:
        market.refusing.clear()


@pytest.mark.parametrize("seed", range(by_tier(2, long=60)))
@simulated
async def test_no_machine_is_forgotten_or_rented_twice_and_no_limit_is_passed(world, seed):
    await history(world)


@pytest.mark.parametrize("seed", range(by_tier(1, long=20)))
@simulated
async def test_a_full_pool_of_long_items_passes_its_budget_by_no_more_than_the_stated_bound(world, seed):
    """The worst case for the bound: every machine is at the price limit, and none ends by itself."""
    world.market.stock = [replace(offer, price_per_hour=PRICE_MAX) for offer in world.market.stock]
    world.run_s, world.market.fault_rate = 100_000, seed % 3 / 20
    world.add_pool(machines_max=3, budget=0.05, price_max_per_hour=PRICE_MAX)
    checker = Checker(world, {"cheap": (3, 0.05)})
    world.play_for_ever()
    for _ in range(16):
        await world.after(30)
        await disturb(world, checker.prefix, kinds=(0, 1, 5, 8, 8, 8))
    world.market.refusing.clear()
    await world.until(lambda: world.market.bill(checker.prefix) > 0.02 and not world.machines(), 600)


@pytest.mark.parametrize("seed", range(by_tier(1, long=30)))
@simulated
async def test_no_machine_is_forgotten_while_keys_and_accounts_change(world, seed):
    """Each leader may have another key, and a key may be replaced at any moment."""
    rng, market = world.rng, world.market
    market.proof, market.fault_rate, market.lag_s_max = ("", "user", "bill")[seed % 3], 0.1, rng.choice((0, 15))
    world.run_s = rng.choice((5, 60))
    world.add_pool(machines_max=3, price_max_per_hour=PRICE_MAX)
    checker, keys = Checker(world, {"cheap": (3, 100)}), ("a1", "a2", "a3", "b1", "b2")
    world.play_for_ever()
    for _ in range(20):
        await world.after(rng.randint(1, 39))
        market.key = rng.choice(keys)
        await disturb(world, checker.prefix, kinds=(0, 1, 3, 4, 4, 8))
        world.do(ops.ControlPool("cheap", "resume"))
    market.fault_rate = 0
    world.done(ops.ControlPool("cheap", "remove"))
    for market.key in keys * 3:
        await world.after(70 * bool(world.tables.pools))
    assert not world.tables.pools and not market.live(checker.prefix), "a machine was forgotten"


def trusts_any_account(patch):
    patch.setattr(accounts.Listing, "covers", lambda *_: True)


def deletes_at_any_account(patch):
    async def delete(self, site, record, machine, wait_ms):
        await self._provider(record.order).delete(machine.machine_id)

    patch.setattr(duty.Pools, "_delete_one", delete)


def trusts_a_late_list(patch):
    patch.setattr(lifecycle, "SETTLE_MS", 0)


def takes_a_failed_list_as_empty(patch):
    real = duty.Pools._list

    async def listed(self, site, record):
        try:
            await real(self, site, record)
        except ProviderError:
            site.listings = [*site.listings[-1:], accounts.Listing(self._clock.wall_ms(), [], ("key-a1",))]

    patch.setattr(duty.Pools, "_list", listed)


def trusts_one_list(patch):
    real = duty.Pools._list

    async def listed(self, site, record):
        await real(self, site, record)
        site.listings = [site.listings[-1]] * 2

    patch.setattr(duty.Pools, "_list", listed)


def sends_a_request_again(patch):
    once = Access.create

    async def create(*arguments):
        outcome = await once(*arguments)
        return outcome if isinstance(outcome, duty.Made | duty.NotMade) else await once(*arguments)

    patch.setattr(Access, "create", create)


def rents_without_a_commit(patch):
    real = duty.Pools._propose

    async def propose(self, op):
        try:
            return await real(self, op)
        except duty.ProposalError:
            if not isinstance(op, ops.RentMachine):
                raise
            return duty.Done({"label": label_prefix(self._tables) + op.node_id})

    patch.setattr(duty.Pools, "_propose", propose)


def deletes_what_it_does_not_know(patch):
    real = duty.Pools._list

    async def listed(self, site, record):
        await real(self, site, record)
        for one in site.listings[-1].machines:
            if one.label.startswith("rr-") and one.label not in {own.label for own in self._tables.machines.values()}:
                await self._provider(record.order).delete(one.id)

    patch.setattr(duty.Pools, "_list", listed)


def does_not_count_leaving_machines(patch):
    real = growth.machines_of
    for module in (growth, deciders):
        patch.setattr(module, "machines_of", lambda *key: [one for one in real(*key) if one.state != "deleting"])


def ignores_the_price_limit(patch):
    real = growth._cheapest, deciders._refusal

    def unlimited(record):
        return replace(record, order=replace(record.order, price_max_micros=None))

    patch.setattr(growth, "_cheapest", lambda plan, *more: real[0](replace(plan, record=unlimited(plan.record)), *more))
    patch.setattr(deciders, "_refusal", lambda tables, pool, *more: real[1](tables, unlimited(pool), *more))


def lets_items_outlast_the_budget(patch):
    patch.setattr(lifecycle, "SPENT_DRAIN_MS", 10**9)


SEEDED_FAULTS = {
    trusts_any_account: "forgotten",
    deletes_at_any_account: "another account",
    trusts_a_late_list: "forgotten",
    takes_a_failed_list_as_empty: "forgotten",
    trusts_one_list: "forgotten",
    sends_a_request_again: "sent twice",
    rents_without_a_commit: "forgotten",
    deletes_what_it_does_not_know: "another's",
    does_not_count_leaving_machines: "machines_max",
    ignores_the_price_limit: "price limit",
    lets_items_outlast_the_budget: "budget was passed",
}


@pytest.mark.long
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("fault", SEEDED_FAULTS, ids=lambda fault: fault.__name__)
def test_the_histories_catch_a_seeded_fault(fault, monkeypatch):
    fault(monkeypatch)
    test = test_no_machine_is_forgotten_or_rented_twice_and_no_limit_is_passed
    if fault is lets_items_outlast_the_budget:
        test = test_a_full_pool_of_long_items_passes_its_budget_by_no_more_than_the_stated_bound
    elif fault in (trusts_any_account, deletes_at_any_account):
        test = test_no_machine_is_forgotten_while_keys_and_accounts_change
    for seed in range(60):
        try:
            test(seed=seed)
        except AssertionError as failure:
            if SEEDED_FAULTS[fault] in str(failure):
                return
    pytest.fail("no history noticed the fault")
