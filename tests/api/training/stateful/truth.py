"""Compares what the cluster says of a run with the true strength of its models, and with what its items cost."""

import re

from tests.api.training.stateful.cluster import require

MATCH_SHARE = 0.5
"""The manual's share of the games that a loop's matches keep to, unless its start names another."""
SHARE_SLACK = 0.06
"""A loop of few generations has its first milestones, and a warning is an estimate."""
FIRST_MILESTONE, MILESTONES_MAX = 6, 2
"""By the manual, a healthy story has one at generation 6, and one more at 9 or at its loop's end."""


def check_gates(ledger, status):
    """A gate promotes no weaker model. With all its games, it rejects no stronger one."""
    for entry in status.get("history", ()):
        if entry.get("score") is None or entry.get("against") is None:
            continue
        lead = ledger.strengths[entry["model"]] - ledger.strengths[entry["against"]]
        if entry["promoted"]:
            require(lead >= 0, "a gate promotes a weaker model", entry)
        elif not entry["errors"] and not entry.get("is_overtaken") and not entry.get("is_undecided"):
            require(lead <= 0, "a gate rejects a stronger model", entry)


def check_measured(loop, progress):
    """Each model of this run has been stronger than the last."""
    require(progress["verdict"]["answer"] == "Yes", "a run that gains does not read Yes", progress["verdict"])
    is_on_time = 1 <= len(loop.milestones) <= MILESTONES_MAX and min(loop.milestones.values()) >= FIRST_MILESTONE
    require(is_on_time, "milestones come at other generations", loop.milestones)


def check_cost(loop):
    said = [int(found[1]) / 100 for text in loop.warnings if (found := re.search(r"matches .* (\d+)% of all", text))]
    share = 1 - loop.games["play"] / loop.games.total()
    is_own_size = "num_games" in loop.request
    require(is_own_size or not said, "the default sizes draw a warning", loop.warnings)
    limit = max([MATCH_SHARE, *said]) + SHARE_SLACK
    require(share <= limit, "matches exceed their share", f"{share:.0%} with {loop.games} and {loop.warnings}")
