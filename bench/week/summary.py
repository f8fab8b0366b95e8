"""Summarizes a simulated week as figures and findings."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Final

from bench.week.bound import Bound
from bench.week.plan import HOUR_S, Week
from bench.week.world import Course

KINDS: Final = {
    "selfplay": "self-play per config",
    "training": "trainings",
    "gauntlet": "gauntlets",
    "tournament": "tournaments",
    "people": "two users' requests",
    "flood": "a third user's flood",
}
WORSE: Final = 2.0
"""The ratio between the two schedulers' waits above which the report lists a finding."""
WORTH_S: Final = 300.0
"""The shortest median wait that the report lists as a weakness."""


@dataclass(frozen=True, slots=True)
class Report:
    """The results of one week under both schedulers, ringraft's first."""

    week: Week
    courses: tuple[Course, Course]
    bound: Bound
    machine: str

    def facts(self) -> list[tuple[str, str]]:
        """Return (label, value) pairs that describe the week and each scheduler's GPU utilization."""
        week = self.week
        jobs = sum(len(batch.jobs) for batch in week.batches)
        gpus = sum(machine.gpus for machine in week.machines)
        facts = [
            (
                "Machines",
                f"{len(week.machines)} with {gpus} GPUs of {len({m.model.name for m in week.machines})} models",
            ),
            ("Machine joins", f"{sum(len(machine.stays) for machine in week.machines):,}"),
            ("Submitted", f"{jobs:,} items, and continuous self-play for {len(week.configs)} configs"),
            ("Seed", str(week.seed)),
        ]
        for course in self.courses:
            used, lost = course.busy_s / course.up_s, course.lost_s / course.busy_s
            told = (
                f"{course.leases:,} leases, GPUs busy {used:.1%} of the time, "
                f"{lost:.1%} of that lost when machines left"
            )
            facts.append((course.scheduler, told))
        return [*facts, ("Computed on", self.machine)]

    def findings(self) -> list[str]:
        """Return the findings: the starvation bound, then strengths, then weaknesses."""
        return [self._promise(), *self._better(), *self._worse()]

    def _promise(self) -> str:
        bound = self.bound
        told = (
            "Starvation bound: while a class of work or a submitter has runnable items, any other gets at most "
            "v / w + 1 grants ahead of it, where v and w are the fair-share costs of a grant to each"
        )
        if bound.broken:
            return f"{told}. VIOLATED by {bound.broken:,} of {bound.grants:,} grants: {bound.worst}."
        return f"{told}. Nothing starved: all {bound.grants:,} grants were within the bound."

    def _better(self) -> Iterator[str]:
        ours, other = self.courses
        for kind, told in KINDS.items():
            own, theirs = ours.wait(kind), other.wait(kind)
            if own and theirs["max"] > WORSE * own["max"] and theirs["max"] > HOUR_S:
                yield (
                    f"Longest wait of {told}: {_time(own['max'])} under {ours.scheduler}, "
                    f"{_time(theirs['max'])} under the {other.scheduler}."
                )

    def _worse(self) -> Iterator[str]:
        ours, other = self.courses
        for kind, told in KINDS.items():
            own, theirs = ours.wait(kind), other.wait(kind)
            if own and own["p50"] > WORSE * theirs["p50"] and own["p50"] > WORTH_S:
                yield (
                    f"Weakness: the median wait of {told} is {_time(own['p50'])} under {ours.scheduler} and "
                    f"{_time(theirs['p50'])} under the {other.scheduler}, which runs them before all self-play. "
                    "A larger weight for their work type shortens the wait (ringraft weights --type)."
                    if kind != "flood"
                    else f"Trade-off: {told} finishes later, because other work keeps its share."
                )

    def as_json(self) -> dict[str, Any]:
        """Return all results as JSON values."""
        return {
            "machine": self.machine,
            "seed": self.week.seed,
            "grants": self.bound.grants,
            "grants_out_of_bound": self.bound.broken,
            "findings": self.findings(),
            "courses": {course.scheduler: _figures(course) for course in self.courses},
        }


def _figures(course: Course) -> dict[str, Any]:
    return {
        "leases": course.leases,
        "completed": course.done,
        "utilisation": round(course.busy_s / course.up_s, 4),
        "lost": round(course.lost_s / course.busy_s, 4),
        "wait_s": {
            kind: {name: round(wait_s, 1) for name, wait_s in course.wait(kind).items()}
            | {"count": len(course.waits_s[kind]), "left": course.left[kind]}
            for kind in KINDS
            if course.waits_s[kind]
        },
        "selfplay_gpu_hours": {name: round(played / HOUR_S, 1) for name, played in sorted(course.selfplay_s.items())},
    }


def _time(seconds: float) -> str:
    return f"{seconds / HOUR_S:.1f} hours" if seconds >= 2 * HOUR_S else f"{seconds / 60:.0f} minutes"
