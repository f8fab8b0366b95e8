"""The lag of trainings and ``max_lag``, against a fleet that knows which weights played and were updated."""

import hashlib
import random
from collections import Counter

import pytest

from ringraft.pools.waiting import campaign_shapes
from ringraft.problems.training import of_training
from ringraft.problems.work import stuck_loops
from ringraft.state import invariants
from ringraft.state.machine import StateMachine
from ringraft.state.training.campaigns import awaits_selfplay
from tests.api.finishing import control
from tests.api.training import test_rollback
from tests.api.training.test_rollback import KEY, TOY
from tests.breadth import by_tier
from tests.duties.kit import headroom_of
from tests.wording import Naming

run = test_rollback.run
SIZES = {"num_games": 6, "games_per_item": 2, "judge_games": 2, "rating_share": 0}
KINDS = {"endless": {"endless": True}, "with an end": {"generations": 99}}
SLOTS = 5
ITEMS_MAX = 150
"""For one generation. A loop that needs more is stuck."""
IMPORTED = "imported"
both_kinds = pytest.mark.parametrize("kind", KINDS)
both_trainers = pytest.mark.parametrize("run", ["model", "state"], indirect=True)


class Fleet:
    """Slots whose items end in random order. It keeps its own record of every model's parent and file's player."""

    def __init__(self, run, seed=0, *, wins=0.5, faults=0.0):
        self.run, self.rng, self.wins, self.faults = run, random.Random(seed), wins, faults
        self.running = []
        self.parents, self.players, self.state = {}, {}, None
        self.lags = {}
        """By model: the lag of each file of its training, or None."""
        self.trained_files = set()
        self.bound = None
        self.idle_slots = 0

    async def start(self, kind, **fields):
        offer = {"roles": ["worker"], "allow_code": True, "slots": SLOTS}
        await self.run.post("/nodes/register", node_id="w1", incarnation=1, **offer)
        self.loop = (await self.run.post("/loop/start", **TOY, **SIZES | KINDS[kind] | fields))["id"]
        self.bound = fields.get("max_lag")

    async def fill(self):
        await control(self.run.api.node)
        self.running = [item for item in self.running if self.run.tables.item(item["work_id"]).is_leased]
        if len(self.running) < SLOTS:
            claimed = await self.run.post("/work/claim", node_id="w1", max_items=SLOTS - len(self.running))
            self.running += claimed["items"]
        self.idle_slots += SLOTS - len(self.running)

    async def until(self, generation):
        for _ in range(ITEMS_MAX * generation):
            await self.fill()
            if (KEY, generation) in self.run.tables.generations:
                invariants.check(self.run.api.node.replica.machine)
                return
            assert self.running, await self.status()
            await self.finish(self.running.pop(self.rng.randrange(len(self.running))))
        raise AssertionError("the loop trains no more")

    async def finish(self, item):
        lease = {"work_id": item["work_id"], "token": item["lease"]["token"]}
        made, config = hashlib.sha256(item["work_id"].encode()).hexdigest(), item["config"]
        is_faulty = self.rng.random() < self.faults
        if item["work_type"] == "evaluation":
            wins = config["num_games"] * (self.rng.random() < self.wins)
            report = {"result": {"wins": wins, "draws": 0, "losses": config["num_games"] - wins}}
        elif item["work_type"] == "training":
            report = self.train(item, None if is_faulty else made)
        elif is_faulty:
            await self.run.post("/work/start", **lease)
            await self.run.post("/work/fail", **lease, error="crashed", retryable=False)
            return
        else:
            self.players[made] = config.get("model")
            report = {"result": {"games": config["num_games"], "sha256": made}}
        await self.run.post("/work/complete", **lease, **report)

    def train(self, item, model):
        has_state, files = item["game_dataset"].get("has_state"), item["config"]["files"]
        updated = (has_state and self.state) or item["config"].get("model")
        line = [updated]
        while line[-1] is not None:
            line.append(self.parents[line[-1]])
        lags = [line.index(self.players[file]) if self.players[file] in line else None for file in files]
        assert files and item["game_dataset"]["window"]["files"] == len(files)
        assert self.bound is None or set(lags) <= set(range(self.bound + 1))
        if model is None:
            return {"result": {"model": None}}
        self.parents[model], self.lags[model], self.state = updated, lags, model
        self.trained_files.update(files)
        return {"result": {"model": model}, "trainer_state": {"files": [model], "bytes": 1} if has_state else None}

    async def roll_back(self, to, **options):
        await self.run.post(f"/models/{KEY}/rollback", to=to, **options)
        self.state = self.run.model(to)

    async def import_games(self):
        files = [self.rng.randbytes(32).hex() for _ in range(4)]
        self.players |= dict.fromkeys(files, IMPORTED)
        items = [{"games": 2, "files": [{"sha256": file, "bytes": 1}]} for file in files]
        await self.run.post(f"/datasets/{KEY}/import", source=files[0], items=items)

    async def set_bound(self, max_lag, generation):
        """A training that exists keeps its window."""
        self.bound = None
        await self.run.post("/loop/set", id=self.loop, max_lag=max_lag)
        await self.until(generation)
        self.bound = max_lag

    async def status(self):
        return await self.run.get(f"/loop/status?id={self.loop}")

    async def reported(self):
        return {row["model"]: row["lag"] for row in (await self.run.get(f"/models/{KEY}/generations"))["items"]}

    def truth(self):
        truth = {}
        for model, lags in self.lags.items():
            known = [lag for lag in lags if lag is not None]
            truth[model] = {
                "mean": pytest.approx(sum(known) / len(known), abs=0.01) if known else None,
                "max": max(known, default=None),
                "fresh_share": pytest.approx(known.count(0) / len(lags), abs=1e-4),
                "unknown_games": SIZES["games_per_item"] * lags.count(None),
            }
        return truth


@both_kinds
@both_trainers
async def test_the_lag_is_true_with_rejected_models_rollbacks_and_imported_games(run, kind):
    fleet = Fleet(run)
    await fleet.start(kind)
    await fleet.until(4)
    await fleet.import_games()
    await fleet.roll_back(2, keep_games=True)
    await fleet.until(6)
    await fleet.roll_back(5)
    await fleet.until(8)
    assert await fleet.reported() == fleet.truth()
    assert {0, 1, 2, None} <= {lag for lags in fleet.lags.values() for lag in lags}


@both_kinds
@pytest.mark.parametrize("run", ["model"], indirect=True)
async def test_rejected_models_do_not_age_the_games_of_the_best(run, kind):
    fleet = Fleet(run, wins=1)
    await fleet.start(kind, max_lag=0)
    await fleet.until(2)
    fleet.wins = 0
    await fleet.until(5)
    assert (await fleet.reported())[run.model(5)] == {"mean": 0, "max": 0, "fresh_share": 1, "unknown_games": 0}
    assert len(fleet.lags[run.model(5)]) == 4 * 3, "the games of generation 1 stay in the window"


@both_kinds
@both_trainers
@pytest.mark.parametrize("max_lag", by_tier([0, 1], long=[0, 1, 2]))
@pytest.mark.parametrize("seed", range(by_tier(1, long=10)))
async def test_max_lag_holds_and_wastes_no_game_with_rejections_failures_and_too_little_data(run, kind, max_lag, seed):
    fleet = Fleet(run, seed, wins=0.4, faults=0.1)
    await fleet.start(kind, max_lag=max_lag)
    await fleet.until(2)
    fleet.idle_slots = 0  # Self-play has waited for the first model.
    await fleet.until(6)
    played = set(fleet.players)
    await fleet.until(8)
    assert played <= fleet.trained_files
    assert await fleet.reported() == fleet.truth()
    problems = [*of_training(run.tables), *stuck_loops(run.tables, run.api.node.settings.notify)]
    assert {problem.kind for problem in problems} <= {"items_failing"}, "a tenth of the items really fail"
    if kind == "endless":
        assert (fleet.idle_slots > 0) == (max_lag == 0)
    machine = run.api.node.replica.machine
    assert StateMachine.restore(list(machine.snapshot()), strict=True).tables.generations == run.tables.generations


@both_kinds
@both_trainers
@pytest.mark.parametrize("seed", range(by_tier(1, long=10)))
async def test_max_lag_holds_and_the_loop_goes_on_after_every_intervention(run, kind, seed):
    fleet = Fleet(run, seed)
    await fleet.import_games()
    await fleet.start(kind)
    await fleet.until(2)
    await fleet.set_bound(seed % 2, 4)
    await fleet.roll_back(3, keep_games=True)
    await fleet.until(6)
    await fleet.import_games()
    await fleet.until(7)
    await run.post("/models", config=KEY, model=run.model(1))
    await fleet.until(8)
    await fleet.roll_back(7)
    await fleet.until(9)
    await fleet.set_bound(None, 11)
    assert await fleet.reported() == fleet.truth()


@both_kinds
async def test_slots_that_wait_for_the_next_model_are_explained_and_ask_for_no_machine(run, kind):
    fleet = Fleet(run)
    await fleet.start(kind, max_lag=0)
    await fleet.until(1)
    while not any(item["work_type"] == "training" for item in fleet.running):
        await fleet.finish(fleet.running.pop())
        await fleet.fill()
    status = await fleet.status()
    assert Counter(item["work_type"] for item in fleet.running)["selfplay"] == 0
    assert status["is_held_back"] and "why" not in status and not campaign_shapes(headroom_of(run.tables))
    assert (await run.get(f"/datasets/{KEY}"))["window"]["games"] == SIZES["num_games"]
    if kind == "endless":
        assert "max_lag=0" in str(await run.get(f"/campaigns/{fleet.loop}.play"))


async def test_a_training_waits_for_an_item_that_hangs_only_when_its_games_would_get_too_old(run):
    fleet = Fleet(run, wins=1)
    await fleet.start("endless", max_lag=1, lead_games=0)
    await fleet.fill()
    hung = fleet.running.pop()
    await fleet.until(1)
    for _ in range(20):
        await fleet.finish(fleet.running.pop(0))
        await fleet.fill()
    assert (KEY, 2) not in run.tables.generations and "max_lag" in str(await run.get(f"/campaigns/{fleet.loop}.train"))
    loop = run.tables.loops[fleet.loop]
    awaited = [
        item for item in (hung, *fleet.running) if awaits_selfplay(run.tables, loop, run.tables.item(item["work_id"]))
    ]
    assert awaited == [hung]
    await run.post("/work/cancel", work_id=hung["work_id"])
    await fleet.until(3)


async def test_max_lag_is_refused_with_the_games_of_another_run(run):
    status, refusal, _ = await run.api.post("/loop/start", TOY | {"name": "b", "games_from": "-", "max_lag": 0})
    assert status == 422 and refusal["detail"] == Naming("max_lag", "games_from")
