"""Summarizes a simulated week as figures and findings."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Final

from bench.week.bound import Bound
from bench.week.plan import HOUR_S, Week
from bench.week.world import Course

KINDS: Final = {
    "selfplay": "self-play of a config",
    "training": "trainings",
    "gauntlet": "gauntlets",
    "tournament": "tournaments",
    "people": "what two people ask for",
    "flood": "the flood of a third",
}
WORSE: Final = 2.0
"""Times as long a wait as the other's is worth a sentence."""
WORTH_S: Final = 300.0
"""Shorter waits are no weakness."""


@dataclass(frozen=True, slots=True)
class Report:
    """Two courses of one week: ours first."""

    week: Week
    courses: tuple[Course, Course]
    bound: Bound
    machine: str

    def facts(self) -> list[tuple[str, str]]:
        """(what, how much) about the week itself and the use that was made of it."""
        week = self.week
        jobs = sum(len(batch.jobs) for batch in week.batches)
        gpus = sum(machine.gpus for machine in week.machines)
        facts = [
            (
                "Machines",
                f"{len(week.machines)} with {gpus} GPUs of {len({m.model.name for m in week.machines})} models",
            ),
            ("Comings of machines", f"{sum(len(machine.stays) for machine in week.machines):,}"),
            ("Asked for", f"{jobs:,} items, and self-play of {len(week.configs)} configs all the time"),
            ("Seed", str(week.seed)),
        ]
        for course in self.courses:
            used, lost = course.busy_s / course.up_s, course.lost_s / course.busy_s
            told = (
                f"{course.leases:,} leases, GPUs busy {used:.1%} of their time, {lost:.1%} of that lost with machines"
            )
            facts.append((course.scheduler, told))
        return [*facts, ("Computed on", self.machine)]

    def findings(self) -> list[str]:
        """Return the findings: the starvation bound, then strengths, then weaknesses."""
        return [self._promise(), *self._better(), *self._worse()]

    def _promise(self) -> str:
        bound = self.bound
        told = (
            "While a class of work has something that a claiming machine could run, another one gets at most "
            "v / w + 1 turns before its next, v and w being what a turn costs the two; so do submitters"
        )
        if bound.broken:
            return f"{told}. BROKEN by {bound.broken:,} of {bound.grants:,} grants: {bound.worst}."
        return f"{told}. Nothing starved: all of {bound.grants:,} grants kept to it."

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
                    f"Weakness: half of {told} wait longer than {_time(own['p50'])} under {ours.scheduler}, and than "
                    f"{_time(theirs['p50'])} under the {other.scheduler}, which lets them go before all self-play. "
                    "A larger weight of their type shortens it (ringraft weights --type)."
                    if kind != "flood"
                    else f"The price: {told} is through later, for everybody else has a share beside it."
                )

    def as_json(self) -> dict[str, Any]:
        """All figures."""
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
