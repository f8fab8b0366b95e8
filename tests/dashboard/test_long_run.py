"""The pages of a run with 3,000 generations, each played by 50 workers. ``-s`` shows their times.

The empty page of campaigns gives the time that any page takes.
"""

import json
import time
from dataclasses import replace

import pytest

from bench.ratings import CONFIG, results_of
from ringraft.state.records import (
    AncestryRecord,
    GenerationRecord,
    PlayStatsRecord,
    SampledFile,
    SampledItem,
    SampleRecord,
)
from ringraft.state.training import play_stats
from ringraft.state.training.pages import Origin, Played
from ringraft.state.training.results import VIEWER_FILE
from tests.api.fake_node import ApiClient, one_node
from tests.api.finishing import finish, ok
from tests.dashboard.browser import browser, needs_chromium

GENERATIONS = 3000
WORKERS = 50
GAME = {"players": ["a", "b"], "result": "1-0", "style": "go", "moves": [{"board": ["X." * 9 + "O"] * 19}] * 300}


def model(number):
    return (number - 1).to_bytes(32)


def records_of_run(viewer_file, now_ms):
    stats = PlayStatsRecord(CONFIG, 0)
    for position in range(play_stats.SINGLE_ITEMS + WORKERS):
        played = Played(now_ms, 1000, 0, (), Origin(node=f"gpus-{position % WORKERS:08x}", version=1))
        stats = play_stats.add_item(stats, 10**7 + position, played, {"first_player_wins": 0.5, "moves": 49.0})
    files = tuple(SampledFile(name, viewer_file, 1000) for name in (VIEWER_FILE, "games.sgfs", "log.txt"))
    items = (SampledItem("loop-3f9c41d7a2b6.g1000.play.1000", "selfplay", "gpus-00000001", "", files),) * 4
    records = {("ancestry", CONFIG): AncestryRecord(CONFIG, GENERATIONS)}
    for number in range(1, GENERATIONS + 1):
        records["generation", (CONFIG, number)] = GenerationRecord(CONFIG, number, model(number), now_ms)
        records["play_stats", (CONFIG, number)] = replace(stats, generation=number)
        records["sample", (CONFIG, number)] = SampleRecord(CONFIG, number, items)
    return records


async def open_timed(page, url, drawn):
    await page.open("about:blank")
    begun_s = time.monotonic()
    begun_cpu_s = time.process_time()
    await page.open(url)
    await page.until(f"document.querySelector('{drawn}') !== null")
    return f"opened in {time.monotonic() - begun_s:.2f} s, with {time.process_time() - begun_cpu_s:.2f} s of CPU"


@needs_chromium
@pytest.mark.long
async def test_a_long_run_shows_its_statistics_and_the_games_of_its_oldest_generations(tmp_path):
    async with one_node(secret=None) as node, ApiClient(node, None) as api, browser(tmp_path) as page:
        played = {"work_type": "selfplay", "config": {"board_type": CONFIG.removesuffix("_2p")}}
        await finish(api, played, result={"games": 1, "sha256": "ab" * 32})
        (tmp_path / VIEWER_FILE).write_text(json.dumps(GAME))
        stored = await node.files.keep(tmp_path / VIEWER_FILE)
        machine = node.replica.machine
        machine._put_records(records_of_run(bytes.fromhex(stored.sha256), machine.wall_ms))
        details = json.dumps({"work_id": "t", "losses": {"loss": 3, "policy_loss": 2, "value_loss": 1}})
        rows = [(CONFIG, model(number).hex(), number, details) for number in range(1, GENERATIONS + 1)]
        await node.real_archive.write(
            lambda archive: archive.executemany("INSERT INTO trained VALUES (?, ?, ?, ?)", rows)
        )
        await ok(api.post("/models", {"config": CONFIG, "model": model(GENERATIONS).hex()}))
        await node.results.add(results_of(1, GENERATIONS)[0])
        await node.results.leaderboard(CONFIG)
        state_bytes = sum(map(len, machine.snapshot()))
        print(f"the state has {state_bytes / 1e6:.0f} MB")
        assert state_bytes < 10_000 * GENERATIONS
        begun_cpu_s = time.process_time()
        matrix = await ok(api.get(f"/training/matrix?config={CONFIG}&size=20"))
        print(f"the matrix has {len(json.dumps(matrix))} bytes, for {time.process_time() - begun_cpu_s:.2f} s of CPU")
        assert matrix["sides"][14]["last"] == GENERATIONS
        pages = {"campaigns": ".page", f"training/{CONFIG}": ".stat canvas", f"generation/{CONFIG}/2": ".board .stone"}
        for path, drawn in pages.items():
            for _ in range(3):
                print(path, await open_timed(page, f"{node.url}/#/{path}", drawn))
            await page.screenshot(tmp_path / f"{path.partition('/')[0]}.png")
        assert "49\nself-play, mean of 82,000 games" in await page.text("#summary")
