"""The pages of a patch's test and of a tuning, in Chromium."""

from tests.api import conftest
from tests.api.fake_node import SECRET
from tests.api.finishing import archive
from tests.api.training import test_engine_tests
from tests.api.training.test_engine_tests import DUEL, MARGIN, OF_BUILDS
from tests.dashboard.browser import browser, needs_chromium
from tests.dashboard.test_dashboard import sign_in
from tests.wording import Naming

pytestmark = needs_chromium

cluster, fleet = conftest.cluster, test_engine_tests.fleet
PLOTTED = "document.querySelector('data-chart canvas') !== null"
FITS = "[...document.querySelectorAll('.scroll')].every((one) => one.scrollWidth <= one.clientWidth)"


async def test_a_test_shows_its_figures_and_a_tuning_its_parameters(fleet, tmp_path):
    await fleet.post("/gauntlet/start", **OF_BUILDS, games_per_round=2)
    (item,) = await fleet.claim()
    await fleet.post(
        "/work/fail", work_id=item["work_id"], token=item["lease"]["token"], error="no compiler", retryable=False
    )
    test = await fleet.post("/gauntlet/start", **OF_BUILDS, elo1=2, elo_model="normalized")
    tuning = await fleet.post("/spsa/start", **DUEL, **MARGIN, candidate="base")
    for number, item in enumerate(await fleet.claim(48)):
        await fleet.finish(item, number % 3)
    fleet.api.node.archive = fleet.api.node.real_archive
    await archive(fleet.api.node)
    async with browser(tmp_path) as page:
        await page.open("about:blank")
        await sign_in(page, fleet.api.node.url, f"#/plan/gauntlet/{test['id']}", SECRET)
        await page.shows(".page", "Sequential test")
        shown = await page.text(".page")
        assert all(
            words in shown for words in ("80 / 0 / 80 / 0 / 80", "still expected", "normalized", "Hash=8", "Pause")
        )
        await page.until(PLOTTED)
        await page.width(768)
        # The counts of a long test are wider.
        await page.evaluate("document.querySelectorAll('td.counts').forEach((one) => one.prepend('31,451 / 2,412 / '))")
        await page.screenshot(tmp_path / "test.png")
        assert await page.evaluate(FITS)
        await page.evaluate(f"location.hash = '#/plan/spsa/{tuning['id']}'")
        await page.until("document.body.textContent.includes('Margin=')")
        await page.until(PLOTTED)
        await page.screenshot(tmp_path / "tuning.png")
        await page.evaluate("location.hash = '#/tests'")
        await page.shows(".page", "Gauntlets")
        assert await page.text(".page") == Naming(test["id"], "80 / 0 / 80 / 0 / 80", "no compiler", tuning["id"])
        for width in (360, 768):
            await page.width(width)
            await page.screenshot(tmp_path / f"tests-{width}.png")
            assert await page.evaluate(f"{FITS} && document.documentElement.scrollWidth <= {width}")
        await page.evaluate("location.hash = '#/run/duel_2p'")
        await page.shows(".page", "Loops, gauntlets and tournaments")
        assert "generation" not in (await page.text(".page")).lower()
        assert [line for line in page.console if "Failed to load resource" not in line] == []
