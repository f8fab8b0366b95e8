"""What a simulated fleet has, what runs on it, and what goes wrong."""

from __future__ import annotations

import random
from dataclasses import dataclass, replace
from itertools import cycle, islice
from typing import Final

from ringraft.state.commands import Op, SetNodeLimits, SetShares

MINUTE_MS: Final = 60_000
HOUR_MS: Final = 60 * MINUTE_MS
DAY_MS: Final = 24 * HOUR_MS
LOOPS_OWNER: Final = "admin"
FAULTS: Final = ("loss", "drain", "limit", "leader")


@dataclass(frozen=True, slots=True)
class Machine:
    gpus: int
    model: str = "A100"
    """Or several with commas, which alternate."""
    slots: int = 0
    """By default enough for halves of all GPUs, and two more."""
    cpus: int = 2

    @property
    def models(self) -> list[str]:
        """The model of each GPU."""
        return list(islice(cycle(self.model.split(",")), self.gpus))

    def suits(self, gpus: float, model: str = "", cpus: int = 0) -> bool:
        return gpus <= (self.models.count(model) if model else self.gpus) and cpus <= self.cpus


@dataclass(frozen=True, slots=True)
class Jobs:
    """One submitter's jobs of one kind. Without ``count`` or ``every_ms`` they never run out."""

    owner: str
    run_ms: int
    gpus: float = 1
    members: int = 1
    model: str = ""
    priority: int = 50
    weight: int = 10
    from_ms: int = 0
    count: int = 0
    every_ms: int = 0
    cpus: int = 0
    """Beside its GPUs. A job without GPUs has at least one."""
    has_checkpoints: bool = False

    @property
    def is_backlog(self) -> bool:
        return not self.count and not self.every_ms


@dataclass(frozen=True, slots=True)
class Loop:
    name: str
    item_ms: int = 10 * MINUTE_MS
    """The time of a match, and of a self-play item."""
    warm_up_ms: int = 0
    """Set for continuous self-play."""
    training_gpus: int = 1
    training_ms: int = 20 * MINUTE_MS
    generation_ms: int = 0
    """The GPU time of the games for one training; 0 if it never trains."""
    from_ms: int = 0
    has_end: bool = False
    """Whether its self-play, its training and its gate take turns. It outlasts the world, and has no engines."""
    model: str = ""
    play_gpus: float = 1
    """The GPUs that an endless loop's self-play asks for."""
    max_lag: int | None = None
    training_model: str = ""
    """The GPU model that an endless loop's training asks for."""
    play_cpus: int = 0
    """The CPUs that an endless loop's self-play asks for."""
    match_gpus: float = 1
    training_cpus: int = 0
    """The CPUs that an endless loop's training asks for."""


@dataclass(frozen=True, slots=True)
class World:
    machines: tuple[Machine, ...]
    jobs: tuple[Jobs, ...] = ()
    loops: tuple[Loop, ...] = ()
    span_ms: int = DAY_MS
    report_ms: int = 5 * MINUTE_MS
    faults: tuple[tuple[int, str], ...] = ()
    """Each one's time, and its kind of ``FAULTS``."""
    preempt_margin: int = 0
    commands: tuple[Op, ...] = ()
    """Quotas and limits, which are set at the start."""
    later_commands: tuple[tuple[int, Op], ...] = ()
    exit_ms: int = 0
    """From the stop of an engine or a job until its exit."""
    upload_ms: int = 0
    """From the exit of a program, unless it is a gang's, until its item is complete."""

    @property
    def gpus(self) -> int:
        return sum(machine.gpus for machine in self.machines)

    @property
    def quotas(self) -> dict[str, int]:
        shares = (one for op in self.commands if isinstance(op, SetShares) for one in op.changes)
        return {owner or LOOPS_OWNER: most for owner, name, most in shares if name == "leases" and most is not None}

    @property
    def limits(self) -> dict[str, int]:
        """By work type, for every worker."""
        limits = (one for op in self.commands if isinstance(op, SetNodeLimits) for one in op.limits)
        return {work_type: most for name, work_type, most in limits if name == "*" and most is not None}


def draw(seed: int, *, machines_max: int = 50) -> World:
    """Even seeds have equal machines, so that everybody could use all of them. Small fleets are the hard ones."""
    rng = random.Random(f"{seed} scheduling")
    count = min(machines_max, rng.choices((1, 2, 3, 5, 12, 50), (8, 8, 6, 4, 2, 1))[0])
    sizes = (1, 2, 4, 8) if count < 5 else (1, 2, 4) if count < 50 else (1, 1, 2)
    machines = [Machine(rng.choice(sizes))] * count
    if seed % 2:
        machines = [Machine(rng.choice(sizes), rng.choice(("A100", "H100"))) for _ in range(count)]
    has_loops = rng.random() < 0.65
    unit_ms = HOUR_MS if has_loops else rng.choice((20_000, HOUR_MS, DAY_MS))
    span_ms = 36 * unit_ms

    def draw_jobs(owner: str) -> Jobs:
        machine = rng.choice(machines)
        gpus = rng.choice([size for size in (0.5, 1, 1, 2, 4, 8) if size <= machine.gpus])
        model = machine.model if rng.random() < 0.3 else ""
        able = sum(one.gpus >= gpus and model in ("", one.model) for one in machines)
        members = min(able, rng.choice((1, 1, 1, 2, 3)))
        return Jobs(owner, int(unit_ms * rng.choice((0.5, 1, 2))), gpus, members, model)

    jobs = [
        replace(draw_jobs(f"user{n}"), weight=rng.choice((10, 10, 20))) for n in range(rng.randint(1, 3) - has_loops)
    ]
    for number in range(2):
        owner = rng.choice([f"guest{number}", *(one.owner for one in jobs if one.is_backlog)])
        jobs.append(replace(draw_jobs(owner), count=1, priority=100, from_ms=rng.randrange(span_ms // 4)))
    if rng.random() < 0.3:
        jobs.append(Jobs("sweep", unit_ms, gpus=0))
    if has_loops and rng.random() < 0.3:
        jobs.append(Jobs("trickle", 1000, every_ms=20 * MINUTE_MS))
    gpus, largest = sum(one.gpus for one in machines), max(one.gpus for one in machines)
    loops = [
        Loop(
            f"game{number}",
            item_ms=20 * MINUTE_MS,
            warm_up_ms=rng.choice((0, 10, 10, 40)) * MINUTE_MS,
            training_gpus=rng.choice((1, 1, largest)),
            generation_ms=2 * gpus * HOUR_MS,
        )
        for number in range(rng.randint(1, 2) * has_loops)
    ]
    faults = [(rng.randrange(span_ms // 2), rng.choice(FAULTS)) for _ in range(rng.randrange(5))]
    return World(tuple(machines), tuple(jobs), tuple(loops), span_ms, unit_ms // 6, tuple(faults))


def with_rounds(world: World) -> World:
    """Return the world with a loop that has an end in place of its last loop. Worlds without loops are unchanged."""
    last = (replace(loop, has_end=True, warm_up_ms=0) for loop in world.loops[-1:])
    return replace(world, loops=(*world.loops[:-1], *last))


def with_engine_sizes(world: World, seed: int) -> World:
    """Return the world with at least one loop. Its endless loops play on half a GPU, one or two."""
    rng = random.Random(seed)

    def resized(loop: Loop) -> Loop:
        sizes = [size for size in (0.5, 1, 2) if any(machine.suits(size, loop.model) for machine in world.machines)]
        return loop if loop.has_end else replace(loop, play_gpus=rng.choice(sizes))

    only = Loop("game0", warm_up_ms=5 * MINUTE_MS, training_ms=15 * MINUTE_MS, generation_ms=3 * HOUR_MS)
    return replace(world, loops=tuple(map(resized, world.loops or [only])))


def with_engine_cpus(world: World, seed: int) -> World:
    """Return a combined world with two loops of engines, which may run out of CPUs before they run out of GPUs."""
    rng = random.Random(f"{seed} cpus")
    loop = Loop("", warm_up_ms=5 * MINUTE_MS, training_ms=15 * MINUTE_MS, generation_ms=3 * HOUR_MS)
    loops = (replace(loop, name=f"game{number}", play_cpus=rng.choice((2, 4, 6, 8, 12))) for number in range(2))
    return replace(world, loops=tuple(loops))


def with_mixed_workers(world: World, seed: int) -> World:
    """Each machine has two GPU models, and about half of the work names one."""
    rng = random.Random(seed)
    sizes = [4, *(rng.choice((2, 3, 4)) for _ in world.machines[1:])]

    def with_model(jobs: Jobs) -> Jobs:
        model = rng.choice(("", "A100", "H100", "")) if 0 < jobs.gpus <= 2 and jobs.members == 1 else ""
        members = jobs.members if jobs.gpus <= 2 else 1
        return replace(jobs, model=model, members=members, cpus=rng.choice((0, 0, jobs.cpus)))

    def with_models(loop: Loop) -> Loop:
        model, training_model = rng.choice(("", "A100", "H100")), rng.choice(("", "H100"))
        return replace(loop, model=model, training_model=training_model, training_gpus=rng.choice((1, 2)))

    machines = tuple(Machine(size, "A100,H100", cpus=16) for size in sizes)
    jobs = tuple(map(with_model, world.jobs))
    loops = tuple(loop if loop.has_end else with_models(loop) for loop in world.loops)
    return replace(world, machines=machines, jobs=jobs, loops=loops)


def draw_combined(seed: int, *, machines_max: int = 3) -> World:
    """A small fleet on which many features meet. All of its work could run, and owners have several kinds of it."""
    rng = random.Random(f"{seed} combined")

    def draw_machine() -> Machine:
        gpus = rng.choice((1, 1, 2, 2, 4))
        model = rng.choice(("A100", "A100", "A100", "H100", "A100,H100"))
        return Machine(gpus, model, rng.choice((0, 0, gpus, gpus + 1)), cpus=16)

    machines = [draw_machine() for _ in range(rng.randint(1, machines_max))]
    owners, span_ms = ("alice", "bob", "carol", LOOPS_OWNER), 12 * HOUR_MS
    quota_owner, leases = rng.choice((*owners, *[None] * 8)), rng.randint(1, 3)

    def draw_gpus(*sizes: float) -> tuple[float, str]:
        machine = rng.choice(machines)
        model = rng.choice(machine.models) if rng.random() < 0.3 else ""
        gpus = rng.choice([size for size in sizes if machine.suits(size, model)])
        return gpus, model if gpus else ""

    def draw_jobs(count: int) -> Jobs:
        owner, cpus = rng.choice(owners), rng.choice((0, 0, 0, 4, 8, 16))
        gpus, model = draw_gpus(0, 0.5, 1, 1, 1, 2, 4)
        able = sum(machine.suits(gpus, model) for machine in machines)
        members = min(able, rng.choice((1, 1, 1, 2)), leases if owner == quota_owner else able)
        jobs = Jobs(owner, rng.choice((10, 20, 30)) * MINUTE_MS, gpus, members, model, count=count, cpus=cpus)
        from_ms = rng.randrange(span_ms // 4) if count or rng.random() < 0.5 else 0
        return replace(jobs, priority=rng.choice((30, 50, 50, 80)), from_ms=from_ms, has_checkpoints=rng.random() < 0.5)

    def draw_loop(name: str) -> Loop:
        loop = Loop(name, 10 * MINUTE_MS, rng.choice((0, 5, 5)) * MINUTE_MS, training_ms=15 * MINUTE_MS)
        loop = replace(loop, generation_ms=rng.choice((2, 3)) * HOUR_MS, from_ms=rng.choice((0, HOUR_MS)))
        loop = replace(loop, training_gpus=rng.choice((1, 1, max(machine.gpus for machine in machines))))
        if rng.random() < 0.2:
            return replace(loop, has_end=True, warm_up_ms=0)
        return replace(loop, model=draw_gpus(1)[1], max_lag=rng.choice((None, None, None, 0)))

    jobs = [draw_jobs(count) for count in (*[0] * rng.randint(1, 3), 1, 1, rng.randint(2, 4))]
    loops = [draw_loop(f"game{number}") for number in range(rng.choice((0, 1, 1, 2)))]
    commands: list[Op] = []
    if quota_owner is not None:
        commands.append(SetShares((("" if quota_owner == LOOPS_OWNER else quota_owner, "leases", leases),)))
    if rng.random() < 0.15:
        commands.append(SetNodeLimits((("*", rng.choice(("job", "selfplay")), rng.randint(1, 2)),)))
    faults = [(rng.randrange(span_ms // 2), rng.choice(FAULTS)) for _ in range(rng.choice((0, 0, 1, 2)))]
    world = World(tuple(machines), tuple(jobs), tuple(loops), span_ms, 5 * MINUTE_MS, tuple(faults))
    world = replace(world, preempt_margin=rng.choice((0, 0, 20)), commands=tuple(commands))
    return replace(world, exit_ms=rng.choice((0, 20_000)), upload_ms=rng.choice((0, 0, 10_000)))
