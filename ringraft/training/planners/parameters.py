"""The named parameters that a search tunes, and its estimate of them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from ringraft.base.endings import ArgumentError
from ringraft.base.schema import Field, Map, Number, Object
from ringraft.games.arguments import OPTION_NAME

PARAMETERS_MAX: Final = 128
STEPS_IN_RANGE: Final = 20
"""By default a parameter's step is this part of its range, as in Stockfish's own tunings."""
SHOWN_DIGITS: Final = 6
_VALUE: Final = Number(-1e9, 1e9)
PARAMETERS: Final = Map(
    Object(
        {
            "start": Field(_VALUE, "Its first value.", required=True),
            "min": Field(_VALUE, "Its lowest value.", required=True),
            "max": Field(_VALUE, "Its highest value.", required=True),
            "step": Field(
                Number(0, 1e9, above=True),
                f"A change that makes a small difference. Default: 1/{STEPS_IN_RANGE} of the range.",
            ),
        }
    ),
    PARAMETERS_MAX,
    OPTION_NAME,
)


@dataclass(frozen=True, slots=True)
class Parameter:
    name: str
    start: float
    low: float
    high: float
    step: float
    is_whole: bool
    """Whether its start, its bounds and any stated step are whole numbers, so that its values are too."""

    def clipped(self, value: float) -> float:
        return min(self.high, max(self.low, value))

    def shown(self, value: float) -> float:
        return round(value) if self.is_whole else float(f"{value:.{SHOWN_DIGITS}g}")


def parameters_of(given: Mapping[str, Mapping[str, float]]) -> list[Parameter]:
    """Return the parameters of a request, in the order of their names. Raises ArgumentError."""
    parameters = []
    for name, fields in sorted(given.items()):
        start, low, high = fields["start"], fields["min"], fields["max"]
        if not low <= start <= high or low == high:
            fix = "give a start from min to max, and a min below max"
            raise ArgumentError(f"parameters: {name} has start {start:g}, min {low:g} and max {high:g}; {fix}")
        is_whole = all(value == int(value) for value in fields.values())
        step = fields.get("step", max((high - low) / STEPS_IN_RANGE, 1 if is_whole else 0))
        parameters.append(Parameter(name, start, low, high, step, is_whole))
    return parameters


def estimate(parameters: Sequence[Parameter], values: Sequence[float]) -> dict[str, Any]:
    """Return these values as the options of a build."""
    return {one.name: one.shown(one.clipped(value)) for one, value in zip(parameters, values, strict=True)}
