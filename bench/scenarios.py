"""Names for the sets of options with which the manual's figures are measured."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Mapping, Sequence


def parse_with_scenario(
    parser: argparse.ArgumentParser, scenarios: Mapping[str, str], arguments: Sequence[str] | None = None
) -> argparse.Namespace:
    """Return the options, with those of the scenario that the arguments name. An option beside it wins."""
    listing = "; ".join(f"{name} is {options}" for name, options in scenarios.items())
    parser.add_argument("scenario", nargs="?", choices=scenarios, help=f"a set of options: {listing}")
    given = sys.argv[1:] if arguments is None else arguments
    scenario = parser.parse_args(given).scenario
    return parser.parse_args([*scenarios.get(scenario, "").split(), *given])
