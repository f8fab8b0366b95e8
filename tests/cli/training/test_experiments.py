"""``ringraft elo compare`` and ``elo match`` against an in-process node."""

import asyncio
import csv
import json

from ringraft.client import plans
from tests.api.fake_node import ApiClient, one_node
from tests.api.finishing import ok
from tests.api.training.experiments import HEX, A, B, games, generation, lose_match, step
from tests.api.training.seeded_runs import SMALL, open_lab
from tests.api.training.test_versions import Author
from tests.waiting import until


async def test_experiments_are_compared_and_a_match_is_followed_to_its_verdict(run_at, monkeypatch):
    monkeypatch.setattr(plans, "POLL_S", 0.01)
    async with one_node(secret=None) as node, ApiClient(node, None) as api:

        def run(*words):
            return asyncio.create_task(asyncio.to_thread(run_at, node.url, "elo", *words))

        for name, model, wins in (("deep", A, 30), ("wide", B, 28)):
            await generation(api, name, model)
            await games(api, f"{model}@8", "random", wins, 40 - wins)
        for name, epochs in (("deep", 3), ("wide", 4)):
            loop = await ok(api.post("/loop/start", HEX | {"name": name, "endless": True, "epochs": epochs}))
            await ok(api.post("/loop/cancel", {"id": loop["id"]}))
        lines = (await run("compare"))[1].splitlines()
        assert [(line.split()[0], line.split()[-1]) for line in lines[1:3]] == [
            ("deep", "epochs=3"),
            ("wide", "epochs=4"),
        ]
        assert "0.0006" in lines[1].split(), "the hours of a run of 2 seconds"
        assert "ringraft elo match hex5_2p:deep hex5_2p:wide" in lines[-2] and "node.cost_per_hour" in lines[-1]

        waiting = run("match", "hex5:deep", "hex5:wide", "--games", "40", "--wait", "--json")
        await until(lambda: waiting.done() or node.replica.machine.tables.indexes.pending.get("plan"))
        await step(api)
        await lose_match(api, 2)
        code, stdout, _ = await waiting
        assert (code, json.loads(stdout)["verdict"]["answer"]) == (0, "wide is stronger")
        code, _, stderr = await run("compare", "hex5:deep", "hex5:wdie")
        assert code != 0 and "has no run" in stderr and "wide" in stderr


async def test_a_comparison_of_three_runs_names_the_pair_that_has_not_played(run_at):
    async with one_node(secret=None) as node, ApiClient(node, None) as api:
        for name, model, wins in (("deep", A, 34), ("wide", B, 28), ("thin", "c" * 64, 20)):
            await generation(api, name, model)
            await games(api, f"{model}@8", "random", wins, 40 - wins)
        await games(api, f"{A}@8", f"{B}@8", 30, 10)
        _, stdout, _ = await asyncio.to_thread(run_at, node.url, "elo", "compare", "hex5")
        assert "ringraft elo match hex5_2p:deep hex5_2p:thin" in stdout


async def test_a_run_of_another_variant_is_read_by_its_game_and_named_in_errors(run_at, tmp_path):
    async with one_node(secret=None) as node, ApiClient(node, None) as api:

        def run(*words):
            return asyncio.to_thread(run_at, node.url, "elo", *words)

        author = Author(api)
        author.directory = tmp_path
        await author.add(players="[2, 3, 4]")
        await ok(api.post("/loop/start", {"board_type": "toy", "name": "t", "endless": True, "num_players": 3}))
        assert (await ok(api.get("/training/progress?config=toy:t")))["config"] == "toy_3p:t"
        assert (await ok(api.get("/training/progress?config=toy_2p:t")))["config"] == "toy_2p:t"
        assert "toy_3p:t has no generation 3" in (await run("match", "toy:t@3", "toy:t@2"))[2]
        await ok(api.post("/loop/start", {"board_type": "toy", "name": "t", "endless": True, "num_players": 4}))
        assert "could mean toy_3p:t, toy_4p:t" in (await run("matrix", "toy:t"))[2]


async def test_groups_get_the_verdict_and_one_table_has_every_curve(run_at, tmp_path, monkeypatch):
    async with open_lab(tmp_path) as lab:

        def run(*words):
            return asyncio.to_thread(run_at, lab.api.node.url, "elo", "compare", *words)

        await lab.train_seeds("fast", (730, 706, 665), params={"rate": 9})
        await lab.add(agents="[random]", train='{command: [learn, "{files_list}", "{model}"]}')
        await lab.train_seeds("slow", (626, 585, 526))
        await lab.train("other", generations=2, seed=7)
        stdout = (await run("toy:fast", "toy:slow"))[1]
        rows = {line.split()[0]: " ".join(line.split()) for line in stdout.splitlines() if line}
        assert rows["fast-seed1"].endswith("rate=9 version=1") and "other" not in rows
        assert rows["slow"].startswith("slow 3 1 579 (454 to 704) -121 (-224 to -19) 626 585 526 params.rate=1")
        assert "fast is rated higher" in stdout and "Not confirmed" not in stdout
        assert len((await run("toy", "-o", "csv"))[1].splitlines()) == 1 + 7, "only the table of runs"

        monkeypatch.setattr("ringraft.api.training.experiments.RECENT_RUNS", 1)
        points = list(csv.DictReader((await run("toy", "--curves", "-o", "csv"))[1].splitlines()))
        assert len(points) == 8 and len({point["SEED"] for point in points}) == 7
        [point] = [point for point in points if point["GENERATION"] == "2"]
        assert [point[name] for name in ("RUN", "SEED", "GAMES", "DOLLARS")] == ["toy_2p:other", "7", "20", ""]
        assert (points[0]["GROUP"], round(float(points[0]["ELO"])), float(point["HOURS"]) > 0) == ("fast", 730, True)
        assert [(row["params.rate"], row["version"]) for row in (points[0], point)] == [("9", "1"), ("1", "2")]
        assert "UP TO GEN" in stdout and "name them: toy_2p:other" in stdout
        assert "--curves is for whole runs" in (await run("toy:other@1", "toy:other@2", "--curves"))[2]


async def test_runs_of_two_versions_with_the_same_code_do_not_differ(run_at, tmp_path):
    async with open_lab(tmp_path) as lab:
        for name, program in (("a", "learn"), (None, "study"), ("b", "learn")):
            await lab.add(agents="[random]", train=f'{{command: [{program}, "{{files_list}}", "{{model}}"]}}')
            if name:
                await lab.train(name, generations=1, seed=7)
        _, stdout, _ = await asyncio.to_thread(run_at, lab.api.node.url, "elo", "compare", "toy:a", "toy:b", "--json")
        first, second = json.loads(stdout)["experiments"]
        assert first["versions"] != second["versions"]
        _, stdout, _ = await asyncio.to_thread(run_at, lab.api.node.url, "elo", "compare", "toy:a", "toy:b")
        assert "DIFFERS" in stdout and "version=" not in stdout


async def test_the_unnamed_run_has_a_readable_group(run_at, tmp_path):
    async with open_lab(tmp_path) as lab:

        def run(*words):
            return asyncio.to_thread(run_at, lab.api.node.url, "elo", "compare", "toy", *words)

        async def groups_of_curves():
            points = csv.DictReader((await run("--curves", "-o", "csv"))[1].splitlines())
            return [(point["GROUP"], point["params.rate"]) for point in points]

        await lab.post("/loop/start", board_type="toy", **SMALL)
        await lab.train_seeds("fast", (730, 706), params={"rate": 9})
        assert await groups_of_curves() == [("(no name)", "1"), ("fast", "9"), ("fast", "9")]
