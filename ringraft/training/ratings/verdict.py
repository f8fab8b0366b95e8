"""Answers "Is my model getting stronger?" from the games of a run's newest milestone (``state.training.milestones``).

A run that has none is judged by the rating games that its best model has played against the same two opponents. The
ratings supply no figure. They only tell of a plateau.
"""

from __future__ import annotations

from collections.abc import Container, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Final, NamedTuple

from ringraft.training.ratings import decline, points
from ringraft.training.ratings.elo import Ratings
from ringraft.training.ratings.measured import Score, direct_scores
from ringraft.training.ratings.statistics import Interval

FALSE_ALARMS: Final = 0.05
"""The most runs without a gain that ever read "Yes", if someone looks at every milestone."""
EARLY_LOOKS: Final = 5
"""So many milestones share the first half of those false alarms."""
UNPLANNED_CHANCE: Final = 0.001
"""The chance of a false alarm at one look at other games. Nothing limits the number of such looks."""


class State(StrEnum):
    TOO_EARLY = "too_early"
    """There are no two models to compare."""
    UNCONFIRMED = "unconfirmed"
    """The best model has not played both earlier ones, or the matches are uneven."""
    UNCLEAR = "unclear"
    GAINING = "gaining"
    PLATEAU = "plateau"
    LOSING = "losing"


@dataclass(frozen=True, slots=True)
class Run:
    """A run's models, as agents."""

    models: Sequence[str]
    """Oldest first, with the rejected ones and without the abandoned ones."""
    best: str | None
    """Without one the newest is judged: the highest rating would be partly luck."""
    bests: Container[str] = ()
    """Those that have been the best."""
    first: str | None = None
    """The model from which the gain is counted, if that is not the oldest."""
    playing: str | None = None
    """The model whose milestone has unfinished games."""
    is_training: bool = False
    """Whether more milestones will come."""


class Played(NamedTuple):
    opponent: str
    score: Score


@dataclass(frozen=True, slots=True)
class Verdict:
    state: State
    model: str | None = None
    """The model that has played. Without any such games, the best one."""
    gain: Played | None = None
    """Its games against the first model."""
    recent: Played | None = None
    """Its games against the best model of a third of the run ago, which may be the first."""
    newer: int = 0
    """The number of models that are newer than the best one."""
    clearly_worse: int = 0
    """How many of those have clearly lost to it, in games or in points. Only counted while the first is the best."""
    unplayed: tuple[str, ...] = ()
    """The opponents that the best model has to play, if the verdict lacks games."""
    beats_first: bool = False
    """The win against the first model is clear, whatever the recent games show."""
    is_within_luck: bool = False
    """Both intervals are above 0, but not far enough for repeated looks."""
    lacks_points: bool = False
    """The rounds of a game for points are clearly won, but the mean points do not bear that out."""
    estimate: Interval | None = None
    """The gain by the ratings, if that is clearly more than the games show."""
    uneven_score: float | None = None
    """As in ``Ratings``."""


def earlier_best(models: Sequence[str], bests: Container[str], first: str, model: str) -> str:
    """Return the best model of a third of the run ago. It is older than ``model``, and not older than ``first``."""
    end = min(_two_thirds(len(models)), models.index(model))
    return next((older for older in reversed(models[models.index(first) : end]) if older in bests), first)


def _two_thirds(generations: int) -> int:
    return 2 * generations // 3


def look_chance(number: int) -> float:
    """Return the chance of a false alarm that a run's n-th milestone may use. All together use ``FALSE_ALARMS``."""
    return FALSE_ALARMS * EARLY_LOOKS / ((EARLY_LOOKS + number - 1) * (EARLY_LOOKS + number))


def milestones_of(ratings: Ratings, run: Run) -> dict[str, Mapping[str, Score]]:
    """Return the scores of the run's finished milestones by model and opponent, oldest first."""
    return {
        model: {opponent: Score(tally, ratings.players) for opponent, tally in ratings.milestones[model].items()}
        for model in run.models
        if model in ratings.milestones and model != run.playing
    }


def verdict(ratings: Ratings, run: Run) -> Verdict:
    models = run.models
    rated = [row for row in map(ratings.of, models) if row is not None]
    if not rated:
        return Verdict(State.TOO_EARLY)
    best = run.best if run.best and run.best in models else rated[-1].model
    newer = sum(ratings.of(model) is not None for model in models[models.index(best) + 1 :])
    if ratings.uneven_score is not None:
        return Verdict(State.UNCONFIRMED, best, newer=newer, uneven_score=ratings.uneven_score)
    is_flat = decline.is_flat([row.elo for row in rated])
    first = run.first if run.first and run.first in models[: models.index(best)] else models[0]
    if best == first:
        worse = _clearly_worse(ratings, best, models[models.index(best) + 1 :])
        return Verdict(State.PLATEAU if is_flat else State.TOO_EARLY, best, newer=newer, clearly_worse=worse)
    evidence = _Evidence(ratings, run, first, best)
    measured = evidence.from_milestones() or evidence.from_rating_games()
    if is_flat and measured.state is not State.LOSING:
        measured = replace(measured, state=State.PLATEAU)
    elif measured.state is State.GAINING and _is_outdated(models, measured, newer):
        measured = replace(measured, state=State.UNCLEAR)
    return replace(measured, newer=newer, estimate=_overstated_gain(ratings, measured))


def _clearly_worse(ratings: Ratings, best: str, newer: Sequence[str]) -> int:
    """Return how many of the newer models have clearly lost to the best one, in their gates or since."""
    scores = direct_scores(ratings, {best, *newer}, with_gates=True)
    against_best = (scores[model][best] for model in newer if best in scores.get(model, {}))
    return sum(score.elo.high < 0 or points.is_clearly_behind(score.tally) for score in against_best)


def _is_outdated(models: Sequence[str], measured: Verdict, newer: int) -> bool:
    """Return whether the best model has stayed for a third of the run, or the measured one is in its older half."""
    since_measured = len(models) - 1 - models.index(measured.model or "")
    is_old = since_measured >= max(decline.RECENT_MIN, len(models) / 2)
    return is_old or newer >= decline.recent_generations(len(models))


def _overstated_gain(ratings: Ratings, measured: Verdict) -> Interval | None:
    if measured.model is None or measured.gain is None:
        return None
    estimate = ratings.difference(measured.model, measured.gain.opponent)
    elo = measured.gain.score.elo
    return estimate if estimate is not None and not elo.is_lower_bound and estimate.low > elo.high else None


class _Evidence:
    """Finds the games that a verdict rests on. They are those of the best model, or else of an older one."""

    def __init__(self, ratings: Ratings, run: Run, first: str, best: str) -> None:
        self._ratings = ratings
        self._run = run
        self._first = first
        self._best = best
        self._places = {model: place for place, model in enumerate(run.models)}
        self._contenders = run.models[self._places[first] + 1 : self._places[best] + 1]

    def from_milestones(self) -> Verdict | None:
        """Return None unless a milestone has games against both earlier models."""
        milestones = milestones_of(self._ratings, self._run)
        contenders = set(self._contenders)
        for number, (model, scores) in reversed(list(enumerate(milestones.items(), 1))):
            earlier = self._against_earlier(model, scores) if model in contenders else []
            if (recent := self._recent(model, earlier)) is not None:
                return self._judge(model, earlier[0], recent, look_chance(number))
        return None

    def from_rating_games(self) -> Verdict:
        """An older model's games are shown, but confirm nothing. In training, only a milestone gives a "Yes"."""
        run = self._run
        scores_by_model = direct_scores(self._ratings, self._places)
        opponents = (self._first, earlier_best(run.models, run.bests, self._first, self._best))
        played = scores_by_model.get(self._best, {})
        unplayed = tuple(opponent for opponent in dict.fromkeys(opponents) if opponent not in played)
        for model in reversed(self._contenders):
            earlier = self._against_earlier(model, scores_by_model.get(model, {}))
            if earlier and self._places[earlier[0].opponent] <= self._places[self._first]:
                gain = max(earlier, key=self._weight_as_first)
                judged = self._judge(model, gain, self._recent(model, earlier), UNPLANNED_CHANCE)
                if model != self._best or (run.is_training and judged.state is not State.LOSING):
                    judged = replace(judged, state=State.UNCONFIRMED)
                return replace(judged, unplayed=unplayed)
        return Verdict(State.UNCONFIRMED, self._best, unplayed=unplayed)

    def _weight_as_first(self, played: Played) -> int:
        """A model from before the first one can stand for it, as in the final match of an old release."""
        return played.score.tally.games if self._places[played.opponent] <= self._places[self._first] else 0

    def _against_earlier(self, model: str, scores: Mapping[str, Score]) -> list[Played]:
        """Return a model's games against the models of the run's older two thirds, oldest first."""
        end = min(self._places[model], max(_two_thirds(len(self._places)), self._places[self._first] + 1))
        opponents = (opponent for opponent in scores if self._places.get(opponent, end) < end)
        played = (Played(opponent, scores[opponent]) for opponent in sorted(opponents, key=self._places.__getitem__))
        return [games for games in played if games.score.tally.games]

    def _recent(self, model: str, earlier: Sequence[Played]) -> Played | None:
        """The run has grown since the model was trained, so its opponent may be newer than it had to be then."""
        if not earlier:
            return None
        until_model = self._run.models[: self._places[model] + 1]
        oldest = earlier_best(until_model, self._run.bests, self._first, model)
        return earlier[-1] if self._places[earlier[-1].opponent] >= self._places[oldest] else None

    def _lacks_points(self, model: str, played: Played) -> bool:
        earned = points.between(self._ratings, model, played.opponent)
        return points.is_unsupported(replace(played.score.tally, points=earned))

    def _judge(self, model: str, gain: Played, recent: Played | None, chance: float) -> Verdict:
        beats_first = gain.score.is_clear_win(chance) and not self._lacks_points(model, gain)
        state, is_within_luck = State.UNCLEAR, False
        if gain.score.is_clear_loss(chance):
            state = State.LOSING
        elif recent is None:
            state = State.UNCONFIRMED
        elif gain.score.is_clear_win(chance) and recent.score.is_clear_win(chance):
            if self._lacks_points(model, gain) or self._lacks_points(model, recent):
                return Verdict(state, model, gain, recent, lacks_points=True)
            state = State.GAINING
        elif gain.score.elo.low > 0 and recent.score.elo.low > 0:
            is_within_luck = True
        lacks_points = state is State.UNCLEAR and gain.score.is_clear_win(chance) and not beats_first
        return Verdict(
            state,
            model,
            gain,
            recent,
            beats_first=beats_first,
            is_within_luck=is_within_luck,
            lacks_points=lacks_points,
        )
