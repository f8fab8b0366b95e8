"""The scheduler's six promises, checked against what a run's workers did."""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterator
from enum import StrEnum
from itertools import permutations
from typing import Final

from chaos.sim.scheduling.run import STEP_MS, TIME_SPREAD, Lease, Run, Stop
from chaos.sim.scheduling.worlds import HOUR_MS, LOOPS_OWNER, MINUTE_MS, Jobs, Loop, World

SHARE_TOLERANCE: Final = 0.1
"""Two owners' GPU times may differ by this part of their sum, which is 45 to 55%, and by what cannot be divided."""
TURN_WARM_UPS: Final = 12
WAIT_RUNS_MAX: Final = 8
"""An urgent job starts within this many of the longest run times, and one turn of the engines."""
ENGINE_LOSS_MAX: Final = 0.1
FOR_OTHER_WORK: Final = "its slot goes to "


class Promise(StrEnum):
    SHARES = "shares are resource time"
    STARTS = "whatever the fleet could run, starts"
    STOPS = "a stop is for something"
    NO_IDLE_GPU = "no GPU idles beside work that it could do"
    PAYS = "whoever causes a stop pays for it"
    REASON = "one reason"


class Checker:
    def __init__(self, world: World, seed: int = 0) -> None:
        self.run, self._world = Run(world, seed), world
        self._violations: dict[Promise, str] = {}
        self._idle_since_ms: dict[str, int] = {}
        self._announced_ms: dict[str, int] = {}
        self._endless = [loop for loop in world.loops if not loop.has_end]
        lengths_ms = [
            *(jobs.run_ms for jobs in world.jobs),
            *(max(one.item_ms, one.training_ms) for one in world.loops),
        ]
        self._longest_ms = (1 + TIME_SPREAD) * max(lengths_ms)
        self._turn_ms = TURN_WARM_UPS * max((loop.warm_up_ms for loop in world.loops), default=0)

    def check(self) -> dict[Promise, str]:
        """Play the world, and return the first violation of each promise."""
        self.run.play(self._watch)
        self._note(Promise.SHARES, self._unequal_shares())
        self._note(Promise.STARTS, self._late_starts())
        self._note(Promise.STOPS, self._vain_stops())
        self._note(Promise.PAYS, self._unpaid_stops())
        return self._violations

    def _watch(self) -> None:
        self._note(Promise.NO_IDLE_GPU, self._idle_gpus())
        self._note(Promise.REASON, self._wrong_reasons())

    def _note(self, promise: Promise, violations: Iterator[str]) -> None:
        for violation in violations:
            self._violations.setdefault(promise, f"minute {self.run.now_ms // MINUTE_MS}: {violation}")

    def _is_disturbed(self, from_ms: int) -> bool:
        return any(abs(at_ms - from_ms) <= 3 * self._world.report_ms for at_ms in self.run.history.disturbances_ms)

    # -- shares ------------------------------------------------------------------------------------------------

    def _charged_ms(self) -> defaultdict[Jobs | Loop, float]:
        """Return the GPU time of each, with the games that its stops lost and without those that it lost."""
        charged = self.run.history.gpu_ms.copy()
        for stop in self.run.history.stops:
            if (taker := self._taker_of(stop)) is not None:
                charged[taker.work] += stop.lost_ms
                charged[stop.engine.work] -= stop.lost_ms
        return charged

    def _weights(self) -> dict[str, int]:
        """Return the weights of the owners who want GPUs all the time."""
        weights = {jobs.owner: jobs.weight for jobs in self._world.jobs if jobs.is_backlog and jobs.gpus}
        return weights | ({LOOPS_OWNER: 10} if self._endless else {})

    def _unequal_shares(self) -> Iterator[str]:
        """Beside larger items, small ones also get the GPUs that are left over, which is no unfairness."""
        world, weights, charged = self._world, self._weights(), self._charged_ms()
        steady: list[Jobs | Loop] = [*(jobs for jobs in world.jobs if jobs.is_backlog), *world.loops]
        if len(set(world.machines)) > 1 or any(work.from_ms for work in steady):
            return
        sizes = [*(jobs.gpus * jobs.members for jobs in world.jobs), *(loop.training_gpus for loop in world.loops)]
        undivided_ms = max(sizes) * max(self._longest_ms, self._turn_ms)
        of_owners: defaultdict[str, float] = defaultdict(float)
        for work, used_ms in charged.items():
            owner = work.owner if isinstance(work, Jobs) else LOOPS_OWNER
            if owner in weights:
                of_owners[owner] += used_ms * 10 / weights[owner]
        for used in ({owner: of_owners[owner] for owner in weights}, {one.name: charged[one] for one in self._endless}):
            for more, less in permutations(used, 2):
                if used[more] - used[less] > SHARE_TOLERANCE * (used[more] + used[less]) + undivided_ms:
                    yield f"for its weight, {less} got {used[less] / used[more]:.0%} of the GPU time of {more}"

    def _unpaid_stops(self) -> Iterator[str]:
        charged, weights = self._charged_ms(), self._weights()
        of_loops_ms = sum(charged[loop] for loop in self._world.loops)
        for jobs in self._world.jobs:
            if jobs.every_ms and jobs.owner not in weights and self._world.loops:
                if charged[jobs] > (1 + 2 * SHARE_TOLERANCE) * of_loops_ms + self._turn_ms:
                    yield f"{jobs.owner} cost {charged[jobs] / HOUR_MS:.1f} h, loops got {of_loops_ms / HOUR_MS:.1f}"

    # -- starts and stops --------------------------------------------------------------------------------------

    def _late_starts(self) -> Iterator[str]:
        history, world = self.run.history, self._world
        first_ms = {lease.work: lease.start_ms for lease in reversed(history.starts)}
        for jobs in world.jobs:
            waited_ms = first_ms.get(jobs, world.span_ms) - jobs.from_ms
            if waited_ms > WAIT_RUNS_MAX * self._longest_ms + self._turn_ms:
                yield f"{jobs} waited {waited_ms // MINUTE_MS} minutes"
        trainings = Counter(lease.work for lease in history.starts if lease.work_type == "training")
        for loop in world.loops:
            if loop.generation_ms and history.gpu_ms[loop] > 4 * loop.generation_ms * (trainings[loop] + 1):
                yield f"{loop.name} has had only {trainings[loop]} trainings"
            if loop.has_end and not trainings[loop]:
                yield f"{loop.name} has not finished its first round"

    def _taker_of(self, stop: Stop) -> Lease | None:
        """Return the work that the stop names, or an item like it, if that has started in the engine's place."""
        named = stop.why.removeprefix(FOR_OTHER_WORK)
        jobs, until_ms = self.run.history.added.get(named), stop.at_ms + 2 * self._world.report_ms
        for lease in self.run.history.starts:
            if lease.worker == stop.engine.worker and stop.at_ms <= lease.start_ms <= until_ms:
                if isinstance(lease.work, Jobs):
                    is_named = jobs is not None and lease.owner == jobs.owner and lease.gpus == jobs.gpus
                elif named.startswith("the next "):
                    is_named = named.endswith(f"{lease.work_type} item of {lease.work.name}_2p")
                else:
                    is_named = jobs is None and not (lease.is_engine and lease.work == stop.engine.work)
                if is_named:
                    return lease
        return None

    def _vain_stops(self) -> Iterator[str]:
        world = self._world
        has_room_for_cpus = any(not machine.slots or machine.slots > machine.gpus for machine in world.machines)
        played_ms = sum(self.run.history.gpu_ms[loop] for loop in world.loops)
        lost_ms = sum(stop.lost_ms for stop in self.run.history.stops if "the next selfplay" in stop.why)
        if lost_ms > ENGINE_LOSS_MAX * played_ms + self._turn_ms / 4:
            yield f"self-play lost {lost_ms / played_ms:.0%} of its time by stops for other self-play"
        for stop in self.run.history.stops:
            is_checked = stop.at_ms < world.span_ms - 2 * world.report_ms and not self._is_disturbed(stop.at_ms)
            if not stop.why.startswith(FOR_OTHER_WORK) or not is_checked:
                continue
            when, taker = f"on {stop.engine.worker} in minute {stop.at_ms // MINUTE_MS}", self._taker_of(stop)
            if taker is None:
                yield f"{when}, {stop.why}, which did not start there"
            elif taker.is_engine and taker.work == stop.engine.work:
                yield f"{when}, an engine was stopped for one like it"
            elif not taker.gpus and has_room_for_cpus:
                yield f"{when}, an engine was stopped for work without a GPU"

    # -- at any moment -----------------------------------------------------------------------------------------

    def _idle_gpus(self) -> Iterator[str]:
        run, reserved = self.run, self.run.leader.reserved_workers()
        if run.history.empty_claims:
            yield "a worker was woken, and got nothing"
        has_loop_work = any(not loop.has_end for loop in run.loops.values()) or run.has_ready_games()
        for worker, machine in run.machines.items():
            free = machine.gpus - sum(math.ceil(lease.gpus) for lease in run.running[worker])
            if worker in run.restricted or len(run.running[worker]) >= run.slots_of(worker):
                free = 0
            has_engines = any(loop.warm_up_ms for loop in run.loops.values())
            if not reserved.get(worker) or free < 1:
                self._idle_since_ms.pop(worker, None)
            is_between_stages = run.now_ms < run.stage_end_ms.get(worker, -STEP_MS) + STEP_MS
            if free < 1 or is_between_stages:
                continue
            if reserved.get(worker):
                since_ms = self._idle_since_ms.setdefault(worker, run.now_ms)
                if run.now_ms - since_ms > 2 * MINUTE_MS + 4 * self._world.report_ms:
                    yield f"{worker} has been about to start its reserved item since minute {since_ms // MINUTE_MS}"
            elif has_engines or (has_loop_work and worker not in reserved):
                yield f"{worker} has {free} free GPUs beside a loop"
            elif worker not in reserved:
                for work_id, jobs in run.waiting.items():
                    fits = jobs.members == 1 and 0 < jobs.gpus <= free and jobs.model in ("", machine.model)
                    if fits and (jobs.is_backlog or not reserved):
                        yield f"{worker} has {free} free GPUs beside {work_id}"

    def _wrong_reasons(self) -> Iterator[str]:
        run = self.run
        waiting = [work_id for work_id, jobs in run.waiting.items() if jobs.count == 1]
        self._announced_ms = {work_id: at_ms for work_id, at_ms in self._announced_ms.items() if work_id in waiting}
        for work_id in waiting:
            why = run.leader.why(work_id)
            if "is next" in why or "next claim" in why or "for it: it takes the place" in why:
                self._announced_ms.setdefault(work_id, run.now_ms)
            since_ms = self._announced_ms.get(work_id, run.now_ms)
            if run.now_ms - since_ms > 3 * self._world.report_ms and not run.history.disturbances_ms:
                yield f"{work_id} was to start soon in minute {since_ms // MINUTE_MS}, and now: {why}"
            if "reserved for" in why and not any(worker in why for worker in run.leader.reserved_workers()):
                yield f"the log has no such reservation: {why}"
