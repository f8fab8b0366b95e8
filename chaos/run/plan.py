"""The complete options of a run. The same plan generates the same faults."""

from __future__ import annotations

import json
import shlex
from dataclasses import asdict, dataclass, field, fields
from typing import Any

MODES = ("raft", "bully", "hybrid")
ENVIRONMENTS = ("loopback", "netns")
WORKLOADS = (
    "queue",
    "zombies",
    "locks",
    "copies",
    "selfplay",
    "continuous",
    "checkpoints",
    "store",
    "membership",
    "upgrade",
)
FAULTS = ("kill", "partition", "pause", "clock", "disk")
DURATION_S = 60.0


@dataclass(frozen=True, slots=True)
class RunPlan:
    """The options of one run. If ``schedule`` is None, the faults are generated from the seed."""

    mode: str = "raft"
    nodes: int = 3
    workers: int = 0
    faults: tuple[str, ...] = ("kill", "pause")
    duration_s: float = DURATION_S
    seed: int = 0
    env: str = "loopback"
    workloads: tuple[str, ...] = ("queue", "zombies")
    mutant: str | None = None
    schedule: dict[str, Any] | None = field(default=None, compare=False)
    build: str | None = None
    """A directory with the ``ringraft`` package that voters start with in the ``upgrade`` workload."""

    def command(self) -> str:
        """Return the command that regenerates this plan. An explicit schedule must be replayed from its file."""
        words = ["bin/ringraft-chaos", "run", "--mode", self.mode, "--nodes", str(self.nodes)]
        words += ["--workers", str(self.workers)] if self.workers else []
        words += ["--faults", ",".join(self.faults), "--duration", f"{self.duration_s:g}s", "--seed", str(self.seed)]
        words += ["--env", self.env, "--workload", ",".join(self.workloads)]
        words += ["--build", self.build] if self.build else []
        return shlex.join(words + (["--mutant", self.mutant] if self.mutant else []))

    def as_json(self) -> str:
        """Serialize the plan for ``from_json``."""
        return json.dumps(asdict(self), sort_keys=True)

    @classmethod
    def from_json(cls, text: str) -> RunPlan:
        """Parse a plan. Raises ValueError if it is invalid."""
        try:
            found = json.loads(text)
            unknown = found.keys() - {one.name for one in fields(cls)}
            if unknown:
                raise ValueError(f"unknown fields {', '.join(sorted(unknown))}")
            lists = {name: tuple(found[name]) for name in ("faults", "workloads") if name in found}
            plan = cls(**{**found, **lists})
        except (TypeError, KeyError, AttributeError, json.JSONDecodeError) as error:
            raise ValueError(f"invalid run options: {error}") from error
        if plan.mode not in MODES:
            raise ValueError(f"unknown mode {plan.mode!r}; use one of {', '.join(MODES)}")
        if plan.env not in ENVIRONMENTS:
            raise ValueError(f"unknown env {plan.env!r}; use one of {', '.join(ENVIRONMENTS)}")
        return plan
