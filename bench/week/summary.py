"""Summarizes a simulated week as figures and findings."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Final

from bench.week.bound import StarvationBound
from bench.week.plan import HOUR_S, Week
from bench.week.simulation import WeekResult

KINDS: Final = {
    "selfplay": "self-play per config",
    "training": "trainings",
    "gauntlet": "gauntlets",
    "tournament": "tournaments",
    "people": "two users' requests",
    "flood": "a third user's flood",
}
NOTABLE_RATIO: Final = 2.0
"""The ratio between the two schedulers' waits above which the report lists a finding."""
NOTABLE_WAIT_S: Final = 300.0
"""The shortest median wait that the report lists as a weakness."""


@dataclass(frozen=True, slots=True)
class Report:
    """The results of one week under both schedulers, ringraft's first."""

    week: Week
    results: tuple[WeekResult, WeekResult]
    bound: StarvationBound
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
            ("Machine joins", f"{sum(len(machine.uptimes) for machine in week.machines):,}"),
            ("Submitted", f"{jobs:,} items, and continuous self-play for {len(week.configs)} configs"),
            ("Seed", str(week.seed)),
        ]
        for result in self.results:
            used, lost = result.busy_s / result.up_s, result.lost_s / result.busy_s
            text = (
                f"{result.leases:,} leases, GPUs busy {used:.1%} of the time, "
                f"{lost:.1%} of that lost when machines left"
            )
            facts.append((result.scheduler, text))
        return [*facts, ("Computed on", self.machine)]

    def findings(self) -> list[str]:
        """Return the findings: the starvation bound, then strengths, then weaknesses."""
        return [self._bound_finding(), *self._strengths(), *self._weaknesses()]

    def _bound_finding(self) -> str:
        bound = self.bound
        text = (
            "Starvation bound: while a class of work or a submitter has runnable items, any other gets at most "
            "v / w + 1 grants ahead of it, where v and w are the fair-share costs of a grant to each"
        )
        if bound.violations:
            return f"{text}. VIOLATED by {bound.violations:,} of {bound.grants:,} grants: {bound.first_violation}."
        return f"{text}. Nothing starved: all {bound.grants:,} grants were within the bound."

    def _strengths(self) -> Iterator[str]:
        ours, other = self.results
        for kind, text in KINDS.items():
            own, theirs = ours.wait(kind), other.wait(kind)
            if own and theirs["max"] > NOTABLE_RATIO * own["max"] and theirs["max"] > HOUR_S:
                yield (
                    f"Longest wait of {text}: {_time(own['max'])} under {ours.scheduler}, "
                    f"{_time(theirs['max'])} under the {other.scheduler}."
                )

    def _weaknesses(self) -> Iterator[str]:
        ours, other = self.results
        for kind, text in KINDS.items():
            own, theirs = ours.wait(kind), other.wait(kind)
            if own and own["p50"] > NOTABLE_RATIO * theirs["p50"] and own["p50"] > NOTABLE_WAIT_S:
                yield (
                    f"Weakness: the median wait of {text} is {_time(own['p50'])} under {ours.scheduler} and "
                    f"{_time(theirs['p50'])} under the {other.scheduler}, which runs them before all self-play. "
                    "A larger weight for their work type shortens the wait (ringraft weights --type)."
                    if kind != "flood"
                    else f"Trade-off: {text} finishes later, because other work keeps its share."
                )

    def as_json(self) -> dict[str, Any]:
        """Return all results as JSON values."""
        return {
            "machine": self.machine,
            "seed": self.week.seed,
            "grants": self.bound.grants,
            "grants_out_of_bound": self.bound.violations,
            "findings": self.findings(),
            "courses": {result.scheduler: _figures(result) for result in self.results},
        }


def _figures(result: WeekResult) -> dict[str, Any]:
    return {
        "leases": result.leases,
        "completed": result.done,
        "utilisation": round(result.busy_s / result.up_s, 4),
        "lost": round(result.lost_s / result.busy_s, 4),
        "wait_s": {
            kind: {name: round(wait_s, 1) for name, wait_s in result.wait(kind).items()}
            | {"count": len(result.waits_s[kind]), "left": result.left[kind]}
            for kind in KINDS
            if result.waits_s[kind]
        },
        "selfplay_gpu_hours": {name: round(played / HOUR_S, 1) for name, played in sorted(result.selfplay_s.items())},
    }


def _time(seconds: float) -> str:
    return f"{seconds / HOUR_S:.1f} hours" if seconds >= 2 * HOUR_S else f"{seconds / 60:.0f} minutes"
