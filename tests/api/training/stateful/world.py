"""A cluster with its fleet and its user, which plays a story and checks that the runs advance.

A *story* is a list of steps. A step is the name of an action, its arguments, and the rounds that the fleet then plays.
"""

from collections import Counter
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

from tests.api.fake_node import ApiClient, one_node
from tests.api.training.stateful import truth
from tests.api.training.stateful.actions import User
from tests.api.training.stateful.advice import Reader
from tests.api.training.stateful.cluster import Cluster, Refused, Violation, require
from tests.api.training.stateful.fleet import Fleet
from tests.api.training.stateful.ledger import Ledger, Loop
from tests.waiting import HANG_S

CHECKS = ("check_all_advance", "check_others_advance")
HEALTHY_GENERATIONS = 8
"""Enough for a milestone, and for generations after it."""
HEALTHY_ROUNDS_MAX = 2000
TRAININGS = 2
"""A loop advances if it trains so often. The first may only use up games from before."""
LOOK_ROUNDS = 4
"""A user looks at a loop that has not trained for so many rounds."""
PATIENCE_ROUNDS = 60
"""After so many rounds without a training, the status must have given advice."""
IDLE_S = 3600
"""This much more time passes in a round in which no worker has anything to do."""
ADVICE_MAX = 5
NO_REASON_TO_STAND = ("items_failing", "games_wasted", "games_worn_out", "lineage_mixed", "lineage_restarted")
"""Problems of loops that advance all the same. Their advice would hide a standstill."""
OF_THE_TEST = ("files_unchecked",)
"""The played workers store no files, and nothing checks them."""


@dataclass
class Wait:
    """A loop that has yet to show that it advances."""

    loop: Loop
    goal: int
    trainings: int
    rounds: int = 0
    followed: list = field(default_factory=list)


class World:
    def __init__(self, api):
        self.cluster, self.ledger = Cluster(api), Ledger()
        self.fleet = Fleet(self.cluster, self.ledger)
        self.user = User(self.cluster, self.ledger, self.fleet)
        self._reader = Reader(self.cluster, self.ledger, self.fleet, self.user)
        self.counts = Counter()

    async def take(self, name, arguments, rounds):
        await self.cluster.pass_time(1)  # So that an item's time tells under which settings it was created.
        self.fleet.log.append(f"{name} {arguments}")
        try:
            await getattr(self if name.startswith("check_") else self.user, name)(**arguments)
            self.counts[name] += 1
        except Refused as refusal:
            if name.startswith("check_"):
                raise
            self.fleet.log.append(f"refused: {refusal}")
        for _ in range(rounds):
            await self.fleet.play_round()

    async def check_all_advance(self):
        """Once the faults stop, each loop trains again, or its status says why not and the advice works."""
        await self.fleet.stop_faults()
        await self._see_advance(list(self.ledger.loops.values()))
        for run in self.ledger.runs.values():
            run.is_hurt = False
        self.cluster.check_state()
        if not any(game.loses_on_points for game in self.fleet.versions.values()):
            for loop in self.ledger.loops.values():
                if not loop.is_cancelled:
                    truth.check_gates(self.ledger, await self.user.status_of(loop))

    async def check_healthy_loop(self):
        """A loop without a fault raises no problem, is found to gain, and its matches keep to their share."""
        [loop] = self.ledger.loops.values()
        for number in range(HEALTHY_ROUNDS_MAX):
            await self.fleet.play_round()
            if number % LOOK_ROUNDS:
                continue
            await self.cluster.rate()
            problems = [row for row in (await self.cluster.get("/problems"))["items"] if row["kind"] not in OF_THE_TEST]
            require(not problems, "a healthy story raises a problem", problems)
            status = await self.user.status_of(loop)
            truth.check_gates(self.ledger, status)
            progress = await self.cluster.get(f"/training/progress?config={loop.run.key}")
            require(progress["verdict"]["answer"] != "No", "a run that gains reads No", progress["verdict"])
            if status["state"] == "done" or loop.trainings > HEALTHY_GENERATIONS:
                truth.check_measured(loop, progress)
                truth.check_cost(loop)
                return
        raise Violation("a healthy loop stands still", status)

    async def check_others_advance(self):
        """While the programs of some runs go on failing, the loops of the other runs advance."""
        await self.fleet.repair_machines()
        faulty = {key for key, _ in self.fleet.faults}
        loops = self.ledger.loops.values()
        healthy = [loop for loop in loops if faulty.isdisjoint((loop.run.key, (loop.run.source or loop.run).key))]
        await self._see_advance(healthy if faulty else [])

    async def _see_advance(self, loops):
        waits = [Wait(loop, loop.trainings + TRAININGS, loop.trainings) for loop in loops]
        while waits := [wait for wait in waits if not await self._has_advanced(wait)]:
            played = len(self.fleet.log)
            await self.fleet.play_round()
            if self.fleet.is_idle and played == len(self.fleet.log):
                await self.cluster.pass_time(IDLE_S)

    async def _has_advanced(self, wait):
        """Look at the loop if it is time to, and follow the advice about it."""
        loop = wait.loop
        if loop.is_cancelled or loop.trainings >= wait.goal:
            return True
        if loop.trainings > wait.trainings:
            wait.trainings, wait.rounds, wait.followed = loop.trainings, 1, []
        wait.rounds += 1
        if wait.rounds % LOOK_ROUNDS != 1:
            return False
        status = await self.user.status_of(loop)
        if status["state"] == "done":
            return True
        require(status["state"] != "cancelled", "a loop is cancelled that nobody cancelled", status)
        if status["state"] in ("failed", "paused") or wait.rounds > LOOK_ROUNDS:
            if status["state"] == "failed" and self._is_replaced(loop):
                return True
            await self._follow_advice(wait, status)
        return False

    def _is_replaced(self, loop):
        return [other for other in self.ledger.loops.values() if other.run is loop.run][-1] is not loop

    async def _follow_advice(self, wait, status):
        loop = wait.loop
        texts = await self._explanations(loop, status, is_last_look=wait.rounds > PATIENCE_ROUNDS)
        self._check_blame(loop, status, texts)
        for text in texts:
            if text not in wait.followed[-1:] or wait.rounds > PATIENCE_ROUNDS or status["state"] != "running":
                await self.cluster.pass_time(1)
                if await self._reader.follow(loop, text):
                    self.fleet.log.append(f"followed: {text}")
                    self.counts["advice"] += 1
                    wait.followed.append(text)
                    wait.rounds = 1
                    require(len(wait.followed) <= ADVICE_MAX, "the advice does not work", wait.followed)
                    return
        if wait.rounds > PATIENCE_ROUNDS:
            rule = "a loop stands still without advice" if texts else "a loop stands still without a reason"
            raise Violation(rule, f"{loop.id} ({loop.run.key}) is {status['state']} at {status.get('step')}: {texts}")

    async def _explanations(self, loop, status, *, is_last_look):
        """Return what the loop's status and the list of problems say about it."""
        problems = (await self.cluster.get("/problems"))["items"]
        for problem in problems:
            require(problem["kind"] != "check_failed", "a check for problems fails", problem["cause"])
        subjects = (loop.id, loop.run.key, (loop.run.source or loop.run).key)
        problems = [row for row in problems if row["subject"] in subjects and row["kind"] not in NO_REASON_TO_STAND]
        if not is_last_look:
            # Two trainers of one run usually both advance. But one's promotions can keep the other's gate from ending.
            problems = [row for row in problems if row["kind"] != "lineage_shared"]
        texts = [f"{problem['cause']}; {problem['fix']}" for problem in problems]
        if status.get("why"):
            texts.append(status["why"])
        if loop.is_paused:
            texts.append(f"its user has paused it, and runs ringraft loop resume {loop.id}")
        return texts

    def _check_blame(self, loop, status, texts):
        """Only a run's own faults, or those of the run whose games it needs, may stop it."""
        if loop.run.is_hurt or loop.run.source is not None:
            return
        require(status["state"] != "failed", "a loop fails without a fault of its own", texts)
        require(not any("quarantine" in text for text in texts), "a run is stopped by another's fault", texts)


@asynccontextmanager
async def new_world():
    # A request's deadline is on the real clock, which must not decide a story on a busy machine.
    timeouts = {"http.request_timeout_s": HANG_S, "http.request_timeout_max_s": HANG_S}
    async with one_node(**timeouts) as node, ApiClient(node) as api:
        world = World(api)
        await world.fleet.repair_machines()
        yield world


async def play(story, log=None):
    """Take the steps of a story, and then check that all loops advance. Raises Violation."""
    async with new_world() as world:
        world.fleet.log = [] if log is None else log
        for step in story:
            await world.take(*step)
        await world.take("check_all_advance", {}, 0)
