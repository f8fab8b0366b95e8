"""Loops on machines of different speeds, on virtual time, with the real state machine and planners."""

import hashlib
import math
import random
from collections import Counter
from dataclasses import dataclass

import pytest

from ringraft.scheduling import claims, copies, hangs, upkeep
from ringraft.state import invariants
from ringraft.state.commands import Claim, Tick
from ringraft.state.model import Command, WorkState
from ringraft.state.payloads import unpacked_map
from ringraft.state.queue.decide.time import is_leased_as
from ringraft.state.training.timings import STAGES
from tests.api.fake_node import ApiClient, one_node
from tests.api.finishing import control, ok
from tests.api.training.test_games import upload
from tests.api.training.test_rollback import GAME, KEY, TOY, Run
from tests.breadth import by_tier, sampled
from tests.waiting import HANG_S

GAME_MS, START_MS, TRAINING_MS, STEP_MS, RENEW_MS, RECHECK_MS = 3000, 2000, 60_000, 200, 10_000, 2000
SIZES = {"num_games": 120, "games_per_item": 20, "judge_games": 40}
LOOPS = {
    "with an end": {"generations": 3, "final_games": 40},
    "endless": {"endless": True},
    "endless with a lead": {"endless": True, "lead_games": 120},
}
CLOSE, ROUT = 0.6, 1.0
FAST = {"fast": (4, 1)}


@dataclass
class Attempt:
    node: str
    item: dict
    begin_ms: int
    end_ms: int


class Machines(Run):
    """Workers, by name (slots, times slower). The slowest claims first, and sees a lost lease at its next renewal."""

    def __init__(self, api, score, noise):
        super().__init__(api)
        self.machines, self.score, self.noise = {}, score, noise
        self.now_ms, self.attempts, self.completed, self.lost = 0, [], [], []
        self.stopped, self.failing = [], set()

    async def join(self, machines):
        for name in [name for name in machines if name not in self.machines]:
            self.machines[name], fields = machines[name], {"roles": ["worker"], "allow_code": True}
            await self.post("/nodes/register", node_id=name, incarnation=1, slots=machines[name][0], **fields)

    def took_ms(self, item, node):
        """Games without a model are four times as quick, and those against an agent twice."""
        config, whole_ms = item["config"], TRAINING_MS
        if item["work_type"] == "plan":
            return STEP_MS
        if item["work_type"] == "selfplay":
            whole_ms = GAME_MS * config["num_games"] / (1 if config.get("model") else 4)
        elif item["work_type"] == "evaluation":
            whole_ms = GAME_MS * config["num_games"] / (2 if config["opponent"] == "random" else 1)
        factor = random.Random(item["work_id"].partition(".")[2]).uniform(1 - self.noise, 1 + self.noise)
        return round((START_MS + whole_ms * factor) * self.machines[node][1])

    async def report(self, item):
        """Models are named without the loop's random id, because their names choose the opponents of rating games."""
        body = await super().report(item)
        if item["work_type"] == "training":
            body["result"]["model"] = hashlib.sha256(item["work_id"].partition(".")[2].encode()).hexdigest()
        if item["work_type"] == "evaluation":
            wins = round(self.score * item["config"]["num_games"])
            body["result"] |= {"wins": wins, "losses": item["config"]["num_games"] - wins}
        return body

    async def fill(self, node):
        while free := self.machines[node][0] - sum(one.node == node for one in self.attempts):
            op = Claim(node, None, free, None, None)
            if not self.api.node.replica.could_claim(op, with_copies=True):
                return
            items = (await self.post("/work/claim", node_id=node, max_items=free, lease_s=3600))["items"]
            assert items, "a waiting claim was woken for nothing"
            for item in items:
                await self.post("/work/start", work_id=item["work_id"], token=item["lease"]["token"])
                self.attempts.append(Attempt(node, item, self.now_ms, self.now_ms + self.took_ms(item, node)))

    @property
    def log_ms(self):
        return self.api.node.replica.log_now_ms()

    def claim_order(self):
        return sorted(self.machines, key=lambda name: -self.machines[name][1])

    async def step(self):
        await control(self.api.node)
        scheduler = self.api.node.replica.scheduler
        for op in (*upkeep.decide(self.tables, self.log_ms), *scheduler.run(self.tables, self.log_ms)):
            await self.api.node.replica.submit(Command(op), deadline_s=HANG_S)
        for node in self.claim_order():
            await self.fill(node)
        next_ms = min([self.now_ms - self.now_ms % RECHECK_MS + RECHECK_MS, *(one.end_ms for one in self.attempts)])
        self.api.node.clock.advance_ms(next_ms - self.now_ms)
        self.now_ms = next_ms
        for attempt in list(self.attempts):
            work_id, token = attempt.item["work_id"], attempt.item["lease"]["token"]
            is_open = is_leased_as(self.tables, work_id, token)
            if attempt.end_ms <= next_ms:
                status, _, _ = await self.api.post("/work/complete", await self.report(attempt.item))
                assert (status == 200) == is_open
            elif is_open or self.tables.copy_with(work_id, token) or next_ms % RENEW_MS:
                continue
            else:
                attempt.end_ms = next_ms
                self.stopped.append(attempt)
            self.attempts.remove(attempt)
            (self.completed if is_open else self.lost).append(attempt)

    def is_over(self, endless_loop):
        return judged(endless_loop) >= 4 and all(self.tables.item(work_id).is_final for work_id in self.failing)

    def done_by(self, work_type):
        return Counter(one.node for one in self.completed if one.item["work_type"] == work_type)


async def run_loop(tmp_path, kind, machines, later=(), score=CLOSE, noise=0.1, fleet=Machines, **more):
    """Run a loop to its end, or an endless one until it has judged four models. ``later`` join after one training."""
    tmp_path /= str(len(list(tmp_path.iterdir())))
    tmp_path.mkdir()
    async with one_node() as node, ApiClient(node) as api:
        await ok(api.post("/games", await upload(node, tmp_path, text=GAME % "state")))
        run = fleet(api, score, noise)
        await run.join(machines)
        loop = (await run.post("/loop/start", **TOY, **SIZES | LOOPS[kind] | more))["id"]
        while not (record := run.tables.loops[loop]).has_ended and (record.order is None or not run.is_over(record)):
            await run.join(later if (KEY, 1) in run.tables.generations else ())
            await run.step()
            assert run.now_ms < 20_000_000
        invariants.check(node.replica.machine)
        assert record.state in ("DONE", "ACTIVE")
        assert {item.spec.work_id for item in run.tables.items.values() if item.attempt} <= run.failing
        assert max(Counter(one.item["work_id"] for one in run.completed).values()) == 1
        games = sum(one.item["config"]["num_games"] for one in run.completed if one.item["work_type"] == "selfplay")
        assert run.tables.loop_usage[loop].games == games
        return run


def judged(loop):
    return sum(one["promoted"] is not None for one in unpacked_map(loop.report).get("history", ()))


@pytest.mark.long
@pytest.mark.parametrize("score", sampled([ROUT, CLOSE], usual=[ROUT]))
@pytest.mark.parametrize("slots", [4, 1])
@pytest.mark.parametrize("kind", LOOPS)
async def test_an_added_machine_never_makes_a_loop_a_tenth_slower(tmp_path, kind, slots, score):
    fast, ratios = {"fast": (slots, 1)}, {}
    alone = await run_loop(tmp_path, kind, fast, score=score)
    assert not alone.lost
    for slower, is_later in by_tier([(3, False), (20, True)], long=[(n, at) for n in (3, 5, 10, 20) for at in (0, 1)]):
        slow = {"slow": (4, slower)}
        both = await run_loop(tmp_path, kind, fast if is_later else fast | slow, slow, score)
        ratios[slower, is_later] = round(both.now_ms / alone.now_ms, 3)
        assert both.done_by("training").keys() == {"fast"} == {both.tables.datasets[KEY].trainer}
    print(kind, slots, score, ratios)
    assert max(ratios.values()) <= 1.1, ratios


async def test_without_copies_the_same_machine_does(tmp_path, monkeypatch):
    monkeypatch.setattr(copies, "COPIES_MAX", 0)
    alone = await run_loop(tmp_path, "with an end", FAST)
    both = await run_loop(tmp_path, "with an end", FAST | {"slow": (4, 4)})
    assert both.now_ms > 2 * alone.now_ms


@pytest.mark.parametrize("kind", sampled(list(LOOPS), usual=["with an end"]))
async def test_equal_machines_lose_no_time_to_copies_and_keep_their_trainer(tmp_path, kind, monkeypatch):
    equal = {f"m{number}": (2, 1) for number in range(4)}
    run = await run_loop(tmp_path, kind, equal)
    monkeypatch.setattr(copies, "COPIES_MAX", 0)
    without = await run_loop(tmp_path, kind, equal)
    print(kind, run.now_ms / without.now_ms, len(run.lost))
    assert run.now_ms <= 1.02 * without.now_ms and len(run.done_by("training")) == 1


@pytest.mark.long
async def test_trials_cost_little_where_the_fast_machine_has_room_for_every_round(tmp_path):
    alone = await run_loop(tmp_path, "with an end", {"fast": (16, 1)}, generations=12)
    both = await run_loop(tmp_path, "with an end", {"fast": (16, 1), "slow": (16, 10)}, generations=12)
    print(both.now_ms / alone.now_ms)
    assert both.now_ms <= 1.1 * alone.now_ms


async def test_a_fast_machine_that_is_added_gets_the_loop_although_the_slow_one_has_room(tmp_path):
    run = await run_loop(tmp_path, "with an end", {"slow": (16, 5)}, {"fast": (16, 1)}, generations=3)
    assert {one.node for one in run.completed if (one.item["origin"]["generation"] or 0) > 1} == {"fast"}
    assert run.tables.datasets[KEY].trainer == "fast"


@pytest.mark.parametrize(("others", "checks"), [({"equal": (4, 1)}, True), ({"a": (1, 5), "b": (1, 9)}, True),
                                                ({"slow": (4, 5)}, False)])  # fmt: skip
async def test_a_rout_is_checked_unless_the_only_other_machine_is_slow(tmp_path, others, checks):
    run = await run_loop(tmp_path, "with an end", FAST | others, score=ROUT, generations=2, judge_games=20)
    gate = [one.node for one in run.completed if ".g2.judge" in one.item["work_id"]]
    assert len(gate) == len(set(gate)) == 1 + checks


async def test_a_slow_machine_adds_smaller_items_to_an_endless_loop(tmp_path):
    run = await run_loop(tmp_path, "endless", FAST | {"slow": (4, 3)}, noise=0)
    played = [one for one in run.completed if one.item["work_type"] == "selfplay"]
    sizes = {node: {one.item["config"]["num_games"] for one in played if one.node == node} for node in run.machines}
    assert sizes["fast"] == {20} and min(sizes["slow"]) in (5, 6)


class Hanging(Machines):
    """One run of a stage never ends, once that stage has run with a model."""

    work_type, hung = "", None

    def took_ms(self, item, node):
        is_late_enough = (KEY, 2) in self.tables.generations and item["config"].get("opponent") != "random"
        if self.hung is None and item["work_type"] == self.work_type and is_late_enough:
            self.hung = item["work_id"]
            return 1 << 40
        return super().took_ms(item, node)


@pytest.mark.parametrize("work_type", ["selfplay", "training", "evaluation"])
@pytest.mark.parametrize("kind", ["with an end", "endless with a lead"])
async def test_a_loop_gets_past_a_program_that_hangs(tmp_path, monkeypatch, kind, work_type):
    monkeypatch.setattr(Hanging, "work_type", work_type)
    more = {"generations": 4} if kind == "with an end" else {}
    run = await run_loop(tmp_path, kind, {"a": (4, 1), "b": (4, 1)}, fleet=Hanging, **more)
    first, second = run.tables.item(run.hung).history
    assert (first.outcome, second.outcome) == ("superseded", "completed") and first.node_id != second.node_id


class HangingBySeed(Hanging):
    """Every run with that seed never ends. An item without a seed derives one from its id."""

    def took_ms(self, item, node):
        config = item["config"]
        seed = (item["work_type"], config.get("seed", item["work_id"]), config.get("first_game"))
        if super().took_ms(item, node) == 1 << 40:
            self.hung = seed
        if seed != self.hung:
            return Machines.took_ms(self, item, node)
        self.failing.add(item["work_id"])
        return 1 << 40

    async def step(self):
        """The leader ticks when a retry's delay is over."""
        if any(self.tables.item(work_id).wake_log_ms for work_id in self.failing):
            await self.api.node.replica.submit(Command(Tick()), deadline_s=HANG_S)
        await super().step()


@pytest.mark.long
@pytest.mark.parametrize("work_type", sampled(STAGES, usual=["training"]))
@pytest.mark.parametrize("kind", ["with an end", "endless with a lead"])
@pytest.mark.parametrize("names", sampled(["ab", "a"], usual=["ab"]))
async def test_a_loop_gets_past_a_hang_that_depends_on_the_seed(tmp_path, monkeypatch, kind, work_type, names):
    monkeypatch.setattr(Hanging, "work_type", work_type)
    monkeypatch.setattr(hangs, "TIMEOUT_MS_MIN", 0)
    more = {"generations": 4} if kind == "with an end" else {}
    run = await run_loop(tmp_path, kind, dict.fromkeys(names, (4, 1)), fleet=HangingBySeed, **more)
    [failed] = map(run.tables.item, run.failing)
    assert failed.state is WorkState.FAILED and failed.history[-1].outcome == "timeout" and len(failed.history) == 2


def _is_wide(item):
    return item["config"].get("params") == {"width": 70}


class WiderNetwork(Machines):
    """After two trainings the user changes a parameter, which makes trainings ten times as long."""

    is_changed = False

    def took_ms(self, item, node):
        return super().took_ms(item, node) * (10 if item["work_type"] == "training" and _is_wide(item) else 1)

    async def step(self):
        if (KEY, 2) in self.tables.generations and not self.is_changed:
            self.is_changed = True
            await self.post("/loop/set", id=min(self.tables.loops), params={"width": 70})
        await super().step()
        assert not hangs.hung_items(self.tables, self.log_ms)


@pytest.mark.parametrize("kind", sampled(["with an end", "endless with a lead"], usual=["endless with a lead"]))
async def test_a_training_that_a_change_makes_ten_times_as_long_is_not_hung_and_runs_once(tmp_path, kind):
    more = {"generations": 4} if kind == "with an end" else {}
    run = await run_loop(tmp_path, kind, {"a": (4, 1), "b": (4, 1)}, fleet=WiderNetwork, **more)
    assert any(_is_wide(one.item) for one in run.completed if one.item["work_type"] == "training")
    assert not [one for one in run.lost if one.item["work_type"] == "training"]


class Tuning(Machines):
    """The engine of the machine ``new`` first tunes itself for the time of two items, and again if it is stopped."""

    def took_ms(self, item, node):
        is_tuned = node != "new" or any(
            one.node == node and one not in self.stopped and one.item["work_type"] != "plan"
            for one in self.completed + self.lost
        )
        return super().took_ms(item, node) * (1 if is_tuned else 3)


async def test_a_new_machine_finishes_its_tuning_and_then_works(tmp_path):
    run = await run_loop(tmp_path, "with an end", FAST, {"new": (2, 1)}, fleet=Tuning, generations=6)
    assert not [one for one in run.stopped if one.node == "new"]
    assert run.done_by("selfplay")["new"] >= 4


class Varying(Machines):
    """Each run has a time of its own, and the claims come in the order in which the leader wakes them."""

    def took_ms(self, item, node):
        took_ms = super().took_ms(item | {"work_id": f"{item['work_id']}.{node}"}, node)
        return math.ceil(took_ms / RECHECK_MS) * RECHECK_MS  # Fewer steps.

    def claim_order(self):
        ready = (shape.ready.top()[-1] for shape in self.tables.indexes.shapes.values() if shape.ready)
        place = claims.fastest_first(self.tables, next(ready, "")) or (lambda _: 0)
        names = random.Random(self.now_ms).sample(list(self.machines), len(self.machines))
        return sorted(names, key=lambda name: place(Claim(name, None, 1, None, None)))


@pytest.mark.long
@pytest.mark.parametrize(
    ("kind", "more"),
    [
        ("endless", {"num_games": 600, "judge_games": 200}),
        pytest.param("with an end", {"generations": 6, "num_games": 1000, "judge_games": 200}, marks=pytest.mark.long),
        pytest.param("with an end", {"generations": 12}, marks=pytest.mark.long),
    ],
)
async def test_fifty_equal_machines_throw_little_match_time_away(tmp_path, kind, more):
    equal = {f"m{number}": (1, 1) for number in range(50)}
    run = await run_loop(tmp_path, kind, equal, noise=0.4, fleet=Varying, **more)

    def time_ms(attempts, work_type):
        return sum(one.end_ms - one.begin_ms for one in attempts if one.item["work_type"] == work_type)

    wasted = {stage: time_ms(run.lost, stage) / time_ms(run.lost + run.completed, stage) for stage in STAGES}
    print(kind, more, wasted)
    assert wasted["evaluation"] < 0.02 and wasted["selfplay"] < 0.25


@pytest.mark.parametrize("seed", by_tier([1], long=range(4)))
@pytest.mark.parametrize("slower", [2, 3])
async def test_times_that_vary_do_not_hide_a_slow_machine(tmp_path, slower, seed):
    class Noisy(Varying):
        def took_ms(self, item, node):
            factor = random.Random(f"{item['work_id'].partition('.')[2]}{seed}").uniform(0.6, 1.4)
            return round(GAME_MS * item["config"].get("num_games", 20) * factor * self.machines[node][1])

    fields = {"score": ROUT, "fleet": Noisy, "num_games": 160}
    alone = await run_loop(tmp_path, "with an end", FAST, **fields)
    both = await run_loop(tmp_path, "with an end", FAST | {"slow": (4, slower)}, **fields)
    print(slower, seed, both.now_ms / alone.now_ms)
    assert both.now_ms <= 1.1 * alone.now_ms
