"""The schedule of a run's faults: generated from a seed, and saved as JSON for replay and shrinking."""

from __future__ import annotations

import json
import random
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Literal, NamedTuple

from chaos.live.environment import Ability, Setup
from chaos.nemesis.base import FOLLOWER, LEADER, Family, Harm, Nemesis, TargetPool
from chaos.nemesis.catalogue import CATALOGUE, build, parameters
from chaos.nemesis.members import Replace
from chaos.nemesis.processes import RestartAll

FORMAT = 1
WARM_UP_S = 2.0
"""The delay before the first fault, which lets the load begin."""
FAULT_EVERY_S = (1.5, 5.0)
"""The range from which a schedule's mean time between faults is drawn."""
DURATIONS_S = (0.1, 0.3, 1.0, 2.5, 6.0, 12.0)
"""Fault durations, from about a heartbeat to longer than a lease."""
OUTAGE_S_MAX = 3.0
"""The longest downtime of all voters at once. These faults are frequent, and downtime tests nothing."""
OVERLOAD_S_MIN = 4.0
"""A shorter flood ends before it has filled the queues."""
RESOLUTION_S = 0.001
BETWEEN_VOTERS = frozenset({Family.PARTITION, Family.NETWORK, Family.MEMBERSHIP})
REPLACE_EVERY_S, REPLACED_S = 8.0, 0.5
REPEAT_SHARE = 0.25
REPEAT_WITHIN_S = 1.5
"""A repeated fault starts within this time after healing, during the recovery."""


@dataclass(frozen=True, slots=True)
class ScheduledFault:
    """A fault that starts at ``at_s`` and heals ``for_s`` seconds later."""

    at_s: float
    for_s: float
    name: str
    given: Mapping[str, Any] = field(default_factory=dict)
    """The fault's parameters, as JSON values."""

    def nemesis(self) -> Nemesis:
        """Build a new instance of the fault. Raises ValueError for an unknown name or parameter."""
        return build(self.name, self.given)

    def describe(self) -> str:
        """Format the fault as one readable line."""
        words = [
            f"{key}={','.join(map(str, value)) if isinstance(value, list) else value}"
            for key, value in self.given.items()
        ]
        return " ".join([self.name, *words])


class Step(NamedTuple):
    """The start or the healing of one fault."""

    at_s: float
    action: Literal["start", "heal"]
    fault_index: int
    """The fault's index in the schedule."""


@dataclass(frozen=True, slots=True)
class Schedule:
    """The faults of a run. ``notes`` holds the runner's options, such as mode and workloads, unchanged."""

    seed: int
    seconds: float
    faults: tuple[ScheduledFault, ...] = ()
    notes: Mapping[str, Any] = field(default_factory=dict)

    def steps(self) -> list[Step]:
        """Return all starts and heals in time order. At the same instant, a heal comes before a start."""
        steps = [Step(fault.at_s, "start", number) for number, fault in enumerate(self.faults)]
        steps += [Step(fault.at_s + fault.for_s, "heal", number) for number, fault in enumerate(self.faults)]
        return sorted(steps)

    def with_faults(self, faults: Sequence[ScheduledFault]) -> Schedule:
        """Return a copy with different faults."""
        return replace(self, faults=tuple(faults))

    def with_added(self, faults: Sequence[ScheduledFault]) -> Schedule:
        """Return a copy with these faults added."""
        return self.with_faults(sorted((*self.faults, *faults), key=lambda one: one.at_s))

    def prepare(self) -> frozenset[Ability]:
        """Return the abilities that the faults need, for ``Setup.prepare``."""
        return frozenset(need for fault in self.faults for need in CATALOGUE[fault.name].needs)

    def as_json(self) -> str:
        """Serialize the schedule."""
        faults = [
            {"at_s": fault.at_s, "for_s": fault.for_s, "fault": fault.name, "given": dict(fault.given)}
            for fault in self.faults
        ]
        whole = {"format": FORMAT, "seed": self.seed, "seconds": self.seconds, "notes": dict(self.notes)}
        return json.dumps(whole | {"strikes": faults}, indent=1)

    @classmethod
    def from_json(cls, text: str) -> Schedule:
        """Parse a schedule. Raises ValueError if it is invalid."""
        try:
            raw = json.loads(text)
            if raw["format"] != FORMAT:
                raise ValueError(f"the schedule has format {raw['format']}, but only format {FORMAT} is supported")
            faults = tuple(
                ScheduledFault(float(one["at_s"]), float(one["for_s"]), one["fault"], dict(one["given"]))
                for one in raw["strikes"]
            )
            schedule = cls(int(raw["seed"]), float(raw["seconds"]), faults, raw.get("notes", {}))
        except (TypeError, KeyError, AttributeError) as error:
            raise ValueError(f"not a schedule: {error!r}") from error
        for fault in faults:
            fault.nemesis()
        return schedule


def applicable(nemeses: Iterable[type[Nemesis]], setup: Setup) -> tuple[list[type[Nemesis]], dict[str, str]]:
    """Return the faults that apply to this cluster, and the reason that each other fault does not."""
    fit, unfit = list[type[Nemesis]](), dict[str, str]()
    for nemesis in nemeses:
        if setup.voters == 1 and nemesis.family in BETWEEN_VOTERS:
            unfit[nemesis.name] = "needs more than one voter"
        elif setup.voters < 3 and nemesis.harm is Harm.DISK:
            unfit[nemesis.name] = "needs three voters, so that the lost data has other copies"
        elif setup.workers == 0 and nemesis.family is Family.WORKER:
            unfit[nemesis.name] = "needs workers"
        else:
            fit.append(nemesis)
    return fit, unfit


def generate_schedule(
    seed: int,
    setup: Setup,
    seconds: float,
    nemeses: Sequence[type[Nemesis]],
    *,
    fault_every_s: float | None = None,
) -> Schedule:
    """Generate a seed's schedule from these faults, plus a restart of all voters and repeats during recovery.

    Each seed has its own mix of faults. Faults that lose durable data hit only one fixed minority of the voters.
    """
    if not nemeses:
        raise ValueError("cannot generate a schedule from an empty list of faults")
    nemeses = applicable(nemeses, setup)[0] or [RestartAll]
    rng = random.Random(f"schedule {seed}")
    pool = TargetPool.of(setup, rng)
    chosen = [nemesis for nemesis in nemeses if rng.random() < 0.6] or [rng.choice(list(nemeses))]
    weights = [rng.random() + 0.1 for _ in chosen]
    every_s = fault_every_s or rng.uniform(*FAULT_EVERY_S)
    faults: list[ScheduledFault] = []
    at_s = min(WARM_UP_S, seconds / 4)
    while (at_s := at_s + rng.expovariate(1 / every_s)) < seconds - RESOLUTION_S:
        faults.append(_random_fault(rng, pool, rng.choices(chosen, weights)[0], at_s, seconds))
        if rng.random() < REPEAT_SHARE:
            faults += _repeats(rng, faults[-1], seconds)
    # Leave time for operations after the restart.
    at_s = rng.uniform(min(WARM_UP_S, seconds / 4), seconds * 0.6)
    faults.append(_random_fault(rng, pool, RestartAll, at_s, seconds * 0.8))
    repeatable = [fault for fault in faults if fault.at_s + fault.for_s < seconds * 0.9]
    faults += _repeats(rng, rng.choice(repeatable), seconds)
    covered = {CATALOGUE[fault.name].family for fault in faults}
    for family in dict.fromkeys(nemesis.family for nemesis in nemeses):
        if family not in covered:
            # Every requested family gets at least one fault.
            nemesis = rng.choice([nemesis for nemesis in nemeses if nemesis.family is family])
            faults.append(
                _random_fault(rng, pool, nemesis, rng.uniform(min(WARM_UP_S, seconds / 4), seconds * 0.8), seconds)
            )
    faults.sort(key=lambda fault: fault.at_s)
    return Schedule(seed, seconds, tuple(faults))


def replacements(seconds: float) -> list[ScheduledFault]:
    """Return regular voter replacements that alternate between a follower and the leader."""
    count = max(1, int(seconds / REPLACE_EVERY_S))
    return [
        ScheduledFault(
            round(seconds * (number + 0.5) / count, 3),
            REPLACED_S,
            Replace.name,
            {"targets": [LEADER if number % 2 else FOLLOWER]},
        )
        for number in range(count)
    ]


def _random_fault(
    rng: random.Random, pool: TargetPool, nemesis: type[Nemesis], at_s: float, seconds: float
) -> ScheduledFault:
    duration_s = rng.choice(DURATIONS_S) * rng.uniform(0.7, 1.3)
    if nemesis is RestartAll:
        duration_s = min(duration_s, OUTAGE_S_MAX)
    elif nemesis.family is Family.OVERLOAD:
        duration_s = max(duration_s, OVERLOAD_S_MIN)
    given = parameters(nemesis.generate(rng, pool))
    return ScheduledFault(round(at_s, 3), round(min(duration_s, seconds - at_s), 3), nemesis.name, given)


def _repeats(rng: random.Random, fault: ScheduledFault, seconds: float) -> list[ScheduledFault]:
    """Repeat a fault once or twice, each time soon after it has healed, if time remains."""
    found: list[ScheduledFault] = []
    for _ in range(rng.randint(1, 2)):
        healed_s = fault.at_s + fault.for_s
        at_s = healed_s + min(rng.uniform(0.02, REPEAT_WITHIN_S), max(0.0, seconds - healed_s) / 2)
        if at_s >= seconds - RESOLUTION_S:
            break
        fault = replace(fault, at_s=round(at_s, 3), for_s=round(min(fault.for_s, 2.0), 3))
        found.append(fault)
    return found
