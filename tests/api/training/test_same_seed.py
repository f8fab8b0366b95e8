"""One seed gives one line of models, whatever the workers do. The programs here hash all that they are given."""

import asyncio
import hashlib
import random
from contextlib import suppress
from dataclasses import dataclass
from types import SimpleNamespace
from urllib.parse import urlencode

import pytest
from hypothesis import Phase, example, given, settings
from hypothesis import strategies as st

from ringraft.state.training.batches import planned_order
from ringraft.training.stages import resolve
from ringraft.worker.files.window import Windows
from ringraft.worker.item import read_item
from tests.api.fake_node import ApiClient, one_node
from tests.api.training.stateful.cluster import Cluster, Refused
from tests.breadth import examples

GAME = """
name: toy
selfplay: {command: [stages], warm: true}
train: {command: [stages], warm: true, state: %s}
match: {command: [stages], warm: true, parallel_games: %d}
"""
GENERATIONS = 4
LOOP = {"board_type": "toy", "generations": GENERATIONS, "play_ahead": False, "num_games": 60, "games_per_item": 20}
LOOP |= {"final_games": 8, "rating_share": 0.1}
WINDOWS = [{}, {"window_games": 70}, {"window": 9}, {"window_games": 90, "max_lag": 1}]
FAULT_SHARE = 0.2
LEASE_S = 3600


def hash_of(*inputs):
    return hashlib.sha256(repr(inputs).encode()).hexdigest()


@dataclass(frozen=True)
class Recipe:
    seed: int
    window: dict
    has_state: bool
    parallel_games: int


class Fleet:
    """Workers whose items end in a random order, and whose processes, machines and leader are killed."""

    def __init__(self, cluster, workers, slots, luck):
        self._cluster, self._slots, self._luck = cluster, slots, luck
        self._incarnations = {f"w{number}": 0 for number in range(workers)}
        self._running = []
        self._client = SimpleNamespace(get=self._get)

    async def _get(self, path, params=None):
        return await self._cluster.get_as_client(f"{path}?{urlencode(params)}" if params else path)

    async def play(self):
        for name in self._incarnations:
            await self._start_worker(name)
        while await self._claim():
            index = self._luck.randrange(len(self._running)) if self._luck else 0
            name, item = self._running.pop(index)
            await self._cluster.pass_time(1)
            # An item that has used up its attempts is outside the promise.
            is_killed = self._luck and not item["history"] and self._luck.random() < FAULT_SHARE
            with suppress(Refused):  # A copy of the item was first.
                if is_killed:
                    await self._luck.choice((self._kill_process, self._kill_worker, self._kill_leader))(name, item)
                else:
                    await self._complete(item)

    async def _start_worker(self, name):
        self._incarnations[name] += 1
        offer = {"roles": ["worker"], "allow_code": True, "slots": self._slots}
        await self._cluster.post("/nodes/register", offer | {"node_id": name, "incarnation": self._incarnations[name]})
        self._cluster.note_liveness(name, self._incarnations[name], is_up=True)

    async def _claim(self):
        """Fill the free slots. Return False once the loop has ended."""
        for _ in range(100):
            await self._cluster.control()
            for name in self._incarnations:
                if free := self._slots - [worker for worker, _ in self._running].count(name):
                    claim = {"node_id": name, "max_items": free, "lease_s": LEASE_S}
                    claim["work_types"] = ["selfplay", "training", "evaluation"]
                    for item in (await self._cluster.post("/work/claim", claim))["items"]:
                        await self._cluster.post("/work/start", lease_of(item))
                        self._running.append((name, item))
            if self._running or (await self._get("/loop/status?id=toy"))["state"] != "running":
                return bool(self._running)
            await self._cluster.pass_time(60)
        raise AssertionError("the loop stands still")

    async def _kill_process(self, name, item):
        await self._cluster.post("/work/fail", lease_of(item) | {"error": "it was ended by signal 9 (Killed)"})

    async def _kill_worker(self, name, item):
        if any(worker == name and other["history"] for worker, other in self._running):
            return await self._kill_process(name, item)
        self._running = [(worker, other) for worker, other in self._running if worker != name]
        self._cluster.note_liveness(name, self._incarnations[name], is_up=False)
        return await self._start_worker(name)

    async def _kill_leader(self, name, item):
        await self._cluster.replace_leader()
        await self._complete(item)

    async def _complete(self, item):
        stored = read_item(item)
        config = (await getattr(resolve, item["work_type"])(self._client, stored)).config
        inputs = hash_of(sorted(config.items()))
        if item["work_type"] == "selfplay":
            files = [{"name": name, "sha256": hash_of(inputs, name), "bytes": 1} for name in ("a", "b")]
            report = {"result": {"rows": int(inputs[:2], 16)}, "artifacts": files}
        elif item["work_type"] == "training":
            report = await self._train(stored, inputs)
        else:
            luck = random.Random(inputs)
            strength = random.Random(config["candidate"]).choice((0.5, 0.55, 0.6, 0.95))
            wins = sum(luck.random() < strength for _ in range(config["num_games"]))
            report = {"result": {"wins": wins, "draws": 0, "losses": config["num_games"] - wins}}
        await self._cluster.post("/work/complete", lease_of(item) | report)

    async def _train(self, item, inputs):
        windows = Windows(None, self._client, "")
        listing = await windows.read(item.game_dataset, in_planned_order=item.is_of_loop_with_end)
        files, times_ms = zip(*listing.files, strict=True)
        assert list(times_ms) == sorted(set(times_ms))
        state = (await self._get("/datasets/toy_2p"))["state"]
        model = hash_of(inputs, files, state and state["files"])
        left = {"trainer_state": {"files": [hash_of(model)], "bytes": 1}} if item.has_state else {}
        return {"result": {"model": model}, **left}


def lease_of(item):
    return {"work_id": item["work_id"], "token": item["lease"]["token"]}


async def train(recipe, workers=1, slots=1, luck=None):
    """Return each generation's model, and what its gate made of it."""
    async with one_node() as node, ApiClient(node) as api:
        cluster = Cluster(api)
        bundle = await cluster.upload({"game.yaml": GAME % (recipe.has_state, recipe.parallel_games)})
        await cluster.post("/games", {"bundle": bundle})
        await cluster.post("/loop/start", LOOP | recipe.window | {"seed": recipe.seed})
        await Fleet(cluster, workers, slots, luck).play()
        status = await cluster.get("/loop/status?id=toy")
        assert (status["state"], len(status["history"])) == ("done", GENERATIONS)
        return [(entry["model"], entry["promoted"], entry.get("score")) for entry in status["history"]]


RECIPES = st.builds(Recipe, st.integers(0, 1000), st.sampled_from(WINDOWS), st.booleans(), st.sampled_from((1, 64)))


@pytest.mark.timeout(900)
@settings(max_examples=examples(50), phases=(Phase.explicit, Phase.generate))
@given(recipe=RECIPES, workers=st.integers(1, 4), slots=st.sampled_from((1, 2, 8)), luck=st.integers(0, 1000))
@example(recipe=Recipe(1, WINDOWS[1], has_state=True, parallel_games=64), workers=3, slots=1, luck=1)
@example(recipe=Recipe(2, WINDOWS[2], has_state=False, parallel_games=1), workers=2, slots=8, luck=2)
def test_one_seed_trains_the_same_models_on_any_workers_and_through_any_kill(recipe, workers, slots, luck):
    assert asyncio.run(train(recipe, workers, slots, random.Random(luck))) == asyncio.run(train(recipe))


async def test_another_seed_trains_other_models():
    first, second = [await train(Recipe(seed, {}, has_state=True, parallel_games=1)) for seed in (1, 2)]
    assert {model for model, *_ in first}.isdisjoint(model for model, *_ in second)


def test_only_the_items_of_one_batch_change_places():
    ended = [
        "",
        "loop-a.g1.play.100",
        "loop-a.g1.play.20",
        "mine.2",
        "mine.1",
        "loop-a.g1.play.r1.0",
        "loop-a.g1.play.0",
    ]
    assert planned_order(ended) == [0, 6, 2, 1, 3, 4, 5]
