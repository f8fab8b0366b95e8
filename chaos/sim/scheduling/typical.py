"""The scorecard's worlds: what a few people typically do on 1 to 12 machines.

Each person has a main *persona*: an endless backlog, sweeps, jobs for whole machines and gangs, or quick single jobs.
The order of the draws is fixed, because the recorded rows depend on it.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Any, Final, NamedTuple

from chaos.sim.scheduling.worlds import HOUR_MS, MINUTE_MS, Jobs, Loop, Machine, World

FLEETS: Final = ("1 GPU", "1x4", "3-6", "1x4", "3-6")
LARGE_FROM: Final = 5000
"""The seeds from here on have 10 to 12 machines."""
LOOP_MIXES: Final = {
    (): 15,
    ("engines",): 42,
    ("engines", "engines"): 13,
    ("rounds",): 15,
    ("lag0",): 5,
    ("engines", "rounds"): 10,
}
SIDE_PERSONAS: Final = {"quick": 0.4, "big": 0.3, "cpu": 0.25}
"""How likely a person has each of these besides."""


class Scenario(NamedTuple):
    world: World
    personas: Mapping[Jobs, str]
    fleet: str
    loops: str
    """Labels, by which a table can group its rows."""


def draw_typical(seed: int) -> Scenario:
    return _Drawer(seed).draw()


class _Drawer:
    def __init__(self, seed: int, engines_per_gpu: int = 1) -> None:
        self._engines_per_gpu = engines_per_gpu
        self._rng = rng = random.Random(f"{seed} scorecard")
        self._fleet = "10-12" if seed >= LARGE_FROM else FLEETS[seed % len(FLEETS)]
        count = {"3-6": rng.choice((3, 3, 3, 4, 4, 5, 6)), "10-12": rng.randint(10, 12)}.get(self._fleet, 1)
        sizes = {"1 GPU": [1], "1x4": [4]}.get(self._fleet) or [rng.choice((1, 1, 2, 2, 4)) for _ in range(count)]
        if count > 1 and rng.random() < 0.5:
            sizes = [rng.choice((1, 2, 4) if count == 3 else (1, 2))] * count
        self._models = ("A100", "H100") if count > 1 and rng.random() < 0.3 else ("A100",)
        spare_slots = rng.choice((1, 2, 2, 6))
        self._machines = tuple(
            Machine(size, rng.choice(self._models), engines_per_gpu * size + spare_slots, 8 * size) for size in sizes
        )
        self._sizes, self._gpus = sizes, sum(sizes)
        self._span_ms = (48 if self._fleet == "1 GPU" else 24) * HOUR_MS

    def draw(self) -> Scenario:
        rng = self._rng
        [kinds] = rng.choices(list(LOOP_MIXES), list(LOOP_MIXES.values()))
        if self._engines_per_gpu > 1:
            kinds = ("engines",) * max(1, len(kinds))
        loops = tuple(self._draw_loop(f"game{number}", kind) for number, kind in enumerate(kinds))
        personas = {}
        for number in range(rng.choice((2, 3, 3)) - bool(loops)):
            base = Jobs(f"user{number}", 0, weight=rng.choice((10, 10, 10, 20)))
            main = rng.choice(("sweep", "backlog") if number == 0 else ("sweep", "backlog", "big", "quick"))
            sides = [side for side, chance in SIDE_PERSONAS.items() if side != main and rng.random() < chance]
            for persona in (main, *sides):
                for jobs in self._draw_jobs(persona, base):
                    # Nobody queues a large job behind their own endless backlog.
                    personas[replace(jobs, priority=60) if (main, persona) == ("backlog", "big") else jobs] = persona
        world = World(self._machines, tuple(personas), loops, self._span_ms, 10 * MINUTE_MS)
        return Scenario(world, personas, self._fleet, "+".join(kinds) or "none")

    def _draw_loop(self, name: str, kind: str) -> Loop:
        rng, training_gpus = self._rng, self._draw_fitting(1, 1, 1, 1, 2, 4)
        generation_ms = int(rng.choice((1, 2, 3)) * max(1, self._gpus / 2)) * HOUR_MS
        loop = Loop(name, 20 * MINUTE_MS, 0, int(training_gpus), rng.choice((10, 20, 45)) * MINUTE_MS, generation_ms)
        if kind == "rounds":
            return replace(loop, has_end=True)
        loop = replace(loop, warm_up_ms=rng.choice((5, 10, 10, 20)) * MINUTE_MS, play_cpus=rng.choice((0, 4)))
        if self._engines_per_gpu > 1:
            loop = replace(loop, play_gpus=1 / self._engines_per_gpu)
        return replace(loop, max_lag=0) if kind == "lag0" else loop

    def _draw_jobs(self, persona: str, base: Jobs) -> list[Jobs]:
        rng = self._rng
        if persona == "quick":
            jobs = replace(base, run_ms=rng.choice((3, 10, 20)) * MINUTE_MS, gpus=rng.choice((0.25, 1, 1)), priority=70)
            return [replace(jobs, count=1, from_ms=at_ms) for at_ms in self._arrivals(rng.choice((1.5, 3, 6)))]
        if persona == "big":
            jobs = replace(base, run_ms=rng.choice((1, 2, 4)) * HOUR_MS, priority=rng.choice((50, 60)))
            jobs = replace(jobs, **self._draw_large())
            return [replace(jobs, count=1, from_ms=at_ms) for at_ms in self._arrivals(rng.choice((8, 12)))]
        if persona == "cpu":
            jobs = replace(base, run_ms=rng.choice((20, 60)) * MINUTE_MS, gpus=0, cpus=rng.choice((1, 2, 4)))
            return [replace(jobs, count=rng.randint(4, 20), from_ms=at_ms) for at_ms in self._arrivals(12)]
        run_ms = rng.choice((20, 60, 120, 360) if self._gpus <= 4 else (60, 120, 120, 360)) * MINUTE_MS
        size = self._draw_fitting(0.5, 1, 1, 1, 2)
        jobs = replace(base, run_ms=run_ms, gpus=size, cpus=rng.choice((0, 0, int(6 * size))))
        if len(self._models) > 1 and rng.random() < 0.4:
            jobs = replace(
                jobs, model=rng.choice([machine.model for machine in self._machines if machine.gpus >= size])
            )
        if persona == "backlog":
            if rng.random() < 0.25:
                jobs = replace(jobs, model="", cpus=0, run_ms=max(run_ms, HOUR_MS), **self._draw_large())
            return [replace(jobs, from_ms=rng.choice((0, 0, rng.randrange(12 * HOUR_MS))))]
        sweeps = []
        for at_ms in self._arrivals(10):
            fleet_ms = rng.choice((1, 2, 5)) * HOUR_MS * self._gpus
            sweeps.append(replace(jobs, count=max(2, round(fleet_ms / run_ms / size)), from_ms=at_ms))
        return sweeps

    def _arrivals(self, mean_hours: float) -> Iterator[int]:
        rate = 1 / (mean_hours * HOUR_MS)
        at_ms = self._rng.expovariate(rate) / 2
        while at_ms < self._span_ms - 4 * HOUR_MS:
            yield int(at_ms)
            at_ms += self._rng.expovariate(rate)

    def _draw_fitting(self, *sizes: float) -> float:
        return self._rng.choice([size for size in sizes if size <= max(self._sizes)])

    def _draw_large(self) -> dict[str, Any]:
        """Return the fields of a gang, or of a job for the largest machine."""
        if len(self._sizes) > 1 and self._rng.random() < 0.5:
            [(size, able)] = Counter(self._sizes).most_common(1)
            return {"gpus": size, "members": min(able, self._rng.choice((2, 2, 3)))}
        return {"gpus": max(self._sizes)}


def draw_long(seed: int) -> Scenario:
    """A loop beside a backlog of jobs that take a day."""
    sizes, training_gpus = (((4,), 1), ((4,), 2), ((2, 2), 2), ((4, 1, 1), 4))[seed % 4]
    loop = Loop("game0", 40 * MINUTE_MS, 10 * MINUTE_MS, training_gpus, 40 * MINUTE_MS, 8 * HOUR_MS)
    kind = ("engines", "rounds")[seed // 4 % 2]
    if kind == "rounds":
        loop = replace(loop, warm_up_ms=0, has_end=True)
    jobs = Jobs("user0", 24 * HOUR_MS, from_ms=random.Random(seed).randrange(6 * HOUR_MS))
    machines = tuple(Machine(size, cpus=8 * size) for size in sizes)
    world = World(machines, (jobs,), (loop,), 96 * HOUR_MS, 20 * MINUTE_MS)
    return Scenario(world, {jobs: "backlog"}, f"{sizes}, training on {training_gpus}", kind)


def draw_halves(seed: int) -> Scenario:
    """A typical world in which two engines share each GPU. Its loops all have engines, and there is at least one."""
    return _Drawer(seed, engines_per_gpu=2).draw()
