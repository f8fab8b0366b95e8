"""Names for a benchmark's usual sets of options."""

from __future__ import annotations

import argparse
from collections.abc import Mapping, Sequence


def parse_with_scenario(
    parser: argparse.ArgumentParser, scenarios: Mapping[str, str], arguments: Sequence[str] | None = None
) -> argparse.Namespace:
    """Return the options, with those of the scenario that the arguments name. An option beside it wins."""
    listing = "; ".join(f"{name} is {options}" for name, options in scenarios.items())
    parser.add_argument("scenario", nargs="?", choices=scenarios, help=f"a set of options: {listing}")
    scenario = parser.parse_args(arguments).scenario
    preset = parser.parse_args(scenarios.get(scenario, "").split())
    return parser.parse_args(arguments, preset)
