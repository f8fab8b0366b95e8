"""The scores of a run's milestones, as the API shows them."""

from __future__ import annotations

from typing import Final

from ringraft.responses.ratings import MilestoneScore
from ringraft.training.history.lines import Line, agents_of, run_of
from ringraft.training.ratings.points import match_view
from ringraft.training.ratings.results import model_of
from ringraft.training.ratings.run_matches import milestones_of
from ringraft.training.ratings.statistics import between_two, score_interval

MODELS_MAX: Final = 200
"""The newest whose games are shown. Each loop's end adds a milestone, so a run of many short loops has many."""
SCORE_DIGITS: Final = 4


def milestone_scores(line: Line) -> list[MilestoneScore]:
    """Return a row for each milestone and opponent: oldest first, and the run's own models before the fixed agents."""
    numbers = {agent: line.generations[model] for model, agent in agents_of(line).items()}
    rows: list[MilestoneScore] = []
    for model, scores in list(milestones_of(line.ratings, run_of(line)).items())[-MODELS_MAX:]:
        earlier = sorted(numbers.keys() & scores.keys(), key=numbers.__getitem__)
        fixed = sorted(opponent for opponent in scores if model_of(opponent)[0] is None)
        for opponent in (*earlier, *fixed):
            score = scores[opponent]
            tally, points, elo = score.tally, score_interval(score.tally, score.players), score.elo
            if not tally.games:
                continue
            value, low, high = (
                round(between_two(share, score.players), SCORE_DIGITS)
                for share in (points.value, points.low, points.high)
            )
            rows.append(
                {
                    "generation": numbers[model],
                    "opponent_generation": numbers.get(opponent),
                    "agent": None if opponent in numbers else opponent,
                    "wins": tally.wins,
                    "draws": tally.draws,
                    "losses": tally.losses,
                    "void": tally.void,
                    "score": {"value": value, "low": low, "high": high},
                    "elo": {"value": elo.value, "low": elo.low, "high": elo.high},
                }
            )
            if means := match_view(tally):
                rows[-1]["points"] = means
    return rows
