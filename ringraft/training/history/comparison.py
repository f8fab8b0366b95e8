"""Compares the runs of a variant, for ``elo compare``. The API calls a run an *experiment*.

``entry`` copies what is needed of a run from the state. ``rate`` then runs in a thread: it picks one model of each run,
ranks these *contenders*, and judges the top one by its direct games. ``groups.py`` compares groups of seeds instead.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from ringraft.base.outcomes import as_subject, label
from ringraft.games.description import Description
from ringraft.responses.parts import Json
from ringraft.responses.ratings import CurvePoint, Differences, Experiment, ExperimentsVerdict, MatchVerdict
from ringraft.state.records import ACTIVE, CostRecord, LoopRecord, Milestone
from ringraft.state.tables import Tables
from ringraft.state.training.datasets import games_of
from ringraft.state.training.decide.cost import MODEL_PREFIX_BYTES, cost_of_run, running_ms
from ringraft.state.view import cost_view, dollars
from ringraft.training.history.experiments import NAMES_SHOWN, differing, learning_settings, name_of, params_of
from ringraft.training.history.lines import Line
from ringraft.training.history.recipes import Recipe, deleted_sources, recipe_of
from ringraft.training.ratings.answers import between, interval_view, unplayed
from ringraft.training.ratings.elo import SHOWN_DIGITS, Rating, Ratings
from ringraft.training.ratings.measured import direct_scores, measured_lead
from ringraft.training.ratings.points import against_anchor, match_view, mean_view, own_scores
from ringraft.training.ratings.statistics import Tally

POINTS_MAX: Final = 200
HOUR_MS: Final = 3_600_000


class Entry(NamedTuple):
    """One experiment. It holds all that ``rate`` needs of the state, so that a thread can call that."""

    row: Experiment
    line: Line
    marks: Sequence[Milestone]
    """The run's games, time and cost up to each training."""
    game: Description
    recipe: Recipe


class Contender(NamedTuple):
    """A run's row in the answer, and the rating of the model that stands for it."""

    row: Experiment
    rating: Rating

    @property
    def agent(self) -> str:
        return self.rating.model

    @property
    def name(self) -> str:
        """The run's name in a sentence."""
        return label(self.row["name"])


def entry(
    tables: Tables,
    key: str,
    line: Line,
    loop: LoopRecord | None,
    config: Mapping[str, Any],
    game: Description,
    until: int | None,
) -> Entry:
    """An experiment without its ratings. Its ``params`` include the defaults, so that equal values look equal.

    Its recipe ends with generation ``until``, if that is given.
    """
    recipe = recipe_of(tables, key, loop, game)
    cost, dataset = tables.costs.get(key) or CostRecord(key, 0), games_of(tables, key)
    row: Experiment = {
        "name": name_of(key),
        "config": key,
        "games": dataset.totals.games,
        "hours": _hours(running_ms(cost, tables.log_ms)),
        **cost_view(cost_of_run(tables, key)),
        "loop": loop.loop_id if loop else None,
        "state": None if loop is None else "running" if loop.state == ACTIVE else loop.state.lower(),
        "params": {**game.params, **params_of(config)},
        "settings": learning_settings(config) | deleted_sources(tables, loop) if loop else {},
        "generations": max(line.generations.values(), default=0),
        "best": line.best,
        "best_generation": line.generations.get(line.best or ""),
        "rated_generation": None,
        "simulations": line.simulations,
        "elo": None,
        "error": None,
        "is_anchored": False,
        "difference": None,
        "points": None,
        "points_generation": None,
        "curve": [],
        "group": name_of(key),
        "seed": recipe.seed,
        "versions": list(recipe.versions),
        "code": list(recipe.code),
    }
    if until is not None:
        recipe = recipe_of(tables, key, loop, game, until)
    return Entry(row, line, tables.lineages[key].milestones if key in tables.lineages else (), game, recipe)


def differences(rows: Sequence[Experiment]) -> Differences:
    return {
        "params": differing([row["params"] for row in rows]),
        "settings": differing([row["settings"] for row in rows]),
    }


def rate(entries: Sequence[Entry]) -> ExperimentsVerdict:
    """Add the ratings to the entries' rows, and return the verdict."""
    ratings = entries[0].line.ratings if entries else Ratings()
    anchor_games = against_anchor(ratings)
    measured = [(run, measured_models(run.line)) for run in entries]
    contenders = [_rate_run(run, models, anchor_games) for run, models in measured]
    ranked = _rank([contender for contender in contenders if contender is not None], ratings)
    if ranked:
        top = ranked[0]
        for rival in ranked[1:]:
            rival.row["difference"] = interval_view(ratings.difference(rival.agent, top.agent))
        for run, models in measured:
            run.row["curve"] = _curve(run, models, top.rating, anchor_games)
    return _with_unequal_matches(_judge(ranked, ratings), entries)


def _rate_run(run: Entry, models: Sequence[str], anchor_games: Mapping[str, Tally]) -> Contender | None:
    """Add the best model's rating and points to the run's row. Until it has played, its predecessor's count."""
    row, line = run.row, run.line
    best_generation = line.generations.get(line.best or "", row["generations"])
    until_best = [model for model in models if line.generations[model] <= best_generation]
    if not until_best:
        return None
    rating = line.rated[until_best[-1]]
    row["rated_generation"] = line.generations[until_best[-1]]
    row["is_anchored"] = rating.is_confirmed
    row["elo"] = rating.elo
    row["error"] = rating.error
    if with_points := [model for model in until_best if line.rated[model].model in anchor_games]:
        row["points"] = match_view(anchor_games[line.rated[with_points[-1]].model])
        row["points_generation"] = line.generations[with_points[-1]]
    return Contender(row, rating)


def _rank(contenders: Sequence[Contender], ratings: Ratings) -> list[Contender]:
    """Order the runs by Elo. In a game for points, their direct games go first, and then their lead over the anchor."""
    by_elo = sorted(contenders, key=lambda contender: (not contender.rating.is_confirmed, -contender.rating.elo))
    if not ratings.points:
        return by_elo
    scores = direct_scores(ratings, {contender.agent for contender in contenders})

    def place(contender: Contender) -> tuple[int, float]:
        lost_matches = sum(score.mean < 0 for score in scores.get(contender.agent, {}).values())
        points = contender.row["points"]
        return lost_matches, -points["lead"]["value"] if points else math.inf

    return sorted(by_elo, key=place)


def _hours(duration_ms: int) -> float:
    return round(duration_ms / HOUR_MS, 5)


def measured_models(line: Line) -> list[str]:
    """Return the models that have rating games, oldest first, without the rejected and the abandoned ones."""
    left_out = line.abandoned | _rejected_models(line)
    models = [model for model in line.generations if line.rating_of(model) and model not in left_out]
    confirmed = [model for model in models if not line.rated[model].is_provisional]
    if confirmed or line.best not in line.rated:
        return confirmed
    # Only gate games reach the anchor, but the models may have played each other.
    best = line.rated[str(line.best)].model
    linked = [model for model in models if line.ratings.are_linked(line.rated[model].model, best)]
    return linked if len(linked) > 1 else []


def _rejected_models(line: Line) -> set[str]:
    """Return the models that have played a gate and have never been the best."""
    models = {line.rated[model].model: model for model in line.generations if model in line.rated}
    gates = (pairing for pairing in line.ratings.pairings(models) if pairing.is_gate)
    return {models[agent] for gate in gates for agent in (gate.agent, gate.opponent)} - line.bests


def _judge(ranked: Sequence[Contender], ratings: Ratings) -> ExperimentsVerdict:
    """Return the verdict on the top run against the others."""
    verdict: ExperimentsVerdict = {
        "state": "too_early",
        "answer": "Too early",
        "detail": "Fewer than two runs have a model with rating games.",
        "top": ranked[0].row["name"] if ranked else None,
        "warning": None,
    }
    if len(ranked) < 2:
        return verdict
    top, *rivals = ranked
    if unlinked := [rival.name for rival in rivals if rival.row["difference"] is None]:
        detail = (
            f"No rating games link {top.name} with {', '.join(unlinked)}, so their Elo is not on one scale. "
            "A match between them links them."
        )
        return {**verdict, "state": "unlinked", "answer": "Not comparable", "detail": detail}
    if same := [rival.name for rival in rivals if rival.agent == top.agent]:
        detail = f"{as_subject(top.name)} and {same[0]} arrived at the same model file."
        return {**verdict, "state": "same", "answer": "Same model", "detail": detail}
    rival, words = _judge_closest(top, rivals, ratings)
    models = " and ".join(f"generation {side.row['rated_generation']} of {side.name}" for side in (top, rival))
    return {**verdict, **words, "detail": f"{words['detail']} This compares {models}."}


def _judge_closest(top: Contender, rivals: Sequence[Contender], ratings: Ratings) -> tuple[Contender, MatchVerdict]:
    """Return a rival that the top run has not played, or else the one that it leads least surely, with the verdict."""
    leads = []
    for rival in rivals:
        lead = measured_lead(ratings, top.agent, rival.agent)
        if lead is None:
            estimate = ratings.difference(top.agent, rival.agent)
            assert estimate is not None
            return rival, unplayed(top.name, rival.name, estimate, has_points=bool(ratings.points))
        leads.append((lead, rival))
    lead, closest = min(leads, key=lambda pair: pair[0].interval.low)
    return closest, between(top.name, closest.name, lead)


def _with_unequal_matches(verdict: ExperimentsVerdict, entries: Sequence[Entry]) -> ExperimentsVerdict:
    """Change the verdict if the rated experiments played their matches with different ``params``.

    If that is certain, the rows lose their ``difference``.
    """
    rated = [(run.row["params"], run.game) for run in entries if run.row["elo"] is not None]
    detail, warning = unequal_matches(rated)
    if detail is None:
        return {**verdict, "warning": warning}
    for run in entries:
        run.row["difference"] = None
    return {**verdict, "state": "different_params", "answer": "Not comparable", "detail": detail}


def unequal_matches(runs: Sequence[tuple[Json, Description]]) -> tuple[str | None, str | None]:
    """Return why the Elo of runs with these ``params`` is not comparable, or else why it may not be."""
    games = [game for params, game in runs if params]
    names = differing([params for params, _ in runs])
    if used := [name for name in names if any(name in (game.match_params or ()) for game in games)]:
        detail = (
            f"Their matches are played with different params ({_listed(used)}), so their Elo is not on one scale. "
            "In a match between them both play with the same."
        )
        return detail, None
    if names and any(game.match_params is None for game in games):
        return None, f"The Elo is comparable only if matches ignore the params that differ: {_listed(names)}."
    return None, None


def _listed(names: Sequence[str]) -> str:
    return ", ".join(names[:NAMES_SHOWN]) + (", …" if len(names) > NAMES_SHOWN else "")


def _curve(run: Entry, models: Sequence[str], top: Rating, anchor_games: Mapping[str, Tally]) -> list[CurvePoint]:
    """Return at most ``POINTS_MAX`` evenly spread models, with the first and the last."""
    line = run.line
    is_priced = run.row["dollars"] is not None
    # If two trainings gave the same model, the earlier one counts.
    marks = {mark[0].hex(): mark for mark in reversed(run.marks)}
    if len(models) > POINTS_MAX:
        marked = [model for model in models if model[: 2 * MODEL_PREFIX_BYTES] in marks]
        if len(marked) >= POINTS_MAX:
            models = list(dict.fromkeys((models[0], *marked, models[-1])))
        models = [models[at * (len(models) - 1) // (POINTS_MAX - 1)] for at in range(POINTS_MAX)]
    scores = own_scores(line.ratings) if line.is_solo else {}
    points: list[CurvePoint] = []
    for model in models:
        rating, mark = line.rated[model], marks.get(model[: 2 * MODEL_PREFIX_BYTES])
        gap = line.ratings.difference(rating.model, top.model)
        points.append(
            {
                "generation": line.generations[model],
                "elo": rating.elo,
                "error": rating.error,
                "error_to_top": round(gap.high - gap.value, SHOWN_DIGITS) if gap else None,
                "games": mark[1] if mark else None,
                "hours": _hours(mark[2]) if mark else None,
                "dollars": dollars(mark[3]) if mark and is_priced else None,
                "mean_score": mean_view(scores[rating.model])["value"] if rating.model in scores else None,
            }
        )
        if means := match_view(anchor_games.get(rating.model, Tally())):
            points[-1]["points"] = means
    return points
