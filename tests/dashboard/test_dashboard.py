"""The dashboard in a real browser."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from ringraft.auth.principals import Credentials, Principal, Role
from ringraft.membership.base import Member, MemberState
from tests.api.fake_node import SECRET, Asker, one_node
from tests.dashboard.browser import browser, needs_chromium
from tests.dashboard.looks import look_everywhere
from tests.integration.cluster import Cluster

pytestmark = needs_chromium

HOSTILE = "<img src=x onerror='window.hit=1'><script>window.hit=1</script>"
LEADS = (
    "[...document.querySelectorAll('#voters tr')].find(row => row.innerText.includes('★ leader'))?.firstChild.innerText"
)
VISIBLE = "[...document.querySelectorAll('button')].filter(b => b.checkVisibility()).map(b => b.innerText)"


def call(function: Callable[..., Any], *args: Any, **fields: Any) -> Any:
    """A request of the blocking caller, beside the browser's listening."""
    return asyncio.to_thread(function, *args, **fields)


@pytest.fixture
def cluster(tmp_path: Path) -> Any:
    cluster = Cluster(tmp_path)
    try:
        yield cluster.start()
    finally:
        cluster.close()


async def test_it_follows_a_failover_and_cancels_an_item(cluster: Cluster, tmp_path: Path) -> None:
    leader = await call(cluster.leader)
    here = next(name for name in cluster.nodes if name != leader)
    work_id = await call(cluster.add, work_type="selfplay", config={"note": HOSTILE}, node=here)
    async with browser(tmp_path) as page:
        await page.open(cluster.nodes[here].url + "/")
        assert await page.until(LEADS) == leader
        await page.until("document.querySelector('#link').innerText === 'live'")
        await page.until("document.querySelector('#queue').innerText.includes('Items')")

        await page.type("#item-id", work_id)
        await page.press("Enter")
        await page.until("document.querySelector('#item').innerText.includes('What happened to it')")
        assert "PENDING" in await page.text("#item .strip")
        await page.look("document.querySelectorAll('#item details').forEach(node => { node.open = true })")
        assert "onerror" in await page.text("#item")

        await call(cluster.nodes[leader].kill)
        following = await page.until(f"(now => now !== '{leader}' && now)({LEADS})")
        assert following == await call(cluster.leader)
        await page.until(
            f"document.querySelector('#events').innerText.includes('LEADER_ELECTED leader_id {following}')"
        )
        await page.until("document.querySelector('#voters').innerText.includes('not reached')")
        await page.until(f"document.querySelector('#now-leads').innerText.startsWith('{following}')")
        await page.until(f"document.querySelector('#now-wrong').innerText.includes('not reached: {leader}')")
        await page.until("document.querySelectorAll('#charts line.election').length > 0")

        cancel = "#item button.act"
        await page.click(cancel)
        await page.until("document.querySelector('#confirm').open")
        await page.press("Escape")
        await page.until("!document.querySelector('#confirm').open")
        assert (await call(cluster.item, work_id, node=here))["state"] == "PENDING", "done without a yes"
        await page.click(cancel)
        await page.until("document.activeElement.id === 'confirm-no'")
        await page.press("Tab")
        await page.press("Enter")
        await page.until("document.querySelector('#item .strip').innerText.includes('CANCELLED')")
        assert (await call(cluster.item, work_id, node=here))["state"] == "CANCELLED"

        await look_everywhere(page, tmp_path)
        assert page.console == []
        assert {url.split("/")[2] for url in page.requests} == {cluster.nodes[here].url.split("/")[2]}
        assert await page.look("[document.images.length, window.hit]") == [0, None]

        await call(cluster.nodes[here].kill)
        await page.until("document.querySelector('#now-leads').innerText.startsWith('Unknown')")
        assert "the other voters:" in await page.text("#trouble")


async def test_leadership_is_handed_over_by_an_administrator(cluster: Cluster, tmp_path: Path) -> None:
    leader = await call(cluster.leader)
    here, other = (name for name in cluster.nodes if name != leader)
    async with browser(tmp_path) as page:
        await page.open(cluster.nodes[here].url + "/")
        await page.click(f"[aria-label='Make {other} the leader']")
        await page.click("#confirm-yes")
        await page.until(f"{LEADS} === '{other}'")
        await page.until(f"document.querySelector('#said').innerText.includes('{other} leads')")
        assert await call(cluster.leader) == other
        assert page.console == []


async def test_a_token_is_asked_for_and_kept_for_the_tab(tmp_path: Path) -> None:
    tokens = {"reader-token": Principal("reader", Role.READER)}
    async with one_node(credentials=Credentials(SECRET, tokens)) as node, browser(tmp_path) as page:
        async with Asker(node) as asker:
            await asker.post("/work/add", {"work_type": "selfplay", "work_id": "one"})
        await page.open(node.url + "/")
        await page.until("document.querySelector('#token-dialog').open")
        assert "n1" in await page.text("#health"), "the health needs no token"
        assert page.requests.count(node.url + "/whoami") == 1
        await page.type("#token", "reader-token")
        await page.press("Enter")
        assert await page.until(LEADS) == "n1"
        await page.type("#item-id", "one")
        await page.press("Enter")
        await page.until("document.querySelector('#item').innerText.includes('What happened to it')")
        shown = await page.look(VISIBLE)
        assert "Look again" in shown and "Cancel" not in shown and "Make leader" not in shown
        assert await page.look("[sessionStorage.length, localStorage.length, document.cookie]") == [1, 0, ""]
        # The one complaint is the browser's own, of the first question without a token.
        assert ["401" in said for said in page.console] == [True], page.console
        assert not any("reader-token" in url for url in page.requests)


async def test_a_large_cluster_is_shown_a_page_at_a_time(tmp_path: Path) -> None:
    async with one_node(secret=None) as node, browser(tmp_path) as page:
        gpu = {"name": HOSTILE, "percent": 50, "vram_gb": 32.0}
        members = {
            f"w{i}": Member(f"w{i}", MemberState.DEAD if i == 150 else MemberState.ALIVE, 1, (), ("worker",), 0.5,
                            resources={"cpu_percent": 12.5}, gpus=(gpu,) * 8)
            for i in range(200)
        }  # fmt: skip
        node.membership = SimpleNamespace(members=lambda: members)
        async with Asker(node, None) as asker:
            for i in range(40):
                await asker.post("/work/add", {"work_type": f"type-{i}", "work_id": f"item-{i}"})
        await page.open(node.url + "/")
        await page.until("document.querySelectorAll('#nodes tr').length === 25")
        await page.until("document.querySelector('#now-waits').innerText.includes('1 × type-0')")
        assert "1 node away: w150" in await page.text("#now-wrong")
        assert (await page.text("#nodes tr")).startswith("w150"), "trouble comes first"
        assert "200 nodes" in await page.text("#nodes-count") and "1,592 GPUs" in await page.text("#nodes-count")
        await page.click("#nodes-pager button:nth-of-type(2)")
        await page.until("document.querySelector('#nodes-pager').innerText.includes('26 to 50 of 200')")
        await page.type("#nodes-filter", "w199")
        await page.until("document.querySelectorAll('#nodes tr').length === 1")
        await page.until("document.querySelectorAll('#types li').length === 12")
        await page.click("#states button")
        await page.until("document.querySelectorAll('#items-rows tr').length === 25")
        await page.click("#items-more")
        await page.until("document.querySelectorAll('#items-rows tr').length === 15")
        await look_everywhere(page, tmp_path)
        assert page.console == []
        assert await page.look("[document.images.length, window.hit]") == [0, None]


async def test_a_node_without_a_log_shows_what_the_cluster_says(cluster: Cluster, tmp_path: Path) -> None:
    worker = await call(cluster.worker, "w1")
    async with browser(tmp_path) as page:
        await page.open(worker.url + "/")
        await page.until("document.querySelector('#health').innerText.includes('w1: well')")
        await page.until("document.querySelector('#voters-none').checkVisibility()")
        assert not await page.look("document.querySelector('#voters-some').checkVisibility()")
        await page.until("document.querySelector('#nodes').innerText.includes('w1')")
        assert "Drain" not in await page.look(VISIBLE), "it does not know who is drained"
        await page.until("document.querySelector('#queue').innerText.includes('Items')")
        await page.until("document.querySelector('#events').innerText.includes('LEADER_ELECTED')")
        assert page.console == []
