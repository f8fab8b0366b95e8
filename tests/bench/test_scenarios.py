"""A benchmark's scenario stands for a set of options."""

import argparse

import pytest

from bench.scenarios import parse_with_scenario


@pytest.mark.parametrize(
    ("arguments", "rtt", "writers"),
    [("", [30], 8), ("far", [400], 2), ("far --writers 5", [400], 5), ("--writers 5 far", [400], 5)],
)
def test_a_scenario_replaces_the_defaults_and_a_given_option_wins(arguments, rtt, writers):
    parser = argparse.ArgumentParser()
    parser.add_argument("--rtt", type=int, nargs="+", default=[30])
    parser.add_argument("--writers", type=int, default=8)
    options = parse_with_scenario(parser, {"far": "--writers 2 --rtt 400"}, arguments.split())
    assert (options.rtt, options.writers) == (rtt, writers)
