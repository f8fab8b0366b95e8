"""Loops of a game that has only ``train`` and ``match``, and the statistics that a training reports."""

import csv
import io

import pytest

from ringraft.cli.support.spreadsheet import csv_text
from ringraft.cli.training.generations import generations_table
from ringraft.items.setup_wait import SetupWait
from ringraft.problems.files import waiting_items
from ringraft.problems.lineage import of_lineages
from ringraft.problems.training import of_training
from ringraft.problems.work import stuck_loops
from ringraft.training.stages import resolve
from ringraft.worker.item import read_item
from ringraft.worker.task import ArgumentError
from tests.api.fake_node import ApiClient, one_node
from tests.api.finishing import archive, ok, purpose_of
from tests.api.training.test_games import upload
from tests.api.training.test_rollback import KEY, TOY, Run
from tests.wording import Naming

GAME = """
name: toy
params: {rate: 1}
train: {command: [learn, "{params.rate}", "{%s}"]}
match: {command: [match, "{candidate}", "{opponent}"]}
"""
SIZES = {"num_games": 8, "judge_games": 2, "rating_share": 0.5}
KINDS = {"endless": {"endless": True}, "with an end": {"generations": 9}}
FILE = {"sha256": "cd" * 32, "bytes": 1}
both_kinds = pytest.mark.parametrize("kind", KINDS)


class Learner(Run):
    stats = None

    async def report(self, item):
        report = await super().report({"game_dataset": {}, **item})
        if item["work_type"] == "training":
            report["result"]["stats"] = self.stats
        return report

    async def register(self, version, **fields):
        offer = {"roles": ["worker"], "games": {"training": ["hex8"]}, "allow_code": True}
        await self.post("/nodes/register", node_id="w1", incarnation=1, version=version, **offer, **fields)

    async def begin(self, kind, **fields):
        return await self.post("/loop/start", **TOY, **SIZES | KINDS[kind] | fields)

    def of_purpose(self, purpose):
        return [item for item in self.seen if purpose_of(item) == purpose]


@pytest.fixture
async def run(request, tmp_path):
    async with one_node() as node, ApiClient(node) as api:
        await ok(api.post("/games", await upload(node, tmp_path, text=GAME % getattr(request, "param", "model"))))
        yield Learner(api)


@both_kinds
@pytest.mark.parametrize(("run", "gate"), [("model", True), ("model", False), ("state", True)], indirect=["run"])
async def test_a_loop_trains_and_rates_without_selfplay_and_without_a_problem(run, kind, gate):
    await run.register("0.11.0")
    started = await run.begin(kind, gate=gate)
    training = await run.until_after(3, "training")
    assert training["config"]["model"] == run.model(3) and not training.get("game_dataset", {}).get("window")
    assert {item["work_type"] for item in run.seen} == {"training", "evaluation"}
    assert sum(item["config"]["num_games"] for item in run.of_purpose("rating")) >= 2 * SIZES["num_games"]
    status = await run.get(f"/loop/status?id={started['id']}")
    assert (status["trainer_plays"], status["step"], status.get("why")) == (True, "judge", None)
    assert status["activity"] == "training"
    notify = run.api.node.settings.notify
    assert not [*of_training(run.tables), *of_lineages(run.tables), *stuck_loops(run.tables, notify)]


@both_kinds
@pytest.mark.parametrize("run", ["model", "state"], indirect=True)
async def test_a_setup_shows_in_the_status_and_a_ready_worker_runs_the_training_meanwhile(run, kind):
    await run.register("0.11.0")
    started = await run.begin(kind)
    timed = await run.until_after(1, "training")
    await run.post("/work/start", work_id=timed["work_id"], token=timed["lease"]["token"])
    await run.post("/work/complete", **await run.report(timed))
    earlier = await run.until_after(2, "training")
    await run.post("/work/release", work_id=earlier["work_id"], token=earlier["lease"]["token"])
    [training] = (await run.post("/work/claim", node_id="new", work_types=["training"]))["items"]
    lease = {"work_id": training["work_id"], "token": training["lease"]["token"]}
    await run.post("/work/renew", node_id="new", leases=[lease | {"waiting": SetupWait(420, "torch: 2%").text}])

    status = await run.get(f"/loop/status?id={started['id']}")
    setup = {"node_id": "new", "work_id": training["work_id"], "ran_s": 420, "last_line": "torch: 2%"}
    assert (status["setups"], status.get("why")) == ([setup], None)
    assert not [*stuck_loops(run.tables, run.api.node.settings.notify), *waiting_items(run.tables)]
    [copy] = (await run.post("/work/claim", node_id="w1", work_types=["training"]))["items"]
    assert copy["work_id"] == training["work_id"]


@both_kinds
async def test_a_rejected_model_is_trained_again_from_the_best_and_a_rollback_and_a_fork_go_on(run, kind):
    loop = (await run.begin(kind))["id"]
    await run.post("/work/complete", **await run.report(await run.until_after(2, "training")))
    run.wins = False
    assert (await run.until_after(3, "training"))["config"]["model"] == run.model(2)
    await run.post(f"/models/{KEY}/rollback", to=1)
    await run.post("/loop/pause", id=loop)
    assert await run.claim() is None
    await run.post("/loop/resume", id=loop)
    assert (await run.until_after(3, "training"))["config"]["model"] == run.model(1)
    await run.post("/loop/cancel", id=loop)
    await run.begin(kind, name="fork", **{"from": "toy@2"})
    assert (await run.until_after(3, "training"))["config"]["model"] == run.model(2)


@both_kinds
@pytest.mark.parametrize("run", ["model", "state"], indirect=True)
async def test_a_recovery_takes_a_change_back_and_a_budget_pauses_the_loop(run, kind):
    await run.register("0.11.0", cost_per_hour=3600)
    loop = (await run.begin(kind, gate=False, budget=100))["id"]
    training = await run.until_after(1, "training")
    await run.post("/loop/set", id=loop, params={"rate": 9})
    await run.post("/work/complete", **await run.report(training))
    assert (await run.until_after(3, "training"))["config"]["params"] == {"rate": 9}
    assert (await run.post("/loop/recover", id=loop, to=2))["restored"] == Naming("rate")
    training = await run.until_after(3, "training")
    assert training["config"]["model"] == run.model(2) and not training["config"].get("params")
    await run.post("/loop/set", id=loop, budget=0.001)
    await run.post("/work/complete", **await run.report(training))
    assert await run.claim() is None
    assert (await run.get(f"/loop/status?id={loop}"))["why"] == Naming("budget")


async def test_a_worker_gives_a_loops_training_no_games_and_a_single_training_those_that_exist(run):
    await run.begin("endless")
    of_loop = await run.claim()
    single = {key: value for key, value in of_loop.items() if key != "origin"}
    assert "files" not in (await resolve.training(run, read_item(single))).config
    await run.post(f"/datasets/{KEY}/import", source="ab" * 32, items=[{"games": 1, "files": [FILE]}])
    assert "files" not in (await resolve.training(run, read_item(of_loop))).config
    assert (await resolve.training(run, read_item(single))).config["files"] == [FILE["sha256"]]


@pytest.mark.parametrize("run", ["files_dir"], indirect=True)
async def test_a_trainer_that_asks_for_games_still_needs_selfplay(run):
    status, refusal, _ = await run.api.post("/loop/start", TOY)
    assert status == 422 and refusal["detail"] == Naming("selfplay")
    await run.post("/work/add", work_type="training", config=TOY)
    with pytest.raises(ArgumentError, match="no games"):
        await resolve.training(run, read_item(await run.claim()))


async def test_settings_about_games_are_refused_or_said_to_have_no_effect(run):
    status, refusal, _ = await run.api.post("/loop/start", TOY | {"games_from": "other", "endless": True})
    assert status == 422 and refusal["detail"] == Naming("games_from", "own games")
    assert Naming("window_games", "no effect") in (await run.begin("endless", window_games=100))["warnings"]


async def test_the_statistics_of_each_training_are_kept_with_numbers_that_exploded(run):
    await run.begin("endless")
    reported = [{"approx_kl": 0.015}, {"approx_kl": 27, "norm": 1e300}, {"approx_kl": "NaN"}]
    for generation, stats in enumerate(reported):
        run.stats = stats | {"note": "text", "list": [1], "is_on": True, "x" * 65: 1}
        await run.post(
            "/work/complete", **await run.report(await run.until(lambda item: item["work_type"] == "training"))
        )
        assert (KEY, generation + 1) in run.tables.generations
    await archive(run.api.node)
    for path, rows in ((f"/training/progress?config={KEY}", "models"), (f"/models/{KEY}/details", "items")):
        assert [row["train_stats"] for row in (await run.get(path))[rows]] == reported
    details = (await run.get(f"/models/{KEY}/details"))["items"]
    assert details[0]["settings"] == SIZES | {"params.rate": 1}
    exported = csv.DictReader(io.StringIO(csv_text(*generations_table(details))))
    assert [row["train_stats.approx_kl"] for row in exported] == ["0.015", "27", "NaN"]
