"""When pools rent, and what they say when they do not."""

from __future__ import annotations

from types import SimpleNamespace

import msgpack
import pytest

from ringraft.pools.fit import why_no_pool_rents
from ringraft.pools.providers.base import Cause, MachineOffer, Phase, ProviderError
from ringraft.problems.nodes import drained_nodes
from ringraft.state import commands as ops
from ringraft.state.model import RUN_TYPE
from ringraft.state.queue.scheduling.run_items import run_requirements
from ringraft.state.records import CampaignOrder
from ringraft.state.waiting.stuck import why_waits
from tests.pools.world import simulated
from tests.state.support import new_item
from tests.waiting import advance
from tests.wording import Naming

ONE_GPU, NAMED = {"gpu": {"count": 1}}, {"labels": {"pool": "cheap"}}
SLURM = {"provider": "slurm", "gpu": None, "image": None, "price_max_per_hour": None}


@simulated
async def test_one_item_brings_one_machine_which_goes_when_it_is_idle(world):
    world.add_pool()
    await world.after(10)
    assert world.verdict().code == "no_demand" and not world.market.requests
    world.add()
    assert await world.until(world.market.live, 10) <= 3
    [machine] = world.market.live()
    assert machine.price == 0.3, "the cheapest offer"
    assert "node.cost_per_hour=0.3" in machine.command
    await world.until(world.completed, 60)
    assert 30 <= await world.until(lambda: not world.market.live(), 60) <= 34
    await world.until(lambda: not world.machines(), 10)
    assert len(world.market.requests) == 1
    assert world.tables.pools["cheap"].spent_micros / 1e6 == pytest.approx(world.market.bill(), rel=0.15)


@simulated
async def test_work_is_not_stuck_while_a_pool_starts_its_first_machine(world):
    world.add_pool()
    world.add()
    [item] = world.tables.items.values()
    assert why_waits(world.tables, item.spec.shape) == Naming("no worker", "ringraft pool list")
    await world.until(world.market.live, 10)
    assert not any(node.is_worker for node in world.tables.nodes.values())
    assert why_waits(world.tables, item.spec.shape) is None


@simulated
async def test_an_item_that_an_idle_worker_takes_rents_nothing(world):
    world.add_pool()
    world.register("own")
    world.workers["own"] = None
    await world.after(40)
    world.add()
    await world.until(world.completed, 30)
    assert not world.market.requests


@pytest.mark.parametrize(
    ("fields", "requirements", "why", "fix"),
    [
        ({}, {"gpu": "H100"}, "gpu", "change gpu"),
        ({}, {"gpu": {"count": 2}}, "gpu", "gpu_count"),
        ({}, {"gpu": {"min_vram_gb": 40}}, "gpu", "change gpu"),
        ({}, {"memory_gb": 64}, "memory_gb", "larger machines"),
        ({}, {"labels": {"pool": "other"}}, "labels", "worker.capabilities.labels"),
        ({"work_type": "render"}, {}, "work_type", "worker.executors"),
        ({"work_type": RUN_TYPE}, {"code": True}, "allow_code", "allow_code: true"),
        ({"gang_size": 5, "gang_timeout_ms": 60_000}, {}, "gang", "machines_max"),
    ],
)
@simulated
async def test_nothing_is_rented_for_items_that_its_machines_could_not_take(world, fields, requirements, why, fix):
    world.add_pool()
    world.add(1, fields, **requirements)
    await world.after(6)
    verdict = world.verdict()
    assert not world.market.requests
    assert verdict.code == "unfit" and f"({why})" in verdict.detail and fix in verdict.fix


@pytest.mark.parametrize(
    ("worker", "item"),
    [
        ({}, new_item(requirements=msgpack.packb({"gpu": "NVIDIA RTX_4090", "labels": {"pool": "cheap"}}))),
        ({}, new_item(work_type="plan", class_key="hex8_2p")),
        (
            {"allow_code": "yes"},
            new_item(work_type=RUN_TYPE, requirements=run_requirements(msgpack.packb(ONE_GPU), ())),
        ),
        ({"allow_code": "yes"}, new_item(work_type=RUN_TYPE, requirements=run_requirements(msgpack.packb(NAMED), ()))),
        ({"executors": {"render": {"command": ["true"]}}}, new_item(work_type="render")),
    ],
)
@simulated
async def test_a_machine_is_rented_for_items_that_it_could_take(world, worker, item):
    world.add_pool(worker=worker)
    world.done(ops.Add(item))
    await world.until(world.market.live, 5)


@simulated
async def test_no_gpu_is_rented_for_a_job_that_would_not_see_it(world):
    world.add_pool(worker={"allow_code": True})
    world.add(1, {"work_type": RUN_TYPE}, code=True)
    await world.after(6)
    assert not world.market.requests and world.verdict().fix == Naming("--gpus 1", "--label pool=NAME")
    [item] = world.tables.items.values()
    assert why_no_pool_rents(world.tables, item.spec.shape) == Naming("--gpus 1", "--label pool=cheap")


@simulated
async def test_a_registered_games_stage_needs_allow_code_and_the_stages_requirements(world):
    stage = ("selfplay", msgpack.packb({"gpu": {"count": 2}}), None, 3)
    world.done(ops.AddGame("nim", bytes(32), ("random",), (stage,), b"\x80"))
    world.done(ops.CreateCampaign(CampaignOrder("selfplay", b"\x80", "nim_2p"), "k"))
    for worker, why in (({}, "(allow_code)"), ({"allow_code": True}, "(gpu)")):
        world.add_pool(worker=worker)
        await world.after(4)
        assert why in world.verdict().detail and not world.market.requests
    world.market.stock = [MachineOffer("two", "RTX 4090", 2, 0.4)]
    await world.until(world.market.live, 12)


@simulated
async def test_the_cheapest_offer_that_fits_the_item_is_rented(world):
    world.market.stock.append(MachineOffer("big", "RTX 4090", 1, 0.44, "big", 16, 128, 24))
    world.market.stock.sort(key=lambda offer: offer.price_per_hour)
    world.add_pool()
    world.add(memory_gb=100)
    await world.until(world.market.live, 5)
    assert [one.host for one in world.market.live()] == ["big"]


@simulated
async def test_a_backlog_of_long_items_grows_the_pool_and_one_of_short_items_does_not(world):
    world.add_pool()
    world.run_s = 1
    world.add(12)
    await world.until(lambda: world.completed() == 12, 60)
    assert len(world.market.requests) == 1
    world.run_s = 1000
    world.add(3)
    await world.until(lambda: world.states() == ["running"] * 3, 90)
    await world.after(20)
    assert len(world.market.requests) == 3


@simulated
async def test_endless_work_fills_the_pool_once_a_first_machine_has_joined(world):
    world.add_pool()
    world.play_for_ever()
    await world.after(9)
    assert len(world.machines()) == 1 and world.verdict().code == "starting"
    await world.until(lambda: world.states() == ["running"] * 4, 40)
    assert world.verdict().code == "full"
    world.market.end(world.market.live()[0])
    await world.until(lambda: len(world.market.requests) == 5 and world.states() == ["running"] * 4, 40)
    world.done(ops.EndCampaign("endless"))
    await world.until(lambda: not world.machines(), 45)


@simulated
async def test_a_campaign_with_an_end_rents_no_more_machines_than_it_has_items(world):
    world.add_pool()
    world.run_s = 1000
    world.done(ops.CreateCampaign(CampaignOrder("selfplay", b"\x80", "hex8_2p", target=20, item_units=10), "k"))
    await world.after(120)
    assert len(world.market.requests) == 2


@simulated
async def test_a_gang_gets_all_its_machines_and_the_first_waits_for_the_last(world):
    world.add_pool(idle_s=1)
    world.broken_hosts = {"h1"}
    world.add(1, {"gang_size": 3, "gang_timeout_ms": 60_000})
    await world.until(world.completed, 200)
    assert len(world.market.requests) == 4


@pytest.mark.parametrize(("ran_s", "rented"), [(5, 2), (700, 0)])
@simulated
async def test_a_small_pool_completes_a_late_gang_with_a_worker_that_is_soon_free(world, ran_s, rented):
    world.register("own")
    world.workers["own"], world.run_s = None, 10_000
    world.add()
    await world.after(ran_s)
    world.add(1, {"gang_size": 3, "gang_timeout_ms": 60_000})
    await world.after(20)
    world.add_pool(machines_max=2, start_within_s=10)
    await world.after(60)
    assert len(world.machines()) == rented


@simulated
async def test_a_machine_whose_gang_cannot_be_completed_counts_as_a_failure(world):
    world.market.stock = [MachineOffer("only", "RTX 4090", 1, 0.3, "h0")]
    world.add_pool()
    world.add(1, {"gang_size": 2, "gang_timeout_ms": 60_000})
    await world.until(lambda: world.tables.pools["cheap"].failed_starts, 700)
    assert "did not form" in world.tables.pools["cheap"].error


@pytest.mark.parametrize(("size", "gpus"), [(3, 1), (2, 8)])
@simulated
async def test_no_idle_machine_is_kept_for_a_gang_that_it_cannot_join(world, size, gpus):
    world.add_pool(machines_max=2, idle_s=10)
    world.add(1, {"gang_size": size, "gang_timeout_ms": 60_000}, gpu={"count": gpus})
    world.add()
    await world.until(world.completed, 200)
    await world.after(120)
    assert not world.machines()


@simulated
async def test_only_the_cheaper_pool_rents_for_an_item_and_the_other_takes_the_overflow(world):
    world.add_pool(name="dear", price_max_per_hour=2)
    world.add_pool(machines_max=1)
    world.run_s = 1000
    world.add()
    await world.after(40)
    assert (len(world.machines()), len(world.machines("dear"))) == (1, 0)
    world.add()
    await world.until(lambda: world.states("dear") == ["running"], 60)


@simulated
async def test_a_queued_allocation_has_no_boot_timeout_and_is_withdrawn_with_the_work(world):
    world.market.stock, world.market.first_phase = [MachineOffer("any", "", 1, 0)], Phase.QUEUED
    world.add_pool(**SLURM, gpu_count=1)
    world.add(5, {"group": "g"}, gpu="A100")
    await world.after(150)
    assert world.states() == ["queued"] and world.verdict().code == "queued"
    world.done(ops.Cancel(group="g"))
    await world.until(lambda: not world.machines(), 45)


@simulated
async def test_machines_min_are_kept_without_work_and_a_lower_machines_max_gives_back_the_rest(world):
    world.add_pool(machines_min=3)
    await world.after(80)
    assert world.states() == ["running"] * 3
    world.add_pool(machines_min=1, machines_max=1)
    await world.until(lambda: len(world.market.live()) == 1, 5)


@simulated
async def test_a_lower_machines_max_keeps_the_machine_of_a_job_and_advises_no_undrain(world):
    world.add_pool(machines_min=2)
    await world.until(lambda: world.states() == ["running"] * 2, 90)
    world.run_s = 10_000
    world.add(1)
    await world.until(lambda: world.tables.indexes.leases, 10)
    [with_job] = world.tables.indexes.leases
    world.play_for_ever()
    await world.until(lambda: len(world.tables.indexes.leases) == 2, 10)
    world.add_pool(machines_max=1)
    await world.until(lambda: "draining" in world.states(), 10)
    assert world.tables.machines[with_job].state == "running"
    up = [SimpleNamespace(member=SimpleNamespace(node_id=name), is_up=True) for name in world.tables.machines]
    assert world.tables.drained and not list(drained_nodes(world.tables, up))


@simulated
async def test_a_trickle_of_items_does_not_keep_every_machine(world):
    world.add_pool(machines_min=4)
    await world.until(lambda: world.states() == ["running"] * 4, 30)
    world.add_pool()
    world.run_s = 2
    for _ in range(16):
        world.workers = dict([*world.workers.items()][1:] + [*world.workers.items()][:1])
        world.add()
        await world.after(5)
    assert len(world.market.live()) == 1 and world.completed() == 16


@simulated
async def test_no_offer_at_the_price_names_the_cheapest_and_becomes_a_problem(world):
    world.add_pool(price_max_per_hour=0.25)
    world.add()
    await world.after(5)
    assert world.verdict()[1:] == (
        Naming("no offer", "$0.25", "$0.30"),
        Naming("price_max_per_hour", "0.30"),
    )
    assert not world.problems()
    await world.after(60)
    assert list(world.problems()) == ["pool_no_offer"]


@simulated
async def test_a_short_outage_is_no_problem_also_between_its_end_and_the_next_round(world):
    world.market.refusing["list"] = ProviderError(Cause.UNAVAILABLE, "502 Bad Gateway")
    world.add_pool()
    world.add()
    await world.after(5)
    assert world.verdict().code == "provider"
    world.market.refusing.clear()
    for _ in range(300):
        await advance(0.05)
        assert not world.problems()
    assert world.market.live()


@simulated
async def test_a_pool_whose_machines_could_never_join_is_an_urgent_problem(world):
    world.add_pool()
    world.add()
    world.leader.duty.unreachable = lambda provider: "no voter has a public address"
    await world.after(5)
    problem = world.problems()["pool_provider"]
    assert problem.is_urgent and "no voter has a public address" in problem.detail


@simulated
async def test_a_missing_key_names_the_voter_and_nothing_is_rented_while_the_list_fails(world):
    world.market.refusing["list"] = ProviderError(Cause.KEY, "set scaling.credentials")
    world.add_pool()
    world.add()
    await world.after(5)
    assert world.verdict().detail == "on voter v1: set scaling.credentials" and not world.market.requests
    assert world.problems()["pool_provider"].is_urgent
    world.market.refusing.clear()
    await world.until(world.market.live, 15)
    assert not world.problems()


@simulated
async def test_a_pool_rents_no_more_than_a_quota_can_use_and_says_so(world):
    world.run_s = 3000
    world.do(ops.SetShares((("", "leases", 2),)))
    world.add_pool(machines_max=10)
    for number in range(50):
        world.add(memory_gb=1 + number % 3)
    await world.after(400)
    assert len(world.market.requests) == 2 and "quota" in str(world.verdict())


@simulated
async def test_a_pool_rents_nothing_for_paused_work_and_says_so(world):
    world.add()
    [work_type] = {key.work_type for key in world.tables.indexes.shapes}
    world.do(ops.PauseType(work_type))
    world.add_pool(machines_max=10)
    await world.after(400)
    assert not world.market.requests and f"{work_type} is paused" in str(world.verdict())
