"""A pool gives back a machine that lacks the GPUs which it was rented with, and says why."""

from dataclasses import replace

import pytest

from ringraft.pools.document import pool_of
from ringraft.worker.machine.gpu_detection import detect
from tests.pools.world import RTX, simulated

NO_CUDA = "CUDA fails on RTX 4090"


def ended(world):
    return world.tables.pools["cheap"].ended


@pytest.mark.parametrize(
    ("gpus", "why"),
    [
        ([], "it was rented with 1 GPU, and offers none"),
        ([{"name": "Tesla T4", "vram_gb": 16}], "it was rented with RTX 4090, and has Tesla T4"),
        ([RTX | {"vram_gb": 12}], "it was rented with GPUs of 24 GB, and its NVIDIA GeForce RTX 4090 has 12 GB"),
    ],
)
@simulated
async def test_a_machine_with_less_than_its_offer_is_given_back(world, gpus, why):
    world.capabilities["gpus"] = gpus
    world.add_pool(machines_min=1)
    await world.until(lambda: ended(world), 90)
    assert ended(world)[0].why == why and ended(world)[0].host in dict(world.tables.pools["cheap"].avoided)


@pytest.mark.parametrize("gpu", ["MI300X", "AMD Instinct MI300X OAM", "RX 7900 XTX"])
@simulated
async def test_a_machine_with_cards_that_no_driver_lists_offers_them_and_stays(world, gpu):
    world.market.stock = [replace(offer, gpu=gpu) for offer in world.market.stock]
    world.add_pool(machines_min=1, gpu=gpu)
    pool = pool_of(world.tables.pools["cheap"].order)
    world.capabilities["gpus"] = detect(pool.setting("capabilities")).offered
    await world.after(200)
    assert [card["name"] for card in world.capabilities["gpus"]] == [gpu]
    assert world.states() == ["running"] and not ended(world)


@simulated
async def test_a_card_that_fails_later_gets_time_to_come_back_and_its_cause_is_the_reason(world):
    world.add_pool(machines_max=1)
    world.add(50, gpu="RTX 4090")
    await world.until(lambda: world.machines() and world.machines()[0].has_worked, 90)
    name = world.machines()[0].node_id
    for gpus in ([], [RTX], []):
        world.register(name, gpus=gpus)
        world.gpu_faults = {} if gpus else {name: NO_CUDA}
        await world.after(25)
        assert world.states() == ["running"], world.machines()[0].why
    await world.until(lambda: ended(world), 150)
    assert ended(world)[0].why == f"it was rented with 1 GPU, and offers none: {NO_CUDA}"


@simulated
async def test_three_bad_cards_in_a_row_do_not_pause_a_new_pool(world):
    world.capabilities["gpus"] = []
    world.each_second = lambda: world.gpu_faults.update(dict.fromkeys(world.workers, NO_CUDA))
    world.add_pool(machines_max=1)
    world.add(gpu="RTX 4090")
    await world.until(lambda: len(ended(world)) == 3, 200)
    world.capabilities["gpus"] = [RTX]
    await world.until(world.completed, 120)
    assert all(one.why.endswith(NO_CUDA) for one in ended(world))


@simulated
async def test_an_item_that_hangs_on_a_bad_card_does_not_keep_its_machine(world):
    world.run_s = 10_000
    world.add_pool(machines_max=1)
    world.add(gpu="RTX 4090")
    await world.until(lambda: world.states() == ["running"] and world.tables.indexes.leases, 60)
    world.register(world.machines()[0].node_id, gpus=[])
    await world.until(lambda: ended(world), 180)
