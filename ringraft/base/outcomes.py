"""Words the outcomes of loops and matches, for the command line and for notifications."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any


def format_dollars(dollars: float) -> str:
    """Format a cost: ``$1,204.50``, ``$0.40``, ``$0.0032``."""
    return f"${dollars:.4f}" if 0 < dollars < 0.1 else f"${dollars:,.2f}"


def cost_text(cost: Mapping[str, Any]) -> str:
    """``cost`` has ``dollars`` and ``unpriced_share``."""
    unpriced = cost["unpriced_share"]
    without = f", without the {max(unpriced, 0.01):.0%} of its run time on machines that have no price"
    return format_dollars(cost["dollars"]) + (without if unpriced else "")


def verdict_text(verdict: Mapping[str, Any]) -> str:
    """The answer to whether the models are getting stronger."""
    gain = None if verdict.get("fall") else verdict["gain"]
    elo = gain and ", {:+d} Elo ({:+d} to {:+d})".format(*(round(gain[at]) for at in ("value", "low", "high")))
    return f"{verdict['answer']}{elo or ''}. {verdict['detail']}"


def record_text(counts: Mapping[str, Any]) -> str:
    return f"won {counts['wins']}, drew {counts['draws']} and lost {counts['losses']}"


def match_lines(match: Mapping[str, Any]) -> list[str]:
    """The score of a match between experiments, and then its verdict and any trouble."""
    sides = " against ".join(
        f"{name} (generation {number})" for name, number in zip(match["names"], match["generations"], strict=True)
    )
    if (verdict := match["verdict"]) is None:
        lines = [f"Match of {sides}: {match['state']}, {match['games']} of {match['num_games']} games."]
    else:
        lines = [f"Match of {sides}: {record_text(match)}.", f"{verdict['answer']}. {verdict['detail']}"]
    return [*lines, str(match["why"])] if match["why"] else lines


def use_text(use: Mapping[str, Any]) -> str:
    """What trainings did with a dataset's games. The newest trainings are named apart if they differ."""

    def ratios(of: Mapping[str, Any]) -> str:
        times = of["times_trained"]
        others = "" if times is None else f", the others {times:,.1f} times each"
        return f"{of['unused_share']:.0%} never trained on{others}"

    parts = [ratios(use)] if use["used_games"] or use["unused_games"] else []
    if parts and ratios(recent := use["recent"]) != parts[0]:
        parts.append(f"in the last {recent['trainings']} trainings {ratios(recent)}")
    if use["repeated_games"]:
        parts.append(f"{use['repeated_games']:,} in repeated files")
    return "; ".join(parts) or "none trained on yet"
