"""Compares the experiments of a variant: their ratings by what each took, and the verdict on them."""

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
    game: Description
    recipe: Recipe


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
    rated: list[tuple[Experiment, Rating]] = []
    ratings = entries[0].line.ratings if entries else Ratings()
    measured, anchor_games = [measured_models(one.line) for one in entries], against_anchor(ratings)
    for (row, line, *_), models in zip(entries, measured, strict=True):
        # A new best model has no rating games yet. Until it has, its newest measured predecessor stands in.
        newest = line.generations.get(line.best or "", row["generations"])
        if model := next((one for one in reversed(models) if line.generations[one] <= newest), None):
            rating = line.rated[model]
            row["rated_generation"], row["is_anchored"] = line.generations[model], rating.is_confirmed
            row["elo"], row["error"] = rating.elo, rating.error
            rated.append((row, rating))
            until_best = reversed(models[: models.index(model) + 1])
            if scored := next((one for one in until_best if line.rated[one].model in anchor_games), None):
                row["points"] = match_view(anchor_games[line.rated[scored].model])
                row["points_generation"] = line.generations[scored]
    rated.sort(key=lambda pair: (not pair[1].is_confirmed, -pair[1].elo))
    if ratings.points:
        rated = _by_points(rated, ratings)
    for (row, line, marks, *_), models in zip(entries, measured, strict=True):
        if rated:
            row["curve"] = _curve(line, models, marks, rated[0][1], anchor_games, is_priced=row["dollars"] is not None)
    return _with_unequal_matches(_verdict(rated, ratings), entries)


def _by_points(rated: Sequence[tuple[Experiment, Rating]], ratings: Ratings) -> list[tuple[Experiment, Rating]]:
    """Order the runs by how many others they trail in their own games, and then by their lead over the anchor."""
    scores = direct_scores(ratings, {rating.model for _, rating in rated})

    def place(row: Experiment, rating: Rating) -> tuple[int, float]:
        trailed = sum(score.mean < 0 for score in scores.get(rating.model, {}).values())
        return trailed, -row["points"]["lead"]["value"] if row["points"] else math.inf

    return sorted(rated, key=lambda pair: place(*pair))


def _hours(duration_ms: int) -> float:
    return round(duration_ms / HOUR_MS, 5)


def measured_models(line: Line) -> list[str]:
    """The models that have rating games, oldest first. Gate games alone flatter a model."""
    own = [model for model in line.generations if line.rating_of(model) and model not in line.abandoned]
    if (confirmed := [model for model in own if not line.rated[model].is_provisional]) or line.best not in line.rated:
        return confirmed
    # Only gate games reach the anchor, but the models may have played each other.
    best = line.rated[str(line.best)].model
    linked = [model for model in own if line.ratings.are_linked(line.rated[model].model, best)]
    return linked if len(linked) > 1 else []


def _verdict(rated: Sequence[tuple[Experiment, Rating]], ratings: Ratings) -> ExperimentsVerdict:
    """Compare the first experiment with the others, and add ``difference`` to their rows."""
    early: ExperimentsVerdict = {
        "state": "too_early",
        "answer": "Too early",
        "detail": "Fewer than two runs have a model with rating games.",
        "top": rated[0][0]["name"] if rated else None,
        "warning": None,
    }
    if len(rated) < 2:
        return early
    leader, top = label(rated[0][0]["name"]), rated[0][1]
    for row, rating in rated[1:]:
        row["difference"] = interval_view(ratings.difference(rating.model, top.model))
    if unlinked := [label(row["name"]) for row, _ in rated[1:] if row["difference"] is None]:
        detail = (
            f"No rating games link {leader} with {', '.join(unlinked)}, so their Elo is not on one scale. "
            "A match between them links them."
        )
        return {**early, "state": "unlinked", "answer": "Not comparable", "detail": detail}
    if same := [label(row["name"]) for row, rating in rated[1:] if rating.model == top.model]:
        detail = f"{as_subject(leader)} and {same[0]} arrived at the same model file."
        return {**early, "state": "same", "answer": "Same model", "detail": detail}
    return {**early, **_from_own_games(rated, ratings)}


def _from_own_games(rated: Sequence[tuple[Experiment, Rating]], ratings: Ratings) -> MatchVerdict:
    """Return the verdict on the first experiment and its closest rival, which need not be the second."""
    (leader, top), *rivals = rated
    leads = []
    for rival, rating in rivals:
        lead = measured_lead(ratings, top.model, rating.model)
        if lead is None:
            estimate = ratings.difference(top.model, rating.model)
            assert estimate is not None
            words = unplayed(label(leader["name"]), label(rival["name"]), estimate, has_points=bool(ratings.points))
            return _with_generations(words, leader, rival)
        leads.append((lead, rival))
    lead, rival = min(leads, key=lambda each: each[0].interval.low)
    words = between(label(leader["name"]), label(rival["name"]), lead)
    return _with_generations(words, leader, rival)


def _with_generations(words: MatchVerdict, *rows: Experiment) -> MatchVerdict:
    models = " and ".join(f"generation {row['rated_generation']} of {label(row['name'])}" for row in rows)
    return {**words, "detail": f"{words['detail']} This compares {models}."}


def _with_unequal_matches(verdict: ExperimentsVerdict, entries: Sequence[Entry]) -> ExperimentsVerdict:
    """Change the verdict if the rated experiments played their matches with different ``params``.

    If that is certain, the rows lose their ``difference``.
    """
    rated = [(one.row["params"], one.game) for one in entries if one.row["elo"] is not None]
    detail, warning = unequal_matches(rated)
    if detail is None:
        return {**verdict, "warning": warning}
    for one in entries:
        one.row["difference"] = None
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


def _curve(
    line: Line,
    models: Sequence[str],
    marks: Sequence[Milestone],
    top: Rating,
    anchor_games: Mapping[str, Tally],
    *,
    is_priced: bool,
) -> list[CurvePoint]:
    """At most ``POINTS_MAX`` evenly spread models, with the first and the last."""
    # If two trainings gave the same model, the earlier one counts.
    took = {mark[0].hex(): mark for mark in reversed(marks)}
    if len(models) > POINTS_MAX:
        marked = [one for one in models if one[: 2 * MODEL_PREFIX_BYTES] in took]
        models = list(dict.fromkeys((models[0], *marked, models[-1]))) if len(marked) >= POINTS_MAX else models
        models = [models[at * (len(models) - 1) // (POINTS_MAX - 1)] for at in range(POINTS_MAX)]
    scores = own_scores(line.ratings) if line.is_solo else {}
    points: list[CurvePoint] = []
    for model in models:
        rating, mark = line.rated[model], took.get(model[: 2 * MODEL_PREFIX_BYTES])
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
