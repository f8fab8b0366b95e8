"""The result of a run: its violations, observations and summary figures."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Any

from chaos.checkers.history import Op, Violation
from chaos.run.monitor import StatusSample, UsageSample
from chaos.run.plan import RunPlan

STARVED_S = 0.15
"""Half the shortest election time-out. A leader that is starved of CPU for this long may rightly be replaced."""


@dataclass(frozen=True, slots=True)
class FaultInterval:
    """One injected fault. Times are seconds since the start of the run."""

    begin_s: float
    end_s: float
    kind: str
    description: str
    effect: str = ""
    """The measured effect of the fault."""


@dataclass(slots=True)
class Outcome:
    """The result of one run."""

    plan: RunPlan
    began_s: float
    """The start time on the harness's monotonic clock, which also times the operations."""
    violations: list[Violation] = field(default_factory=list)
    skipped: dict[str, str] = field(default_factory=dict)
    """The reason for each requested fault that this machine cannot inject."""
    injected: list[FaultInterval] = field(default_factory=list)
    samples: list[StatusSample] = field(default_factory=list)
    usages: list[UsageSample] = field(default_factory=list)
    ops: list[Op] = field(default_factory=list)
    notes: dict[str, int] = field(default_factory=dict)
    histories: int = 0
    undecided: int = 0
    acknowledged: int = 0
    recovered: int = 0
    healed_s: float = 0.0
    harness_starved_s: float = 0.0
    """The time that the harness itself waited for a CPU."""
    took_s: float = 0.0
    phase_starts: list[tuple[str, float]] = field(default_factory=lambda: [("start", 0.0)])
    """Each phase and its start, in seconds since the start of the run."""

    @property
    def lost(self) -> int:
        """The number of acknowledged adds and completions that are missing."""
        return sum(one.rule in ("lost_add", "lost_completion") for one in self.violations)

    @property
    def doubled(self) -> int:
        """The number of double completions and of idempotency keys with two effects."""
        return sum(one.rule in ("double_completion", "key_forgotten") for one in self.violations)

    @property
    def terms(self) -> int:
        """The number of terms in which a leader was observed."""
        return len({(sample.generation, sample.term) for sample in self.samples if sample.role == "leader"})

    def terms_after(self, at_s: float) -> int:
        """Return the number of terms whose leader was first observed after ``at_s``."""
        first: dict[tuple[int, int], float] = {}
        for sample in self.samples:
            if sample.role == "leader":
                first.setdefault((sample.generation, sample.term), sample.at_s)
        return sum(seen_s > at_s for seen_s in first.values())

    def starved_after(self, at_s: float) -> int:
        """Return the number of samples after ``at_s`` with enough CPU starvation to cause an election."""
        return sum(sample.at_s > at_s and sample.starved_s > STARVED_S for sample in self.samples)

    def starved_s(self) -> float:
        """Return the longest total CPU starvation of any node or of the harness."""
        waits = {"": self.harness_starved_s}
        for sample in self.samples:
            waits[sample.node] = waits.get(sample.node, 0.0) + sample.starved_s
        return max(waits.values())

    def phases_s(self) -> dict[str, float]:
        """Return the duration of each phase."""
        ends = [*(at_s for _, at_s in self.phase_starts[1:]), self.took_s]
        return {name: round(end_s - at_s, 1) for (name, at_s), end_s in zip(self.phase_starts, ends, strict=True)}

    def gap_s(self) -> float:
        """Return the longest interval between two successful writes."""
        return max((later - before for before, later in pairwise(self._writes_s())), default=0.0)

    def gap_with_majority_s(self) -> float:
        """Return the longest interval without a successful write while a majority of voters responded to polls.

        The voters may have been partitioned from each other during that interval.
        """
        longest_s = 0.0
        no_majority_s = self._no_majority_s()
        for before, later in pairwise(self._writes_s()):
            within = [at_s for at_s in no_majority_s if before < at_s < later]
            longest_s = max(longest_s, *(after - first for first, after in pairwise([before, *within, later])))
        return longest_s

    def _writes_s(self) -> list[float]:
        return sorted(
            op.returned_s - self.began_s
            for op in self.ops
            if op.is_done and op.returned_s is not None and op.verb in ("add", "add_batch", "complete", "start")
        )

    def _no_majority_s(self) -> list[float]:
        """Return the sample times at which fewer than a majority of voters responded."""
        found, answers = [], dict[str, bool]()
        for sample in sorted(self.samples, key=lambda one: one.at_s):
            if not sample.node.startswith("n"):
                continue
            answers[sample.node] = sample.role not in ("down", "silent")
            if len(answers) == self.plan.nodes and 2 * sum(answers.values()) <= self.plan.nodes:
                found.append(sample.at_s)
        return found

    def figures(self) -> dict[str, Any]:
        """Return the figures for the results file."""
        endings = Counter(op.ending.value for op in self.ops)
        return {
            "strikes": len(self.injected),
            "kinds": dict(sorted(Counter(one.kind for one in self.injected).items())),
            "skipped": dict(sorted(self.skipped.items())),
            "operations": dict(sorted(endings.items())),
            "acknowledged": self.acknowledged,
            "recovered": self.recovered,
            "lost": self.lost,
            "doubled": self.doubled,
            "histories": self.histories,
            "undecided": self.undecided,
            "terms": self.terms,
            "write_gap_s": round(self.gap_s(), 3),
            "write_gap_with_majority_s": round(self.gap_with_majority_s(), 3),
            "without_a_core_s": round(self.starved_s(), 1),
            "violations": len(self.violations),
            "seen": dict(sorted(self.notes.items())),
            "rules": dict(sorted(Counter(one.rule for one in self.violations).items())),
            "took_s": round(self.took_s, 1),
            "phases_s": self.phases_s(),
        }

    def verdict(self) -> str:
        """Return a one-line summary."""
        kinds = ", ".join(f"{kind} {count}" for kind, count in sorted(Counter(s.kind for s in self.injected).items()))
        skipped = f", skipped {', '.join(sorted(self.skipped))}" if self.skipped else ""
        return (
            f"{'FAILED' if self.violations else 'passed'}: {len(self.injected)} faults ({kinds}){skipped}, "
            f"{len(self.ops)} operations, {self.histories} histories ({self.undecided} undecided), "
            f"acknowledged {self.acknowledged}, lost {self.lost}, duplicated {self.doubled}, "
            f"recovered {self.recovered}, {self.terms} terms, longest write gap {self.gap_s():.2f} s, with a majority "
            f"up {self.gap_with_majority_s():.2f} s, violations {len(self.violations)}, took {self.took_s:.0f} s, "
            f"longest total CPU starvation "
            f"{self.starved_s():.0f} s"
        )
