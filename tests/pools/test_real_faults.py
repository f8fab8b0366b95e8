"""Pools against what real providers do beyond their references: the providers' own code, on virtual time."""

from __future__ import annotations

import asyncio
from collections import Counter

import pytest

from chaos.providers.market import Fault
from chaos.providers.vast import DOWN_COST, ROWS_PER_DAY, UP_COST
from ringraft.duties import pools as duty
from ringraft.pools.providers import slurm_commands
from ringraft.pools.providers.catalog import open_provider
from ringraft.problems.work import work_without_workers
from ringraft.state import commands as ops
from ringraft.state.commands import NoteTraffic
from ringraft.state.pools.machines import MICROS, label_prefix, spend_of
from tests.breadth import by_tier
from tests.pools.stand_ins import with_stand_in
from tests.pools.world import simulated
from tests.waiting import advance
from tests.wording import Naming

FIRST_HOST = 136
"""The cheapest host with one RTX 4090, among 12 of each kind."""


async def running(world, count, **fields):
    world.add_pool(machines_max=count, **fields)
    world.play_for_ever()
    await world.until(lambda: world.states() == ["running"] * count, 60 + 10 * count)


def waits(world):
    return [one.detail for one in world.leader.duty.problems_and_waits() if one.code == "pool_waiting"]


@simulated
async def test_offers_that_stay_listed_are_tried_at_most_once_however_many_there_are(world):
    server = await with_stand_in(world)
    server.market.hosts, server.market.keeps_pace = 60, True
    server.market.traits["taken"] = set(range(280, 320))
    world.add_pool(price_max_per_hour=1)
    world.play_for_ever()
    await world.until(lambda: world.states() == ["running"] * 4, 400)
    assert Counter(one.status for one in server.exchanges if one.call == "create") == {410: 40, 200: 4}


@simulated
async def test_a_refusal_in_unknown_words_is_followed_by_a_request_for_another_offer(world):
    server = await with_stand_in(world)
    routes, create = server._api, server._api.create

    def refusing(asked):
        return routes.refusal("create", 400, "not today") if asked.id == FIRST_HOST else create(asked)

    routes.routes = [(*route[:3], refusing if route[0] == "create" else route[3]) for route in routes.routes]
    await running(world, 1)
    assert server.count("create") == 2


@pytest.mark.parametrize(("pools", "price", "needs"), [(1, 0.1, {}), (4, 1, {"memory_gb": 500})])
@simulated
async def test_pools_that_wait_for_a_day_keep_the_search_quota_and_then_rent(world, monkeypatch, pools, price, needs):
    monkeypatch.setattr(duty, "EVERY_S", 90)
    server = await with_stand_in(world)
    server.market.hosts = 20
    for name in ("cheap", "b", "c", "d")[:pools]:
        world.add_pool(name=name, price_max_per_hour=price)
    world.add(**needs)
    await advance(86_400)
    assert 2000 < server.market.rows_searched < 0.6 * ROWS_PER_DAY
    assert world.verdict().code == ("unfit" if needs else "no_offer")
    assert not server.market.history
    server.market.price_factor = 0.2
    world.add()
    await advance(900)
    assert server.market.history


@simulated
async def test_a_working_machine_outweighs_the_providers_word_and_a_silent_one_gets_time_to_return(world):
    server = await with_stand_in(world)
    await running(world, 4, idle_s=1000, boot_timeout_s=None)
    server.market.traits["silent"] = {one.host for one in server.market.history}
    await world.after(400)
    assert world.states() == ["running"] * 4 and not server.count("delete") and not world.problems()
    assert "no recent heartbeat" in world.leader.duty.notes(world.tables.pools["cheap"])[world.machines()[0].node_id]
    lost = world.machines()[0]
    del world.workers[lost.node_id]
    world.done(ops.NodeStatus(lost.node_id, 1, False))
    assert 295 <= await world.until(lambda: server.count("delete"), 330)
    assert [name for name, _ in world.tables.pools["cheap"].avoided] == [lost.host]


@simulated
async def test_hosts_that_cannot_start_a_container_are_replaced_within_seconds(world):
    server = await with_stand_in(world)
    server.market.traits["broken"] = set(range(FIRST_HOST, FIRST_HOST + 4))
    world.add_pool(boot_timeout_s=None)
    world.add()
    await world.until(lambda: any("cannot start the container" in one for one in waits(world)), 15)
    await world.until(world.completed, 120)
    assert len(world.tables.pools["cheap"].avoided) == 4 and not world.problems()


@simulated
async def test_an_image_that_does_not_exist_pauses_the_pool_and_blames_no_host(world):
    await with_stand_in(world)
    world.add_pool(image="ours:missing", boot_timeout_s=None)
    world.add()
    await world.until(world.problems, 90)
    assert world.problems()["pool_paused"].detail == Naming("3 machines", "check image", "ours:missing")
    assert not world.tables.pools["cheap"].avoided


@simulated
async def test_twenty_machines_are_deleted_at_the_providers_pace_with_one_request_each(world):
    server = await with_stand_in(world)
    server.market.hosts, server.market.keeps_pace, world.run_s = 30, True, 1
    await running(world, 20, price_max_per_hour=1)
    world.done(ops.ControlPool("cheap", "remove"))
    assert await world.until(lambda: not server.market.rentals, 64) >= 57
    await world.until(lambda: not world.tables.pools, 20)
    assert server.count("delete") == 20


@simulated
async def test_a_pool_that_has_worked_outlasts_a_lack_of_credit_and_says_so(world):
    server = await with_stand_in(world)
    await running(world, 1)
    await world.until(world.completed, 30)
    server.market.fail("create", *[Fault.NO_CREDIT] * 5)
    await world.after(2)
    server.market.stop(server.market.history[0])
    await world.until(world.problems, 90)
    assert world.problems()["pool_failing"].detail == Naming("goes on trying", "no credit")
    await world.until(lambda: world.states() == ["running"], 120)
    assert not world.problems()


@simulated
async def test_a_pool_beyond_its_accounts_tier_books_only_the_pods_that_exist_and_says_so(world):
    server = await with_stand_in(world, "runpod")
    server.market.tier_gpus = 1
    world.add_pool(provider="runpod", machines_max=3, price_max_per_hour=1)
    world.play_for_ever()
    await world.until(lambda: world.problems() and world.states() == ["running"], 300)
    assert world.problems()["pool_failing"].detail == Naming("is at its limit", "higher tier")
    server.market.tier_gpus = 3
    await world.until(lambda: world.states() == ["running"] * 3, 1200)
    assert not world.problems()


@pytest.mark.parametrize(("jobs", "logins_max"), [(0, 3), (1, 40)])
@simulated
async def test_a_slurm_pool_seldom_logs_in(world, monkeypatch, jobs, logins_max):
    logins, queue = [], []

    async def run(words, ssh, **_):
        logins.append(asyncio.get_running_loop().time())
        queue.extend(f"job|7|PENDING||Priority|{one[11:]}" for one in words if one.startswith("--job-name="))
        return "7" if words[0] == "sbatch" else "\n".join(["User = 1", "job|JOBID|STATE|", *queue])

    monkeypatch.setattr(slurm_commands, "run", run)
    world.leader.duty.provider_of = lambda spec: open_provider(spec, credentials={}, endpoints={})
    fields = {"provider": "slurm", "gpu": None, "image": None, "price_max_per_hour": None}
    world.add_pool(**fields, slurm={"ssh": "login.invalid"}, machines_min=jobs)
    await advance(3600)
    assert world.states() == ["queued"] * jobs and 0 < len(logins) <= logins_max
    assert waits(world) == [Naming("queue", "Priority")] * jobs and not world.problems()


@pytest.mark.long
@pytest.mark.parametrize("seed", range(by_tier(1, long=8)))
@pytest.mark.parametrize("provider", ["vast", "runpod"])
@simulated
async def test_a_pool_keeps_working_through_an_hour_of_faults_without_a_person(world, provider, seed):
    """A fifth of the calls fail, and as many hosts are taken, broken or silent. A machine is lost every 5 minutes."""
    server, size, price_max = await with_stand_in(world, provider, seed), 8, 0.7
    market, seconds = server.market, Counter()
    market.fault_rate, market.hosts, market.page_size, world.boot_s, world.run_s = 0.2, 60 + seed, 5, 60, 60
    world.add_pool(provider=provider, machines_max=size, price_max_per_hour=price_max, boot_timeout_s=300)
    world.play_for_ever()
    prefix = label_prefix(world.tables)

    def check():
        assert len(market.rentals) <= size
        assert {one.label for one in market.rentals.values()} <= {one.label for one in world.tables.machines.values()}
        assert world.tables.pools["cheap"].state == "ACTIVE"
        seconds.update(paid=len(market.rentals), busy=len(world.tables.indexes.leases))

    world.each_second = check
    for step in range(12):
        await world.after(300)
        if working := [one for one in market.rentals.values() if one.label.removeprefix(prefix) in world.workers]:
            world.rng.choice((market.stop, market.remove))(world.rng.choice(working))
        if step % 4 == 1:
            await world.kill_leader()
            world.elect()
    print(f"{provider}: {dict(seconds)} s, {len(market.history)} machines, {market.rows_searched} rows")
    assert seconds["busy"] > 0.5 * size * 3600 and seconds["busy"] > 0.7 * seconds["paid"]
    assert spend_of(world.tables, world.tables.pools["cheap"], world.clock.wall_ms()) <= size * price_max * MICROS
    assert market.rows_searched < ROWS_PER_DAY / 10
    assert not [one for one in world.tables.pools["cheap"].ended if "heartbeat" in one.why and one.has_worked]
    world.each_second = lambda: None
    world.done(ops.ControlPool("cheap", "remove"))
    await world.until(lambda: not world.tables.pools, 600)
    assert not market.rentals and len({one.label for one in market.history}) == len(market.history)


@simulated
async def test_traffic_at_the_prices_of_an_offer_of_vast_spends_the_budget(world):
    await with_stand_in(world)
    await running(world, 1, budget=0.3)
    await world.after(600)
    [name] = world.tables.machines
    world.done(NoteTraffic(name, (1, 1), 60 * 10**9, 30 * 10**9))
    assert world.tables.machines[name].traffic[2] == round((60 * DOWN_COST + 30 * UP_COST) * 10**9)
    await world.until(lambda: not world.states(), 600)
    assert "budget" in world.tables.pools[next(iter(world.tables.pools))].ended[0].why


@simulated
async def test_a_full_pool_says_that_its_machine_is_starting_and_why_the_last_one_failed(world):
    await with_stand_in(world)
    world.add_pool(image="ours:missing", machines_max=1, boot_timeout_s=None)
    world.add()
    await world.until(lambda: world.tables.pools["cheap"].ended and world.states() == ["booting"], 90)
    assert world.verdict().code == "full"
    assert waits(world) == [Naming("1 starting machine", "check image")]
    assert [one.fix for one in work_without_workers(world.tables)] == [Naming("ringraft pool list")]


@simulated
async def test_an_item_learns_that_its_machine_was_outbid(world):
    server, world.run_s = await with_stand_in(world), 1000
    await running(world, 1)
    await world.after(2)
    [[work_id]] = world.tables.indexes.leases.values()
    server.market.stop(server.market.history[0])
    await world.until(lambda: "outbid" in (world.tables.items[work_id].error or ""), 60)


@simulated
async def test_an_item_learns_why_slurm_ended_its_job_after_its_lease_has_expired(world, monkeypatch):
    names, state = [], "RUNNING"

    async def run(words, ssh, **_):
        names.extend(word.partition("=")[2] for word in words if word.startswith("--job-name="))
        jobs = [f"job|7|{state}|node1|None|{name}" for name in names[:1]]
        return "7" if words[0] == "sbatch" else "\n".join(["User = 1", "job|JOBID|STATE|", *jobs])

    monkeypatch.setattr(slurm_commands, "run", run)
    world.leader.duty.provider_of = lambda spec: open_provider(spec, credentials={}, endpoints={})
    world.add_pool(provider="slurm", gpu=None, image=None, price_max_per_hour=None)
    world.add(1, {"work_id": "job", "max_attempts": 1})
    await world.until(lambda: world.states() == ["booting"], 30)
    node_id = world.machines()[0].node_id
    world.register(node_id)
    world.done(ops.Start("job", *world.done(ops.Claim(node_id, None, 1, None, None))["tokens"]))
    await world.after(2)
    state = "COMPLETING"
    world.done(ops.NodeStatus(node_id, 1, False))
    await world.after(40)
    state = "OUT_OF_MEMORY"
    await world.until(lambda: not world.machines(), 60)
    assert world.tables.items["job"].error == Naming("OUT_OF_MEMORY", "--mem", "did not renew")
