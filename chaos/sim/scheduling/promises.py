"""The scheduler's promises, checked against what a run's workers did.

The limits on shares and waits are a matter of degree. A scheduler that cannot know run times exceeds them in a few
worlds, so look at how many those are, and at ``scorecard.py``, before you change a rule for one.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterator
from enum import StrEnum
from itertools import permutations
from typing import Final

from chaos.sim.scheduling.run import TIME_SPREAD, Lease, Run, Stop
from chaos.sim.scheduling.worlds import DAY_MS, HOUR_MS, LOOPS_OWNER, MINUTE_MS, Jobs, Loop, World

SHARE_TOLERANCE: Final = 0.1
"""Two owners' GPU times may differ by this part of their sum, which is 45 to 55%, and by what cannot be divided."""
TURN_WARM_UPS: Final = 12
WAIT_RUNS_MAX: Final = 8
"""An urgent job starts within this many of the longest run times, and one turn of the engines."""
GAP_RUNS_MAX: Final = 11
"""The same for work that has had its turns, and may first have to make up for them."""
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
        self._first_since_ms: dict[str, int] = {}
        self._reasons_due_ms = self._starts_seen = 0
        self._endless = [loop for loop in world.loops if not loop.has_end]
        lengths_ms = [
            *(jobs.run_ms for jobs in world.jobs),
            *(max(one.item_ms, one.training_ms) for one in world.loops),
        ]
        self._longest_ms = (1 + TIME_SPREAD) * max(lengths_ms)
        self._turn_ms = TURN_WARM_UPS * max((loop.warm_up_ms for loop in world.loops), default=0)
        self._wait_ms_max = WAIT_RUNS_MAX * self._longest_ms + self._turn_ms
        self._gap_ms_max = GAP_RUNS_MAX * self._longest_ms + self._turn_ms

    def check(self) -> dict[Promise, str]:
        """Play the world, and return the first violation of each promise."""
        self.run.play(self._watch)
        self._note(Promise.SHARES, self._unequal_shares())
        self._note(Promise.STARTS, self._late_starts())
        self._note(Promise.STARTS, self._stalled_loops())
        self._note(Promise.STOPS, self._vain_stops())
        self._note(Promise.PAYS, self._unpaid_stops())
        return self._violations

    def _watch(self) -> None:
        self._assert_limits()
        self._note(Promise.NO_IDLE_GPU, self._idle_gpus())
        self._note(Promise.STARTS, self._starved_jobs())
        self._note(Promise.STOPS, self._vain_starts())
        self._note(Promise.REASON, self._wrong_reasons())

    def _assert_limits(self) -> None:
        """These hold in every world."""
        run = self.run
        for worker, leases in run.running.items():
            machine = run.machines[worker]
            assert len(leases) <= run.slots_of(worker), f"{worker} has too few slots"
            assert sum(lease.gpus for lease in leases) <= machine.gpus, f"{worker} has too few GPUs"
            assert sum(lease.cpus for lease in leases) <= machine.cpus, f"{worker} has too few CPUs"
        counts = Counter(lease.owner for leases in run.running.values() for lease in leases if not lease.is_copy)
        for owner, quota in self._world.quotas.items():
            assert counts[owner] <= quota, f"{owner} exceeds its quota"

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
        if len(set(world.machines)) > 1 or any(work.from_ms for work in steady) or not self._is_unrestricted():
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

    def _is_unrestricted(self) -> bool:
        """Return whether only the shares keep anybody from using all GPUs all the time."""
        world = self._world
        if world.commands or world.preempt_margin or any(loop.max_lag == 0 or loop.play_cpus for loop in world.loops):
            return False
        has_one_model = len({model for machine in world.machines for model in machine.models}) == 1
        if any(machine.slots for machine in world.machines) and any(jobs.gpus < 1 for jobs in world.jobs):
            return False  # What takes a GPU's last slot counts as holding that GPU.
        return has_one_model and not any(jobs.cpus for jobs in world.jobs if jobs.is_backlog)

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
            if waited_ms > self._wait_ms_max and not (self._is_behind_own_work(jobs) or self._is_preempted(jobs)):
                yield f"{jobs} waited {waited_ms // MINUTE_MS} minutes"
        is_long = world.span_ms > DAY_MS
        trainings = Counter(lease.work for lease in history.starts if lease.work_type == "training")
        for loop in world.loops:
            if loop.generation_ms and history.gpu_ms[loop] > 4 * loop.generation_ms * (trainings[loop] + 1):
                yield f"{loop.name} has had only {trainings[loop]} trainings"
            if loop.has_end and not trainings[loop] and (history.gpu_ms[loop] > 1.5 * loop.generation_ms or is_long):
                yield f"{loop.name} has not finished its first round"

    def _stalled_loops(self) -> Iterator[str]:
        """At a quota, the leases go to the most urgent work."""
        urgent = (jobs for jobs in self._world.jobs if jobs.is_backlog and jobs.priority > Jobs("", 0).priority)
        is_outranked = LOOPS_OWNER in self._world.quotas and any(jobs.owner == LOOPS_OWNER for jobs in urgent)
        for loop in () if is_outranked else self._world.loops:
            until_ms, gap_ms = loop.from_ms, 0
            for lease in (one for one in self.run.history.starts if one.work == loop):
                gap_ms, until_ms = max(gap_ms, lease.start_ms - until_ms), max(until_ms, lease.end_ms or 0)
            if (gap_ms := max(gap_ms, self._world.span_ms - until_ms)) > self._gap_ms_max:
                yield f"{loop.name} ran nothing for {gap_ms // MINUTE_MS} minutes"

    def _is_preempted(self, jobs: Jobs) -> bool:
        """A backlog, or a loop with an end, may preempt a job for ever."""
        margin = self._world.preempt_margin if jobs.has_checkpoints else 0
        priorities = [other.priority for other in self._world.jobs if other.is_backlog]
        priorities += [Jobs("", 0).priority for loop in self._world.loops if loop.has_end]
        return any(0 < margin <= priority - jobs.priority for priority in priorities)

    def _is_behind_own_work(self, jobs: Jobs) -> bool:
        others = (one for one in self._world.jobs if one.owner == jobs.owner and one != jobs)
        return any(one.priority >= jobs.priority and (one.is_backlog or one.count > 1) for one in others)

    def _taker_of(self, stop: Stop) -> Lease | None:
        """Return the work that the stop names, or an item like it, if that has got the engine's place or its lease."""
        named = stop.why.removeprefix(FOR_OTHER_WORK)
        jobs, until_ms = self.run.history.added.get(named), stop.at_ms + 2 * self._world.report_ms
        for lease in self.run.history.starts:
            is_in_place = lease.worker == stop.engine.worker or lease.owner == LOOPS_OWNER in self._world.quotas
            if is_in_place and stop.at_ms <= lease.start_ms <= until_ms:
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
        places_for_cpus = sum(not machine.slots or machine.slots > machine.gpus for machine in world.machines)
        is_scarce = LOOPS_OWNER in world.quotas or world.limits or any(jobs.cpus for jobs in world.jobs)
        is_scarce = is_scarce or any(loop.play_cpus for loop in world.loops)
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
            elif not taker.gpus and places_for_cpus >= taker.members and not is_scarce:
                yield f"{when}, an engine was stopped for work without a GPU"

    # -- at any moment -----------------------------------------------------------------------------------------

    def _vain_starts(self) -> Iterator[str]:
        """Nothing starts only to be stopped for work that was already waiting.

        An engine may fill the wait of a larger job, however short that turns out to be.
        """
        run, started = self.run, self.run.history.starts[self._starts_seen :]
        self._starts_seen += len(started)
        for lease in started:
            self._announced_ms.pop(lease.work_id, None)
        for_jobs = (
            one for one in run.leader.tables.logged_reservations if one.item in run.waiting and len(one.workers) == 1
        )
        stops = {one.stops: one.item for one in for_jobs}
        has_stopped = any(run.now_ms - stop.at_ms <= self._world.exit_ms for stop in run.history.stops[-1:])
        for lease in started if len(started) == 1 and not has_stopped and not self._is_disturbed(run.now_ms) else ():
            if (work_id := stops.get((lease.token,))) is not None and not self._is_new(work_id):
                if run.waiting[work_id].gpus <= lease.gpus:
                    yield f"{lease.work_id} started on {lease.worker}, and is at once to stop for {work_id}"
            elif lease.end_ms == lease.start_ms and lease.is_resumed:
                yield f"{lease.work_id} resumed on {lease.worker}, and was preempted at once"

    def _is_new(self, work_id: str) -> bool:
        return self.run.leader.tables.items[work_id].spec.created_wall_ms == self.run.now_ms

    def _idle_gpus(self) -> Iterator[str]:
        run, reserved = self.run, self.run.leader.reserved_workers()
        if run.history.empty_claims:
            yield "a worker was woken, and got nothing"
        for worker in run.machines:
            free = len(run.free_cards(worker))
            if worker in run.restricted or len(run.running[worker]) >= run.slots_of(worker):
                free = 0
            if not reserved.get(worker) or free < 1:
                self._idle_since_ms.pop(worker, None)
            if free < 1 or run.now_ms < run.busy_until_ms.get(worker, 0):
                continue
            playing = [loop for loop in run.playing_loops() if self._has_room(worker, loop)]
            if reserved.get(worker):
                since_ms = self._idle_since_ms.setdefault(worker, run.now_ms)
                if run.now_ms - since_ms > 2 * MINUTE_MS + 4 * self._world.report_ms:
                    yield f"{worker} has been about to start its reserved item since minute {since_ms // MINUTE_MS}"
            elif any(loop.warm_up_ms or worker not in reserved for loop in playing):
                yield f"{worker} has {free} free GPUs beside a loop"
            elif worker not in reserved and not self._awaits_large_training(worker):
                for work_id, jobs in run.waiting.items():
                    if jobs.members == 1 and jobs.gpus and self._has_room(worker, jobs):
                        if (jobs.is_backlog or not reserved) and run.leader.tables.items[work_id].is_ready:
                            yield f"{worker} has {free} free GPUs beside {work_id}"

    def _awaits_large_training(self, worker: str) -> bool:
        """Return whether a round's last games run, and its training needs more of the worker than they leave."""
        run, playing = self.run, list(self.run.playing_loops())
        last = (one.work for leases in run.running.values() for one in leases if one.work_type == "selfplay")
        ending = (one for one in last if isinstance(one, Loop) and (one.has_end or one.max_lag == 0))
        gpus = run.machines[worker].gpus
        return any(one not in playing and one.play_gpus < one.training_gpus <= gpus for one in ending)

    def _has_room(self, worker: str, work: Jobs | Loop) -> bool:
        """A submitter with a quota has none while it runs or uploads all that it may, or has other work waiting."""
        run, world = self.run, self._world
        if isinstance(work, Jobs):
            owner, work_type, gpus, cpus = work.owner, "job", work.gpus, work.cpus
        else:
            owner, work_type, gpus, cpus = LOOPS_OWNER, "selfplay", work.play_gpus, work.play_cpus
        if owner in world.quotas:
            leases = run.leader.tables.indexes.leased_of.get("" if owner == LOOPS_OWNER else owner, 0)
            kept = [jobs.members for jobs in set(run.waiting.values()) if jobs.owner == owner and jobs != work]
            kept += [1 for loop in run.loops.values() if owner == LOOPS_OWNER and (loop != work or loop.generation_ms)]
            if leases + sum(kept) >= world.quotas[owner]:
                return False
        if run.leader.tables.indexes.held_types.get((worker, work_type), 0) >= world.limits.get(work_type, math.inf):
            return False
        if cpus and cpus + sum(lease.cpus for lease in run.running[worker]) > run.machines[worker].cpus:
            return False
        models = run.machines[worker].models
        if work.model and len(set(models)) > 1 and any(not lease.has_known_model for lease in run.running[worker]):
            return False
        return len(run.free_cards(worker, work.model)) >= gpus

    def _first_jobs(self) -> dict[Jobs, str]:
        """Return the oldest waiting job of each kind."""
        return {
            jobs: work_id for work_id, jobs in sorted(self.run.waiting.items(), key=lambda one: -_number_of(one[0]))
        }

    def _starved_jobs(self) -> Iterator[str]:
        """An owner's first job must start, however long its backlog is."""
        first: dict[str, str] = {}
        for jobs, work_id in sorted(self._first_jobs().items(), key=lambda one: (-one[0].priority, _number_of(one[1]))):
            first.setdefault(jobs.owner, work_id)
        now_ms = self.run.now_ms
        self._first_since_ms = {work_id: self._first_since_ms.get(work_id, now_ms) for work_id in first.values()}
        for work_id, since_ms in self._first_since_ms.items():
            if now_ms - since_ms > self._gap_ms_max and not self._is_preempted(self.run.waiting[work_id]):
                yield f"{work_id} has been its owner's first job since minute {since_ms // MINUTE_MS}"

    def _wrong_reasons(self) -> Iterator[str]:
        """A backlog's reasons are checked once in a while, because each takes as long as a pass."""
        run, is_due = self.run, self.run.now_ms >= self._reasons_due_ms
        self._announced_ms = {name: at_ms for name, at_ms in self._announced_ms.items() if name in run.waiting}
        if is_due:
            self._reasons_due_ms = run.now_ms + 2 * self._world.report_ms
        for jobs, work_id in self._first_jobs().items():
            if jobs.count != 1 and not is_due:
                continue
            why = run.leader.why(work_id)
            is_about_another = "which goes first" in why
            is_stopping = "for it: it takes the place" in why
            if ("next claim" in why and not is_about_another) or is_stopping:
                self._announced_ms.setdefault(work_id, run.now_ms)
            since_ms = self._announced_ms.get(work_id, run.now_ms)
            if not run.history.disturbances_ms:
                if run.now_ms - since_ms > 3 * self._world.report_ms:
                    yield f"{work_id} was to start soon in minute {since_ms // MINUTE_MS}, and now: {why}"
                if "is next" in why and any(self._has_free_slot(worker, jobs) for worker in run.machines):
                    yield f"no claim gets {work_id}, but {why}"
            if "reserved for" in why and not any(worker in why for worker in run.leader.reserved_workers()):
                yield f"the log has no such reservation: {why}"

    def _has_free_slot(self, worker: str, jobs: Jobs) -> bool:
        run = self.run
        return run.machines[worker].suits(jobs.gpus, jobs.model) and len(run.running[worker]) < run.slots_of(worker)


def _number_of(work_id: str) -> int:
    return int(work_id.removeprefix("job-"))
