"""How a module of this package declares its cases."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from bench.features.rig import Rig

Step = Callable[[], object]
WAYS: Final = ("command", "python", "http")


@dataclass(frozen=True, slots=True)
class Ways:
    """The steps to time. A way that the feature lacks is left out."""

    baseline: Step
    command: Step | None = None
    python: Step | None = None
    http: Step | None = None
    before: Step = lambda: None
    """Runs before each step, and is not timed."""


Prepare = Callable[[Rig, int], Ways]
"""Makes an input of the given size. That is not timed."""


@dataclass(frozen=True, slots=True)
class Case:
    name: str
    prepare: Prepare
    sizes: tuple[int, ...]
    """A small and a large input, or only the large one."""
    unit: str
    baseline: str
    is_wall: bool
    """Whether the ratio is of wall time, for a feature that waits. Otherwise it is of CPU time."""


def case(sizes: tuple[int, ...], unit: str, baseline: str, *, is_wall: bool = False) -> Callable[[Prepare], Case]:
    """Declare a case, which is named after its function."""
    return lambda prepare: Case(prepare.__name__, prepare, sizes, unit, baseline, is_wall)
