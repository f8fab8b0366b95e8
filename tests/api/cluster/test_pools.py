"""The routes of pools, through the Python client and a follower."""

from __future__ import annotations

from dataclasses import replace

import pytest

from ringraft.client import ApiError, Client, Pools
from ringraft.pools.document import pool_of
from ringraft.pools.providers.base import Cause, ProviderError
from ringraft.state.commands import RentMachine
from ringraft.state.model import Command
from tests.api.fake_node import SECRET, ApiClient, one_node
from tests.pools.market import Market
from tests.pools.world import POOL
from tests.wording import Naming


@pytest.fixture
async def pools(cluster):
    async with Client([cluster.nodes["n2"].url], token=SECRET) as client:
        yield Pools(client)


async def test_a_pool_is_added_changed_paused_and_removed(pools):
    added = await pools.add(POOL | {"start_within_s": 5})
    assert added["status"] == "added" and "up to $43.20 a day" in added["warnings"][0]
    assert (await pools.pause("cheap"))["status"] == "paused"
    changed = await pools.add(POOL | {"budget": 5})
    assert (changed["status"], changed["warnings"]) == (
        "changed",
        [Naming("paused", "ringraft pool resume cheap")],
    )
    [found] = await pools.all()
    assert (found["state"], found["budget"], found["not_growing"]["code"]) == ("paused", 5, "paused")
    await pools.resume("cheap")
    assert (await pools.get("cheap"))["state"] == "active"
    assert (await pools.remove("cheap", force=True))["status"] == "removed"
    with pytest.raises(ApiError, match="there is no pool cheap"):
        await pools.get("cheap")


async def test_offers_name_the_cheapest_price_when_none_is_within_the_limit(pools):
    assert (await pools.offers(POOL))["within_limit"] == 16
    found = await pools.offers(POOL | {"price_max_per_hour": 0.1})
    assert "the cheapest costs $0.30" in found["no_offer"]["detail"]
    assert not await pools.all()


async def test_offers_warn_of_all_that_can_be_known_before_the_pool_is_added(cluster, pools):
    for name, node in cluster.nodes.items():
        refusing = {"list": ProviderError(Cause.KEY, "there is no key")} if name == "n2" else {}
        if node.pools is not None:
            node.pools.provider_of = Market(cluster.clock, refusing=refusing, credit=9).access
    warnings = (await pools.offers(POOL | {"budget": 50, "image": "torch:2.1-py3.10"}))["warnings"]
    for words in (("Python 3.10",), ("CUDA",), ("voter n2", "there is no key"), ("$9.00", "about 5 hours")):
        assert Naming(*words) in warnings


async def test_settings_that_do_not_fit_a_start_command_are_refused(pools):
    with pytest.raises(ApiError, match="start command"):
        await pools.add(POOL | {"worker": {"pass_environment": ["X" * 100] * 20}})


async def test_a_follower_without_the_key_is_found_before_it_leads(cluster, pools):
    keyless = Market(cluster.clock, refusing={"list": ProviderError(Cause.KEY, "there is no key")})
    cluster.nodes["n2"].pools.provider_of = keyless.access
    await pools.add(POOL)
    async with Client([cluster.nodes["n1"].url], token=SECRET) as client:
        found = await Pools(client).access("cheap")
    assert (found["n1"], found["n2"]) == (None, "there is no key")


async def test_voters_with_keys_of_two_accounts_are_found_before_anything_is_rented(cluster, pools):
    await pools.add(POOL)
    for key, is_other in (("a2", False), ("b1", True)):
        for name, node in cluster.nodes.items():
            if node.pools is not None:
                node.pools.provider_of = Market(cluster.clock, key=key if name == "n2" else "a1", proof="user").access
        found = await pools.access("cheap")
        assert found["n1"] is None and ("another account than voter n1" in (found["n2"] or "")) == is_other


async def test_a_changed_image_and_a_voter_with_another_accounts_key_are_told(cluster, pools):
    await pools.add(POOL)
    record = cluster.nodes["n1"].replica.machine.tables.pools["cheap"]
    rent = RentMachine("cheap", "cheap-1", (record.revision, 0), 1, "ab12", bytes(32))
    cluster.append(Command(replace(rent, account=("key-a1",), setup=pool_of(record.order).setup)))
    cluster.nodes["n2"].pools.provider_of = Market(cluster.clock, key="b1").access
    found = await pools.access("cheap")
    assert found["n1"] is None and "give every voter a key of the first account" in found["n2"]
    assert "ringraft node drain cheap-1" in (await pools.add(POOL | {"image": "newer"}))["warnings"][-1]
    assert [one["code"] for one in (await pools.get("cheap"))["problems"]] == ["pool_outdated"]


async def test_a_spent_budget_is_in_the_leaders_list_of_problems(cluster, pools):
    await pools.add(POOL | {"budget": 0})
    async with ApiClient(cluster.nodes["n2"]) as api:
        [problem] = (await api.get("/sync/status"))[1]["problems"]
    assert (problem["pool"], problem["code"]) == ("cheap", "pool_budget_spent")


async def test_a_pool_whose_workers_would_refuse_to_start_for_lack_of_a_secret_is_refused():
    async with one_node(secret=None) as node, Client([node.url]) as client:
        with pytest.raises(ApiError, match=r"allow_code.*set auth\.secret_file"):
            await Pools(client).add(POOL | {"worker": {"allow_code": True}})
        assert (await Pools(client).add(POOL))["status"] == "added"
