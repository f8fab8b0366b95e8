"""The dashboard in Chromium. All tests share one browser, and one real cluster that requires a token."""

from __future__ import annotations

import asyncio
import json
from contextlib import closing

import pytest
import pytest_asyncio

from chaos.providers.server import stand_in
from ringraft.membership.base import Member, MemberState
from ringraft.state.commands import RegisterNode, Tick
from ringraft.state.model import Command
from ringraft.state.training.records import PaceRecord
from tests.api.fake_node import ApiClient, one_node
from tests.api.finishing import archive, finish, ok
from tests.api.training import experiments
from tests.api.training.played_run import play_run
from tests.breadth import by_tier
from tests.dashboard import sample_cluster
from tests.dashboard.browser import browser, needs_chromium
from tests.dashboard.sample_cluster import HOSTILE, MODELS, SECRET, WEIGHTS
from tests.integration.cluster import Cluster
from tests.waiting import eventually

pytestmark = [needs_chromium, pytest.mark.asyncio(loop_scope="module")]

TOO_WIDE = """[...document.querySelectorAll('body *')]
    .filter(node => !node.closest('.scroll *, .tabs *, data-chart *') && node.checkVisibility())
    .filter(node => node.getBoundingClientRect().right > document.documentElement.clientWidth + 1)
    .map(node => `${node.tagName}.${node.className}`)"""
CUT = """[...document.querySelectorAll('main :is(.notice, .notice *, .summary code, .scroll, th, td)')]
    .filter(node => node.checkVisibility() && getComputedStyle(node).overflowX !== 'visible')
    .filter(node => !node.closest('.results, #matrix .scroll') && !node.querySelector('.results'))
    .filter(node => node.scrollWidth > node.clientWidth + 1 || node.scrollHeight > node.clientHeight + 1)
    .map(node => node.innerText)"""
"""The warnings and tables of which a part is hidden. The matrix and a sweep's results have any number of columns."""
ROW_NAMES = "#items td.name > a"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = sample_cluster.start_voters(tmp_path_factory.mktemp("cluster"))
    try:
        sample_cluster.fill(cluster.start())
        yield cluster
    finally:
        cluster.close()


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def tab(tmp_path_factory):
    async with browser(tmp_path_factory.mktemp("browser")) as page:
        await page.open("about:blank")
        yield page


@pytest_asyncio.fixture(loop_scope="module")
async def page(tab):
    """The tab at a laptop's width. The test fails if a script error occurred, or if a user's markup was executed."""
    await tab.width(1280)
    await tab.scheme("light")
    tab.console.clear()
    tab.requests.clear()
    yield tab
    was_hit = await tab.evaluate("window.hit")
    await tab.open("about:blank")
    assert was_hit is None
    assert [line for line in tab.console if "Failed to load resource" not in line] == []


async def sign_in(page, url, fragment, token=SECRET):
    await page.open(f"{url}/{fragment}")
    await page.loaded()
    if await page.evaluate("document.querySelector('#sign-out') !== null"):
        if await page.evaluate("sessionStorage.getItem('ringraft.token')") == token:
            return
        await page.click("#sign-out")
    await page.until("document.activeElement.id === 'token'")
    await page.type("#token", token)
    await page.press("Enter")
    await page.until("document.querySelector('.page') !== null")


async def confirm(page, button, outcome):
    await page.click(button)
    await page.until("document.querySelector('#dialog').open")
    await page.click("#dialog-yes")
    await page.shows("#toast", outcome)
    await page.click("#toast button")


async def rows_become(page, names):
    found = f"JSON.stringify([...document.querySelectorAll({json.dumps(ROW_NAMES)})].map(a => a.innerText).sort())"
    await page.until(f"{found} === JSON.stringify({json.dumps(sorted(names))})")


async def downloaded(page, button, file):
    await page.send("Browser.setDownloadBehavior", behavior="allow", downloadPath=str(file.parent))
    await page.click(button)
    return await asyncio.to_thread(eventually, file.read_bytes)


async def test_overview_shows_strength_gpus_and_failures_and_links_to_output(page, cluster):
    url = cluster.nodes["n2"].url
    await sign_in(page, url, "")
    await page.shows("#gpus", "1 of 2 busy")
    await page.shows("#gpus", "GPU 1 of w1 has been idle")
    assert "$3.60 per hour" in await page.text("#gpus")
    assert await page.text("#strength .badge") == "Yes"
    assert "Generation 6 won" in await page.text("#strength")
    assert await page.column("#failed .count") == ["3", "1"]
    assert "CUDA out of memory" in await page.text("#failed li") and "onerror" in await page.text("#failed")
    assert "1 render item cannot run" in await page.text("#attention")
    assert await page.evaluate("document.querySelector('.answers').getBoundingClientRect().bottom") < 720

    await page.click("#failed li a")
    await page.shows("item-output", "loading 100%\ntorch.OutOfMemoryError")
    assert (await page.text("item-output")).startswith("loading 100%"), "escape codes and redrawn lines are left out"
    assert {request.split("/")[2] for request in page.requests if "//" in request} == {url.split("/")[2]}


@pytest.mark.long
async def test_every_page_fits_phone_and_desktop_and_labels_its_controls(page, cluster, tmp_path):
    gauntlet, tournament = (
        cluster.get("n1", f"/{kind}/list").ok()["items"][0]["id"] for kind in ("gauntlet", "tournament")
    )
    pages = {
        "overview": "4 items failed", "work": "Group of 6", "failures": HOSTILE, "campaigns": "of 100,000 games",
        "item/sweep-5": HOSTILE, "item/report": "Depends on", "item/stuck": "Why it waits", "training": "tronger?",
        f"plan/gauntlet/{gauntlet}": "Sequential test", "machines": "H100", "cluster": "became the leader in term",
        f"plan/tournament/{tournament}": "Standings", "files": "Copies wanted", "training/hex5_2p": "Policy loss",
        "run/hex5_2p?tab=matches": "Passed", "run/hex5_2p?tab=data": "Games per hour", "run/hex5_2p?page=1": "Scratch",
    }  # fmt: skip
    await sign_in(page, cluster.nodes["n2"].url, "#/files")
    backgrounds = set()
    for number, (path, text) in enumerate(pages.items()):
        await page.go(f"#/{path}")
        await page.shows("main", text)
        for scheme, width in (("dark", 360), ("light", 1280)):
            await page.width(width)
            await page.scheme(scheme)
            await page.until(f"document.documentElement.dataset.theme === '{scheme}'")
            await page.until(f"document.documentElement.scrollWidth <= {width}")
            assert await page.evaluate(TOO_WIDE) == [], (path, width)
            assert width > 360 or await page.evaluate(CUT) == [], path
            backgrounds.add(await page.evaluate("getComputedStyle(document.body).backgroundColor"))
            if by_tier(False, long=True):
                await page.screenshot(tmp_path / f"{number}-{scheme}.png")
        assert await page.unlabelled_controls() == [], path
        assert not {"undefined", "NaN", "[object"} & set((await page.text("main")).split()), path
    assert len(backgrounds) == 2
    for width in (761, 780, 1001):
        await page.width(width)
        await page.until(f"({TOO_WIDE}).length === 0")


async def test_filters_are_in_the_url_and_survive_a_reload(page, cluster):
    await sign_in(page, cluster.nodes["n2"].url, "#/work")
    await page.press("/")
    await page.send("Input.insertText", text="out of MEMORY")
    await rows_become(page, ["sweep"])
    await page.click(ROW_NAMES)
    await rows_become(page, ["sweep-2", "sweep-3", "sweep-4"])
    assert await page.evaluate("location.hash") == "#/work?q=out+of+MEMORY&group=sweep"
    await page.reload()
    await rows_become(page, ["sweep-2", "sweep-3", "sweep-4"])
    assert await page.evaluate("document.querySelector('input[type=search]').value") == "out of MEMORY"
    for fragment, advice in [
        ("#/work?q=nothing", "Clear the filters"), ("#/work?state=NOPE", "Clear the filters"),
        ("#/work?page=99", "Go to the first page"), ("#/item/nope", "There is no item nope"),
        ("#/item/%E0%3Cb%3E", "There is no item"), ("#/constructor", "no page at this address"),
    ]:  # fmt: skip
        await page.go(fragment)
        await page.shows("main", advice)


async def test_an_item_shows_live_output_metrics_and_artifacts(page, cluster, tmp_path):
    await sign_in(page, cluster.nodes["n2"].url, "#/item/long-run")
    await page.shows("item-output", "loading 100%")
    (cluster.directory / "gate").touch()
    await page.shows("item-output", "the gate is open")
    await page.go("#/item/sweep-0")
    await page.until("document.querySelectorAll('#metrics canvas').length === 2")
    await page.evaluate("document.querySelector('data-chart').focus()")
    await page.press("ArrowLeft")
    await page.shows(".tooltip", "Step 20\nloss 0.1")
    assert await downloaded(page, "#artifacts button", tmp_path / "weights.bin") == bytes(range(256)) * 1000


async def test_training_shows_lineage_losses_and_the_sequential_test(page, cluster, tmp_path):
    await sign_in(page, cluster.nodes["n3"].url, "#/training/hex5_2p")
    assert await page.column(".loss h2") == ["Policy loss", "Value loss"]
    await page.until("document.querySelectorAll('canvas').length === 3")
    await page.click(".tabs a[href$=models]")
    await page.shows("#models", "Scratch")
    parents = ["Generation 5", "Generation 4", "Generation 2", "Generation 2", "Generation 1", "Scratch"]
    assert await page.column("#models tbody td:nth-child(3)") == parents
    assert await page.column("#models .badge") == ["Best", *["Ancestor"] * 4]
    await page.go("#/run/hex5_2p?tab=matches")
    test = await page.evaluate("document.querySelector('.gauntlet data-chart').ariaLabel")
    assert test.startswith("Sequential test") and "45 / 0 / 15" in await page.text(".gauntlet")
    assert await downloaded(page, ".heading button", tmp_path / "hex5_2p-generation-6-model.pt") == WEIGHTS[5]
    await page.go("#/cluster")
    await page.shows("#events", "Generation 6 became the best of hex5.")


async def test_a_selection_is_cancelled_and_retried_after_a_confirmation(page, cluster):
    def states():
        return [cluster.item(f"pick-{number}")["state"] for number in range(4)]

    for number in range(4):
        cluster.add(work_type="pick", work_id=f"pick-{number}", group="picked" if number > 1 else None)
    await sign_in(page, cluster.nodes["n2"].url, "#/work?work_type=pick")
    await page.click("[aria-label='Select item pick-0']")
    await page.click("[aria-label='Select group picked']")
    await page.click("#selection [data-verb=cancel]")
    await page.until("document.activeElement.id === 'dialog-no'")
    await page.press("Escape")
    await page.click("#selection [data-verb=cancel]")
    await page.until("document.getElementById('dialog').open")
    await page.shows("#dialog", "3 unfinished items by admin")
    await page.shows("#dialog", cluster.get("n1", "/status").ok()["cluster_id"])
    cluster.add(work_type="late", work_id="pick-late", group="picked")
    await page.click("#dialog-yes")
    await page.shows("#toast", "pick-late")
    await page.click("#toast button")
    cluster.post("n1", "/work/cancel", {"work_id": "pick-late"}).ok()
    assert states() == ["PENDING"] * 4
    await confirm(page, "#selection [data-verb=cancel]", "Cancelled 3 items.")
    assert states() == ["CANCELLED", "PENDING", "CANCELLED", "CANCELLED"]
    await page.shows(".chips", "Cancelled\n3")
    await page.click("thead input")
    await confirm(page, "#selection [data-verb=retry]", "Retried 3 items.")
    assert states() == ["PENDING"] * 4
    assert cluster.item("pick-late")["state"] == "CANCELLED", "the filter by type hides it"
    for number in range(4):
        cluster.post("n1", "/work/cancel", {"work_id": f"pick-{number}"}).ok()


async def test_a_group_shows_its_best_row_its_curves_and_where_a_row_diverged(page, cluster):
    def add(size, **config):
        cluster.add(work_type="sweep", work_id=f"tune-{size}", group="tune", config={"size": size, **config})

    rows, first = "#results tbody a.id", "document.querySelector('#results tbody a.id')?.innerText"
    series = "document.querySelectorAll('#curves .legend span').length"
    add(1, ending="ok", nan_from=7)
    add(2, ending="ok", **{HOSTILE: 1})
    await sign_in(page, cluster.nodes["n3"].url, "#/work?group=tune&metric=loss")
    await page.shows("#results", "loss: NaN from step 7")
    add(3, ending="ok", scale=0.5)
    await page.shows("#best", "0.05\ntune-3")
    await page.until(f"{series} === 3 && !document.querySelector('#best').innerText.includes('so far')")
    assert await page.column(rows) == ["tune-3", "tune-2", "tune-1"]
    assert await page.column("#results .badge") == ["Completed", "Completed", "Diverged"]
    assert await page.evaluate("document.querySelector('#results tbody tr').getBoundingClientRect().bottom") < 720

    await page.click("#results th[aria-sort] a")
    await page.until(f"{first} === 'tune-2'")
    await page.click("[aria-label='Plot tune-2']")
    await page.until(f"{series} === 2")
    await page.click("#curves input[type=checkbox]")
    await page.until("location.hash.endsWith('sort=-loss&rows=%2Ctune-3%2Ctune-1&log=1')")
    await page.reload()
    assert (await page.column(rows), await page.evaluate(series)) == (["tune-2", "tune-3", "tune-1"], 2)
    assert await page.unlabelled_controls() == []
    await page.width(360)
    await page.until(f"({TOO_WIDE}).length === 0")
    await page.go("#/work?group=tune&metric=loss")
    await page.until(f"{first} === 'tune-3'")
    await page.click("#rank a[href*='sort=-max.loss']")
    await page.shows("#best", "Highest max.loss\n2\ntune-1")
    await page.shows("#results", "min.loss")
    await page.go("#/work?group=tune&sort=gone")
    await page.shows(".notice", 'no column to sort by "gone"')
    await page.go("#/item/tune-1")
    await page.shows("#metrics", "loss diverged: NaN from step 7")


async def test_a_machine_is_drained_and_a_campaign_paused(page, cluster):
    await sign_in(page, cluster.nodes["w1"].url, "#/machines")
    await page.shows("#node-w1 tbody tr", "long-run")
    assert "40%" in await page.text("#node-w1 tbody tr") and "Idle" in await page.text("#node-w1 tr + tr")
    await confirm(page, "[aria-label='Drain w1']", "w1 is drained.")
    cluster.catch_up("n1")
    assert [one["node_id"] for one in cluster.get("n1", "/status").ok()["drained"]] == ["w1"]
    await confirm(page, "[aria-label='Undrain w1']", "w1 takes work again.")
    await page.go("#/campaigns")
    await confirm(page, "[aria-label='Pause hex5-games']", "is paused")
    assert cluster.get("n1", "/campaigns/hex5-games").ok()["state"] == "PAUSED"
    await confirm(page, "[aria-label='Resume hex5-games']", "is resumed")
    await page.go("#/cluster")
    await page.shows("#voters", "w1 is a worker")
    await page.shows("#events", "w1 takes work again.")


async def test_a_loop_shows_its_settings_and_why_it_waits_and_is_steered(page, cluster):
    body = {"board_type": "hex8", "name": "wide", "endless": True, "requirements": {"cpus": 4096}}
    loop = cluster.post("n1", "/loop/start", body).ok()["id"]
    await sign_in(page, cluster.nodes["n1"].url, f"#/plan/loop/{loop}")
    await page.shows("#settings", "4096")
    await page.shows(".notice", "items wait")
    assert "hex8: wide" in await page.text(".crumbs")
    await page.go(f"#/work?group={loop}&view=results")
    await page.shows("main", "No training has started yet")
    for kind in ("training", "other"):
        cluster.add(work_type=kind, work_id=f"wide-{kind}", group=loop, requirements={"cpus": 4096})
    await page.shows("#results", "wide-training")
    assert await page.column("#results tbody a.id") == ["wide-training"]
    await page.shows("main", f"--group {loop} --type training")
    await page.go(f"#/plan/loop/{loop}")
    await page.shows("#settings", "4096")
    await confirm(page, f"[aria-label='Pause {loop}']", "is paused")
    await confirm(page, f"[aria-label='Resume {loop}']", "is running")
    await confirm(page, f"[aria-label='Cancel {loop}']", "is cancelled")
    assert cluster.get("n1", f"/loop/status?id={loop}").ok()["state"] == "cancelled"


async def test_a_reader_is_told_which_token_an_action_needs(page, cluster):
    made = cluster.post("n1", "/admin/tokens", {"role": "reader", "name": "viewer"}).ok()
    cluster.catch_up()
    await sign_in(page, cluster.nodes["n1"].url, "#/item/stuck", made["token"])
    await page.click("[data-verb=cancel]")
    await page.shows("#toast", "ringraft token create submitter")
    assert cluster.item("stuck")["state"] == "PENDING"
    assert await page.evaluate("[sessionStorage.length, localStorage.length, document.cookie]") == [1, 0, ""]
    assert not any(made["token"] in request for request in page.requests)
    await page.click("#sign-out")
    await page.until("document.activeElement.id === 'token'")
    await page.type("#token", "wrong")
    await page.press("Enter")
    await page.shows("#sign-in", "does not know this token")


async def test_dashboard_transfers_leadership_and_survives_losing_its_node(page, cluster):
    here, other = await asyncio.to_thread(cluster.followers)
    await sign_in(page, cluster.nodes[here].url, "#/cluster")
    await confirm(page, f"[aria-label='Make {other} the leader']", f"{other} is the leader.")
    await page.shows("#elections tbody tr", other)
    await asyncio.to_thread(cluster.nodes[here].kill)
    try:
        await page.shows("#failure", "This node does not answer")
        assert await page.text("#health") == "Disconnected" and "Voters" in await page.text(".page")
        links = await page.evaluate("[...document.querySelectorAll('#failure a')].map(a => a.href)")
        assert f"{cluster.nodes[other].url}/#/cluster" in links
    finally:
        await asyncio.to_thread(cluster.nodes[here].start().wait_ready)
    await page.until("document.querySelector('#failure') === null")


async def test_each_page_of_an_empty_cluster_says_what_to_do(page):
    advice = {
        "overview": "ringraft loop start", "work": "ringraft run", "failures": "No item failed",
        "campaigns": "ringraft campaign", "training": "ringraft game add", "machines": "token create join",
        "files": "ringraft data put",
    }  # fmt: skip
    async with one_node(secret=None) as node:
        await page.open(node.url + "/")
        for path, text in advice.items():
            await page.go(f"#/{path}")
            await page.shows("main", text)


async def test_with_a_pool_the_overview_says_what_it_does_and_asks_for_no_worker(page, tmp_path):
    pool = {
        "name": "cheap",
        "provider": "vast",
        "gpu": "4090",
        "machines_max": 1,
        "price_max_per_hour": 1,
        "image": "a",
    }
    with (
        stand_in("vast", tmp_path / "provider", boots=False) as provider,
        closing(Cluster(tmp_path, *provider.flags, voters=1)) as own,
    ):
        own.start()
        await page.open(own.nodes["n1"].url + "/")
        await page.shows("#gpus", "Add a worker")
        own.post("n1", "/pools", pool).ok()
        await page.reload()
        await page.shows("#gpus", "No machines")
        assert "cheap" in (text := await page.text("#gpus")) and "Add a worker" not in text
        own.add("n1", work_type="sync")
        await page.shows("#gpus", "1 machine starting")
        own.post("n1", "/pools", pool | {"budget": 0.0001}).ok()
        await page.open(own.nodes["n1"].url + "/#/machines")
        await page.shows("#pool-cheap h2", "Budget spent")


async def test_experiments_are_side_by_side_and_one_click_plays_a_match(page):
    async with one_node(secret=None) as node, ApiClient(node, None) as ask:
        for name, model, wins in (("deep", experiments.A, 30), ("wide", experiments.B, 28)):
            await experiments.generation(ask, name, model)
            await experiments.games(ask, f"{model}@8", "random", wins, 40 - wins)
        for name, labels in (
            ("deep", {}),
            ("wide", {"stage_requirements": {"train": {"labels": {"x": HOSTILE[:40]}}}}),
        ):
            loop = await ok(ask.post("/loop/start", {"board_type": "hex5", "name": name, "endless": True, **labels}))
            await ok(ask.post("/loop/cancel", {"id": loop["id"]}))
        await page.open(node.url + "/#/training")
        await page.click("#all-runs a[href='#/training/hex5_2p']")
        await page.shows("#comparison", "Not confirmed")
        assert "$" not in (text := await page.text(".page")) and "Dollars" not in text and "Cost" not in text
        await page.click("[aria-label=Axis] a[href$=games]")
        await page.until("document.querySelector('data-chart')?.ariaLabel === 'Elo by self-play games'")
        assert [HOSTILE[:4] in text for text in await page.column("#side-by-side mark")] == [False, True]
        await page.click("[data-match]")
        await page.shows("[data-match]", "Playing")
        await experiments.step(ask)
        await experiments.lose_match(ask, 10)
        await page.reload()
        await page.shows("#comparison", "wide is stronger")
        await page.width(390)
        await page.until(f"{TOO_WIDE}.length === 0")
        await page.click("#side-by-side td a")
        await page.click(".tabs a[href$=data]")
        await page.shows("#dataset", "10 in the window")


async def test_a_training_is_rolled_back_after_a_dry_run_and_forked(page, tmp_path):
    async with one_node(secret=None) as node, ApiClient(node, None) as ask:
        for number, model in enumerate(MODELS[:4]):
            config = {"board_type": "hex5", "model": MODELS[number - 1] if number else None}
            played = {"work_type": "selfplay", "config": config | {"num_games": 10}}
            await finish(ask, played, result={"games": 10, "sha256": model[::-1]})
            training = {"work_type": "training", "config": config, "game_dataset": {"window_games": 20}}
            await finish(ask, training, result={"model": model})
            await ok(ask.post("/models", {"config": "hex5", "model": model}))
            await experiments.games(ask, f"{model}@8", "random", wins := (22, 30, 24, 12)[number], 40 - wins)
        await ok(ask.post("/loop/start", {"board_type": "hex5", "endless": True, "num_games": 77}))
        await ok(ask.post("/datasets/hex5/exclude", {"file": MODELS[0][::-1], "why": HOSTILE}))
        await page.open(node.url + "/#/run/hex5_2p?tab=models")
        await page.click("[aria-label='Roll back to generation 2']")
        await page.shows("#effects", "which generations 3-4 played")
        assert await page.unlabelled_controls() == []
        await page.screenshot(tmp_path / "dry-run.png")
        assert (await ok(ask.get("/models/hex5")))["generation"] == 4
        await page.click("#dialog-yes")
        await page.shows("#branches", "From 4 to 2")
        assert await page.column("#models .badge") == ["Abandoned", "Abandoned", "Best", "Ancestor"]
        await page.go("#/run/hex5_2p?tab=data")
        await page.shows("#exclusions", "20 games in 2 files")
        assert HOSTILE[:20] in await page.text("#exclusions")

        await page.go("#/run/hex5_2p?tab=models")
        await page.click("#toast button")
        await page.click("[aria-label='Fork generation 4']")
        await page.until("document.activeElement.id === 'fork-name'")
        await page.type("#fork-name", "again")
        await page.click("#dialog-yes")
        await page.shows("h1", "hex5: again")
        await page.click(".tabs a[href$=models]")
        await page.shows("#branches", "Forked from")
        fork = await ok(ask.get("/loop/status?id=hex5:again"))
        assert fork["settings"].get("num_games") != 77, "that loop has not trained the generation"
        assert (await ok(ask.get("/datasets/hex5:again")))["excluded"]["games"] == 10
        await page.click("#branches a")
        await page.until("location.hash === '#/run/hex5_2p'")
        # The fork's page, with its own tabs, stays until the next one has loaded.
        await page.click(".tabs a[href$='/hex5_2p?tab=models']")
        await page.shows("#branches", "hex5: again at generation 4")
        await page.screenshot(tmp_path / "branches.png")
        await page.width(390)
        await page.until(f"{TOO_WIDE}.length === 0")


async def test_a_point_of_the_elo_curve_leads_to_a_game_of_its_generation(page, tmp_path):
    async with one_node(secret=None) as node, ApiClient(node, None) as ask:
        await play_run(ask, tmp_path, HOSTILE)
        await ok(ask.post("/models/hex5/rollback", {"to": 2}))
        await page.open(node.url + "/#/training/hex5_2p")
        await page.shows("#changes", "num_games from 77 to 88")
        assert await page.column(".stat h2") == ["Moves"]
        first, second = [await page.point(".loss", place) for place in (1 / 6, 1 / 2)]
        assert second["y"] - first["y"] > 50, "the abandoned generation flattens the curve"
        for width in (1280, 390):
            await page.width(width)
            await page.go("#/training/hex5_2p")
            await page.click_at(await page.point("#elo", 1 / 2))
            await page.shows("#viewer", f"net 2\n{HOSTILE}")
            assert len(await page.column(".board.go .stone")) == 2
            await page.press("ArrowLeft")
            await page.shows("#viewer", "0.25 for the first player")
            assert len(await page.column(".board.go .stone")) == 1
            await page.click("[aria-label='First move']")
            await page.shows("#move", "0 of 2")
            await page.click("#viewer input")
            await page.shows("#move", "1 of 2")
            assert await page.evaluate(TOO_WIDE) == await page.unlabelled_controls() == []
        await page.go("#/training/hex5_2p")
        await page.screenshot(tmp_path / "marks.png")


async def test_long_lists_are_paged_and_an_archived_failure_is_retried(page):
    gpus = ({"name": HOSTILE, "percent": 50},) * 8
    members = {f"w{n}": Member(f"w{n}", MemberState.ALIVE, 1, (), ("worker",), 0.5, gpus=gpus) for n in range(200)}
    async with one_node(secret=None) as node, ApiClient(node, None) as ask:
        await finish(ask, {"work_type": "night", "work_id": "old", "lr": 0.1}, error="exit code 1")
        node.archive.rows["old"] = node.replica.machine.item("old")
        node.clock.advance_ms(2 * 3_600_000)
        node.cluster.append(Command(Tick()))
        assert node.replica.machine.item("old") is None
        await ok(ask.post("/work/add_batch", {"items": [{"work_type": "a", "work_id": f"i{n}"} for n in range(120)]}))
        await archive(node)
        node.membership.members = lambda: members
        await page.open(node.url + "/#/work?state=PENDING&page=3")
        await rows_become(page, [f"i{number}" for number in range(20)])
        assert "101–120 of 120" in await page.text(".pager")
        await page.go("#/machines?page=10")
        assert "1,600 of 1,600" in await page.text("#totals") and len(await page.column(".machine")) == 20
        await page.go("#/failures")
        await confirm(page, "[data-verb=retry]", "Retried 1 item.")
        assert node.replica.machine.item("old")["state"] == "PENDING"


async def test_a_worker_that_is_out_of_service_shows_why_and_can_be_put_back(page):
    members = {name: Member(name, MemberState.ALIVE, 1, (), ("worker",), 0.5) for name in ("bad", "good")}
    async with one_node(secret=None) as node, ApiClient(node, None) as ask:
        for name in members:
            node.cluster.append(Command(RegisterNode(name, 1, ("worker",), None, b"", (), "")))
        await ok(ask.post("/work/add_batch", {"items": [{"work_type": "a"}] * 3}))
        for name, verb, more in (("bad", "fail", {"error": HOSTILE}), ("good", "complete", {})):
            node.clock.advance_ms(5000)
            for item in (await ok(ask.post("/work/claim", {"node_id": name, "max_items": 3})))["items"]:
                await ok(
                    ask.post(f"/work/{verb}", {"work_id": item["work_id"], "token": item["lease"]["token"], **more})
                )
        node.membership.members = lambda: members
        await page.open(node.url + "/")
        await page.shows("main", "bad out of service for a: 3 a attempts in a row failed")
        await page.go("#/machines")
        await page.shows("#node-bad", "bad is out of service")
        node.replica.machine.tables.paces["good"] = PaceRecord("good", (), late=(("hex5_2p", 0, 2),))
        await page.shows("#node-good", "It is slow")
        assert [one["node_id"] for one in await ok(ask.get("/peers")) if one.get("is_late")] == ["good"]
        del node.replica.machine.tables.paces["good"]
        await confirm(page, "#node-bad button", "bad takes work again.")
        assert not node.replica.machine.tables.worker_faults


async def test_every_change_that_has_room_gets_its_label_and_a_budget_gets_none(page):
    script = """(async () => {
      const [{ chart }, { marksOf }] = await Promise.all([import('/web/chart.js'), import('/web/curves.js')]);
      window.drawn = new Set();
      CanvasRenderingContext2D.prototype.fillText = (text) => drawn.add(text);
      const changes = [2, 3, 4, 5, 6, 7].map((generation) => ({ generation, label: `lr ${generation}` }));
      const marks = marksOf({ changes: [...changes, { generation: 8, text: 'budget', label: '' }] }, null);
      const series = [{ label: 'Elo', color: 'blue', values: [0, 1] }];
      const { render } = await import('/web/dom.js');
      const box = document.body.appendChild(document.createElement('div'));
      render(box, chart({ label: 'Elo', xLabel: 'Generation', x: [1, 9], series, marks }));
      return marks.length;
    })()"""
    async with one_node(secret=None) as node:
        await page.open(node.url + "/")
        assert await page.evaluate(script) == 6
        await page.until("[...drawn].filter((text) => String(text).startsWith('lr ')).length === 6")


async def test_a_curve_that_blows_up_does_not_flatten_the_others(page, cluster):
    await page.open(cluster.nodes["n1"].url + "/livez")
    script = "import('/web/metrics.js').then(module => module.fitOf({}.map(values => ({{values}})), {}))"
    assert await page.evaluate(script.format([[2, 1], [3, 0.5], [2, 1e9, 1e30]], "false")) == [0.5, 3]
    assert await page.evaluate(script.format([[2, 1], [3, 0.5], [2, 1e9, 1e30]], "true")) is None
    assert await page.evaluate(script.format([[2, 1], [0, 0], [2, 150]], "false")) is None


async def test_a_loop_shows_the_verdict_and_counts_its_own_generations(page, cluster):
    gain = cluster.get("n1", "/training/progress?config=hex5_2p").ok()["verdict"]["gain"]
    entry = {"generation": 0, "number": 2, "model": "a", "against": "a", "promoted": False, "score": None, "games": 4}
    outcomes = ("same as the best", "overtaken", "abandoned")
    history = [entry | {"generation": index, "outcome": outcome} for index, outcome in enumerate(outcomes)]
    report = {
        "id": "l", "state": "done", "board_type": "hex5", "num_players": 2, "config": "hex5_2p", "history": history,
        "generation": 1, "generations": 1, "first_generation": 2, "games": 4, "busy_s": {"selfplay": 14},
        "final": {"wins": 3, "draws": 0, "losses": 1, "scaled_score": 0.75},
        "setups": [{"node_id": "w2", "work_id": "a", "ran_s": 420, "last_line": "<b>torch</b>"}],
    }  # fmt: skip
    await sign_in(page, cluster.nodes["n1"].url, "")
    await page.evaluate(
        "window.realFetch = fetch, window.fetch = (url, ...rest) => String(url).includes('loop/status')"
        f" ? Promise.resolve(Response.json({json.dumps(report)})) : realFetch(url, ...rest), 0"
    )
    await page.go("#/plan/loop/l")
    await page.shows("#verdict", f"{gain['value']:+.0f} Elo")
    text = await page.text(".page")
    assert all(
        part in text for part in ("1 of 1", "Same as the best", "Overtaken", "Abandoned", "75", "uploads included")
    )
    assert "setup has run on w2 for 7" in text and "<b>torch</b>" in text


async def test_an_item_shows_the_last_command_and_seed_of_its_log(page, cluster):
    item = cluster.item("stuck") | {"state": "FAILED", "game": {"name": "nim", "version": 1}}
    attempt = {"attempt": 1, "token": 1, "node_id": "w1", "outcome": "failed", "ended_at": None, "output_bytes": 99}
    log = "".join(f"ringraft: command: play '<b>{seed}'\nringraft: seed: {seed}\n" for seed in (1111111, 1643045943))
    answers = {"stuck": json.dumps(item), "attempts": json.dumps({"items": [attempt]}), "log": log}
    await sign_in(page, cluster.nodes["n1"].url, "")
    await page.evaluate(
        "window.realFetch = fetch, window.fetch = (url, ...rest) => {"
        f" const body = {json.dumps(answers)}[String(url).split('?')[0].split('/').at(-1)];"
        " return body ? Promise.resolve(new Response(body)) : realFetch(url, ...rest) }, 0"
    )
    await page.go("#/item/stuck")
    await page.shows("#details", "play '<b>1643045943'")
    text = await page.text("#details")
    assert text.count("1643045943") == 2 and "1111111" not in text and "ringraft work reproduce stuck" in text


async def test_repeated_games_are_warned_of_on_the_item_and_the_gauntlet(page, cluster):
    body = {"board_type": "hex8", "candidate": "mcts-2", "opponents": ["random"], "games_per_round": 20}
    name = cluster.post("n1", "/gauntlet/start", body).ok()["id"]
    (item,) = eventually(lambda: cluster.claim("evaluation"))
    sample_cluster.finish(cluster, item, {"wins": 20, "draws": 0, "losses": 0, "distinct": 2, "warning": HOSTILE})
    await sign_in(page, cluster.nodes["n1"].url, f"#/plan/gauntlet/{name}")
    await page.shows(".page", "Warning: against random: distinct games: only about 2 of 20")
    await page.go(f"#/item/{item['work_id']}")
    await page.shows(".page", f"Warning: {HOSTILE}")
