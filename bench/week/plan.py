"""Generates the simulated week: machines that join and leave, and submitted work.

The week is drawn from a seed before the run, so both schedulers get the same input.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

HOUR_S: Final = 3600.0
DAY_S: Final = 24 * HOUR_S
ITEM_S: Final = 600.0
"""The target run time of an item on its worker. Trainings take longer."""


@dataclass(frozen=True, slots=True)
class GpuModel:
    """A GPU model. ``speed`` is relative to the slowest."""

    name: str
    vram_gb: int
    speed: float


@dataclass(frozen=True, slots=True)
class Uptime:
    """An interval in which a machine is available."""

    begin_s: float
    end_s: float
    is_graceful: bool
    """True if the machine releases its items before it leaves; otherwise it goes silent."""


@dataclass(frozen=True, slots=True)
class Machine:
    """One node with GPUs of one model."""

    name: str
    model: GpuModel
    gpus: int
    uptimes: tuple[Uptime, ...]


@dataclass(frozen=True, slots=True)
class Config:
    """A game configuration: a board and a number of players. All its games take equally long on a given GPU."""

    name: str
    players: int
    is_big: bool
    game_s: float
    """Seconds per game on a GPU of speed 1."""
    games: int
    """The number of games played before the week."""
    elo: float
    elo_per_day: float

    @property
    def selfplay_gb(self) -> int:
        """The GPU memory that this config's self-play needs, in GiB."""
        return 40 if self.is_big else 8


@dataclass(frozen=True, slots=True)
class Job:
    """One submitted item."""

    name: str
    kind: str
    """The category under which its wait is reported: a work type or a kind of submitter."""
    work_type: str
    config: str
    submitter: str
    priority: int
    vram_gb: int
    work_s: float
    """The run time on a GPU of speed 1."""


@dataclass(frozen=True, slots=True)
class Batch:
    """The jobs of one request."""

    at_s: float
    jobs: tuple[Job, ...]


@dataclass(frozen=True, slots=True)
class Week:
    """The simulation's input. Self-play never runs out for any config, and is not part of ``batches``."""

    seed: int
    length_s: float
    configs: tuple[Config, ...]
    machines: tuple[Machine, ...]
    batches: tuple[Batch, ...]


FLEET: Final = (
    (GpuModel("RTX 3090", 24, 1.0), 10, 2),
    (GpuModel("RTX 4090", 24, 1.9), 12, 2),
    (GpuModel("RTX 5090", 32, 2.6), 6, 2),
    (GpuModel("L40S", 48, 1.9), 6, 2),
    (GpuModel("A100", 80, 2.3), 8, 2),
    (GpuModel("H100", 80, 4.0), 4, 2),
    (GpuModel("GH200", 96, 4.2), 2, 1),
    (GpuModel("H200", 141, 4.6), 2, 2),
)
"""The 50 machines, as (GPU model, number of machines, GPUs per machine)."""
OWNED_SHARE: Final = 0.3
"""The share of machines that never leave."""
UPTIME_S: Final = 36 * HOUR_S
DOWNTIME_S: Final = 4 * HOUR_S
"""The mean absence of the other machines."""
GRACEFUL_SHARE: Final = 0.5

BOARDS: Final = (("hex8", False, 20.0), ("square8", False, 25.0), ("square19", True, 90.0), ("hexagonal", True, 110.0))
"""(name, whether it needs a large GPU, seconds per two-player game)."""
PLAYERS: Final = (2, 3, 4)
GAMES_BEFORE: Final = (200_000, 60_000, 20_000, 7_000, 2_000, 0)
"""The numbers of games that configs have at the start of the week. Each number is used for two configs."""

TRAINING_EVERY_S: Final = 4 * HOUR_S
GAUNTLET_JOBS: Final = 20
"""The size of the gauntlet that is submitted an hour after each training."""
TOURNAMENT_JOBS: Final = 30
"""The size of each config's daily tournament."""
PEOPLE: Final = ("ada", "ben")
PEOPLE_JOBS: Final = 24
"""The size of a person's request. Each person sends four per working day."""
FLOODER: Final = "eve"
FLOOD_JOBS: Final = 10_000
FLOOD_AT: Final = 0.45
"""The time of the flood as a share of the week: Thursday morning."""
WORK_S: Final = ITEM_S * 2
"""An evaluation's run time on a GPU of speed 1, which is ten minutes on a typical GPU."""


def generate_week(seed: int, *, length_s: float = 7 * DAY_S, share: float = 1.0) -> Week:
    """Generate a seed's week. ``share`` scales the cluster and the work."""
    rng = random.Random(seed)
    configs = tuple(_configs(rng))
    machines = tuple(_machines(rng, length_s, share))
    batches = sorted(_batches(rng, configs, length_s, share), key=lambda batch: batch.at_s)
    return Week(seed, length_s, configs, machines, tuple(batches))


def _configs(rng: random.Random) -> Iterator[Config]:
    ages = [games for games in GAMES_BEFORE for _ in range(2)]
    rng.shuffle(ages)
    for board, is_big, game_s in BOARDS:
        for players in PLAYERS:
            elo = rng.uniform(1300, 2100)
            yield Config(
                f"{board}_{players}p", players, is_big, game_s * players / 2, ages.pop(), elo, rng.uniform(0, 60)
            )


def _machines(rng: random.Random, length_s: float, share: float) -> Iterator[Machine]:
    number = 0
    for model, count, gpus in FLEET:
        for _ in range(max(1, round(count * share))):
            number += 1
            uptimes = tuple(_uptimes(rng, length_s)) if rng.random() >= OWNED_SHARE else (Uptime(0.0, length_s, True),)
            yield Machine(f"w{number:02}", model, gpus, uptimes)


def _uptimes(rng: random.Random, length_s: float) -> Iterator[Uptime]:
    # Some are away when the week begins.
    at_s = max(0.0, rng.uniform(-4 * DOWNTIME_S, DOWNTIME_S))
    while at_s < length_s:
        end_s = at_s + rng.expovariate(1 / UPTIME_S)
        yield Uptime(at_s, min(end_s, length_s), rng.random() < GRACEFUL_SHARE)
        at_s = end_s + rng.expovariate(1 / DOWNTIME_S)


def _batches(rng: random.Random, configs: tuple[Config, ...], length_s: float, share: float) -> Iterator[Batch]:
    for config in configs:
        yield from _trainings(rng, config, length_s, share)
        yield from _tournaments(rng, config, length_s, share)
    for name in PEOPLE:
        yield from _requests(rng, name, configs, length_s, share)
    flood = [
        _evaluation(rng, f"flood-{n}", "flood", rng.choice(configs), FLOODER) for n in range(_scaled(FLOOD_JOBS, share))
    ]
    yield Batch(FLOOD_AT * length_s, tuple(flood))


def _scaled(count: int, share: float) -> int:
    return max(1, round(count * share))


def _trainings(rng: random.Random, config: Config, length_s: float, share: float) -> Iterator[Batch]:
    """Generate a config's trainings, one every few hours, each followed by a gauntlet for its model."""
    every_s = TRAINING_EVERY_S / share
    at_s, number = rng.uniform(0, every_s), 0
    while at_s < length_s:
        name, number = f"{config.name}-{number}", number + 1
        vram_gb, work_s = (80 if config.is_big else 24), rng.uniform(4, 12) * HOUR_S
        training = Job(f"train-{name}", "training", "training", config.name, "", 100, vram_gb, work_s)
        yield Batch(at_s, (training,))
        jobs = [_evaluation(rng, f"gauntlet-{name}-{n}", "gauntlet", config) for n in range(GAUNTLET_JOBS)]
        if at_s + HOUR_S < length_s:
            yield Batch(at_s + HOUR_S, tuple(jobs))
        at_s += every_s * rng.uniform(0.7, 1.3)


def _tournaments(rng: random.Random, config: Config, length_s: float, share: float) -> Iterator[Batch]:
    at_s, day = rng.uniform(0, DAY_S), 0
    while at_s < length_s:
        jobs = [
            _evaluation(rng, f"tournament-{config.name}-{day}-{n}", "tournament", config)
            for n in range(_scaled(TOURNAMENT_JOBS, share))
        ]
        yield Batch(at_s, tuple(jobs))
        at_s, day = at_s + DAY_S, day + 1


def _requests(
    rng: random.Random, name: str, configs: tuple[Config, ...], length_s: float, share: float
) -> Iterator[Batch]:
    """Generate one person's requests, between 9:00 and 17:00."""
    number = 0
    for day in range(max(1, round(length_s / DAY_S))):
        for _ in range(4 if day < 5 else 1):
            at_s, number = day * DAY_S + rng.uniform(9, 17) * HOUR_S, number + 1
            config = rng.choice(configs)
            jobs = [
                _evaluation(rng, f"{name}-{number}-{n}", "people", config, name)
                for n in range(_scaled(PEOPLE_JOBS, share))
            ]
            if at_s < length_s:
                yield Batch(at_s, tuple(jobs))


def _evaluation(rng: random.Random, name: str, kind: str, config: Config, submitter: str = "") -> Job:
    """Generate an evaluation job, whose work type is gauntlet or tournament."""
    work_type = "tournament" if kind == "tournament" else "gauntlet"
    priority = 80 if work_type == "tournament" else 85
    vram_gb, work_s = (24 if config.is_big else 8), WORK_S * rng.uniform(0.5, 1.5)
    return Job(name, kind, work_type, config.name, submitter, priority, vram_gb, work_s)
