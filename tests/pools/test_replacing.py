"""Which machine a pool replaces for playing too few games for a dollar, and how often."""

from __future__ import annotations

import pytest

from ringraft.pools import replacing, status
from tests.pools.world import simulated
from tests.wording import Naming


@pytest.fixture(autouse=True)
def short_times(monkeypatch):
    monkeypatch.setattr(replacing, "PROBATION_MS", 100_000)
    monkeypatch.setattr(replacing, "PAUSE_MS", 200_000)


async def with_slow_hosts(world, slower, count=3, **fields):
    world.run_s, world.slower = 10, slower
    world.add_pool(machines_max=count, **fields)
    world.play_for_ever()
    await world.until(lambda: world.states() == ["running"] * count, 90)


@simulated
async def test_a_machine_far_below_the_others_is_replaced_on_another_host(world):
    await with_slow_hosts(world, {"h1": 4})
    await world.after(60)
    shown = status.pool_view(world.tables, world.tables.pools["cheap"], None, {}, [], world.clock.wall_ms())["machines"]
    rates = {one["host"]: one["games_per_dollar"] * one["price_per_hour"] for one in shown}
    assert rates == pytest.approx({"h0": 360, "h1": 90, "h2": 360}, rel=0.01)
    await world.until(lambda: len(world.market.rented) == 4, 200)
    await world.after(400)
    pool = world.tables.pools["cheap"]
    assert [(one.host, one.why) for one in pool.ended] == [("h1", Naming("replaced", "games for a dollar"))]
    assert sorted(one.host for one in world.machines()) == ["h0", "h2", "h3"] and not pool.failed_starts


@pytest.mark.parametrize(("slower", "count", "fields"), [(1.5, 3, {}), (4, 2, {}), (4, 3, {"replace_below": 0})])
@simulated
async def test_it_stays_if_it_is_close_or_has_too_few_peers_or_the_pool_says_so(world, slower, count, fields):
    await with_slow_hosts(world, {"h1": slower}, count, **fields)
    await world.after(250)
    assert len(world.market.rented) == count and world.states() == ["running"] * count


@simulated
async def test_replacements_that_are_no_better_become_ever_rarer(world):
    await with_slow_hosts(world, {f"h{number}": 4 for number in range(2, 20)})
    await world.after(1300)
    first, second, third = (one.changed_wall_ms for one in world.tables.pools["cheap"].ended)
    assert second - first >= 200_000 and third - second >= 400_000
