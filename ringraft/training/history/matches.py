"""The results of matches between the best models of two experiments."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from ringraft.archive.store import Archive
from ringraft.base.outcomes import label
from ringraft.base.run_name import players_of
from ringraft.responses.ratings import Match
from ringraft.state.training.decide.promotion import PLAN_TYPE
from ringraft.state.training.results import MATCH_PREFIX
from ringraft.training.ratings.answers import between, interval_view
from ringraft.training.ratings.score import Lead
from ringraft.training.ratings.statistics import Interval


async def finished_match(archive: Archive, name: str) -> Match | None:
    """The result of a match, from its last step; None if it is not done. Raises ArchiveBusy."""
    steps, _ = await archive.history(work_type=PLAN_TYPE, group=name, limit=3, cursor=None)
    for step in steps:
        match step:
            case {"config": {"sides": {"variant": str(variant)}}, "result": {"state": "done"} as report}:
                if is_match(step, variant):
                    return {**match_view(step, report), "id": name}
    return None


def is_match(item: Mapping[str, Any], variant: str) -> bool:
    """Anybody can add an item with such an id, so its config is checked."""
    match item["config"]:
        case {
            "num_games": int(),
            "sides": {
                "variant": str(own),
                "first": {"name": str(), "generation": int() | None},
                "second": {"name": str(), "generation": int() | None},
            },
        }:
            return own == variant and item["work_id"].startswith(MATCH_PREFIX)
    return False


def match_view(first: Mapping[str, Any], report: Mapping[str, Any]) -> Match:
    """``first`` is the match's first step, and ``report`` its gauntlet's progress."""
    sides = [first["config"]["sides"][side] for side in ("first", "second")]
    names, counts = [side["name"] for side in sides], dict.fromkeys(("games", "wins", "draws", "losses"), 0)
    elo, verdict, points_lead = None, None, None
    match report.get("opponents"):
        case [
            {
                "games": int(games),
                "elo": {"value": int() | float(), "low": int() | float(), "high": int() | float()},
            } as one
        ]:
            counts, elo = {name: one.get(name, 0) for name in counts}, one["elo"] if games else None
            if games and report["state"] == "done":
                lead = Lead(Interval(*(one["elo"][at] for at in ("value", "low", "high"))), _points_lead(one))
                labels = [label(name) for name in names]
                if names[0] == names[1]:
                    labels = [f"generation {side['generation']}" for side in sides]
                verdict, points_lead = between(labels[0], labels[1], lead), interval_view(lead.points)
    shown: Match = {
        "id": first["work_id"],
        "state": report["state"],
        "created_at": first["created_at"],
        "names": names,
        "generations": [side["generation"] for side in sides],
        "num_players": players_of(first["config"]["sides"]["variant"]),
        "num_games": first["config"]["num_games"],
        "games": counts["games"],
        "wins": counts["wins"],
        "draws": counts["draws"],
        "losses": counts["losses"],
        "elo": elo,
        "verdict": verdict,
        "why": report.get("why") or report.get("warning") or report.get("first_error"),
    }
    return shown if points_lead is None else {**shown, "points_lead": points_lead}


def _points_lead(opponent: Mapping[str, Any]) -> Interval | None:
    """Return the candidate's lead in points from a gauntlet's row, if that has one."""
    match opponent.get("points"):
        case {"lead": {"value": int() | float(), "low": int() | float(), "high": int() | float()} as lead}:
            return Interval(lead["value"], lead["low"], lead["high"])
    return None
