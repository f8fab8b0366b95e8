"""Answers "Is my model getting stronger?" from the games of a run's newest milestone (``state.training.milestones``).

Its *step* decides: the games of a few of the newest best models against as many from a third of the run ago. Its *gain*
is the best model's score against the first. A run that has no milestone is judged by the rating games that its best
model has played against the same opponents. The ratings supply no figure. They only tell of a plateau.
"""

from __future__ import annotations

from collections.abc import Container, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from itertools import product
from typing import Final, NamedTuple

from ringraft.training.ratings import decline
from ringraft.training.ratings.elo import Ratings
from ringraft.training.ratings.measured import direct_scores
from ringraft.training.ratings.score import Score, pooled, side_of_level
from ringraft.training.ratings.statistics import Interval, Tally

FALSE_ALARMS: Final = 0.05
"""The most runs without a gain that ever read "Yes", if someone looks at every milestone."""
EARLY_LOOKS: Final = 5
"""So many milestones share the first half of those false alarms."""
OUTCLASSED_ELO: Final = 450.0
"""The first model no longer scores once it is surely this far behind, as after 60 lost games in a row."""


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
    model: str
    opponent: str
    score: Score


@dataclass(frozen=True, slots=True)
class Verdict:
    state: State
    model: str | None = None
    """The model that has played. Without any such games, the best one."""
    gain: Played | None = None
    """Its games against the first model, or those of an older model if the first no longer scores."""
    step: Sequence[Played] = ()
    """Its games against the best model of a third of the run ago, which may be the first, and then the other pairs."""
    newer: int = 0
    """The number of models that are newer than the best one."""
    clearly_worse: int = 0
    """How many of those have clearly lost to it. Only counted while the first is the best."""
    unplayed: tuple[str, ...] = ()
    """The opponents that the best model has to play, if the verdict lacks games."""
    beats_first: bool = False
    """The win against the first model is clear, whatever the recent games show."""
    overruling: Played | None = None
    """Newer games that contradict the milestone."""
    estimate: Interval | None = None
    """The gain by the ratings, if that is clearly more than the games show."""
    uneven_score: float | None = None
    """As in ``Ratings``."""

    @property
    def recent(self) -> Score | None:
        """All games of the step."""
        return pooled([played.score for played in self.step]) if self.step else None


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
    measured = _measured_models(ratings, run)
    return {
        model: {opponent: Score(tally, ratings.players) for opponent, tally in ratings.milestones[model].items()}
        for model in run.models[: run.models.index(measured[-1]) + 1 if measured else 0]
        if model in ratings.milestones
    }


def _measured_models(ratings: Ratings, run: Run) -> list[str]:
    """Return the best model of each finished milestone. Only it plays the first model and the fixed agents."""
    after_first = set(run.models[run.models.index(run.first) + 1 if run.first in run.models else 1 :])
    played = (model for model in run.models if model in ratings.milestones and model != run.playing)
    return [model for model in played if not after_first.issuperset(ratings.milestones[model])]


def has_outclassed_first(ratings: Ratings, run: Run) -> bool:
    """Return whether the first model did not score in the last milestone that it played."""
    first = run.first or run.models[0]
    gains = [scores[first] for scores in milestones_of(ratings, run).values() if first in scores]
    return bool(gains) and is_outclassed(gains[-1])


def is_outclassed(gain: Score) -> bool:
    """Return whether the first model no longer scores. A lead in points has no such ceiling."""
    return not gain.tally.has_points and gain.elo.low >= OUTCLASSED_ELO


def verdict(ratings: Ratings, run: Run) -> Verdict:
    models = run.models
    rated = [row for row in map(ratings.of, models) if row is not None]
    if not rated:
        return Verdict(State.TOO_EARLY)
    best = run.best if run.best and run.best in models else rated[-1].model
    newer = sum(ratings.of(model) is not None for model in models[models.index(best) + 1 :])
    if ratings.uneven_score is not None:
        return Verdict(State.UNCONFIRMED, best, newer=newer, uneven_score=ratings.uneven_score)
    is_flat = decline.is_flat([row.elo for row in rated if row.is_anchored or not rated[0].is_anchored])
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
    return sum(score.side() < 0 for score in against_best)


def _is_outdated(models: Sequence[str], measured: Verdict, newer: int) -> bool:
    """Return whether the best model has stayed for a third of the run, or the measured one is in its older half."""
    since_measured = len(models) - 1 - models.index(measured.model or "")
    is_old = since_measured >= max(decline.RECENT_MIN, len(models) / 2)
    return is_old or newer >= decline.recent_generations(len(models))


def _overstated_gain(ratings: Ratings, measured: Verdict) -> Interval | None:
    if measured.gain is None or measured.gain.score.tally.has_points:
        return None
    estimate = ratings.difference(measured.gain.model, measured.gain.opponent)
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
        gates = (pairing for pairing in ratings.pairings(self._places) if pairing.is_gate)
        self._gated = {model for gate in gates for model in (gate.agent, gate.opponent)}

    def from_milestones(self) -> Verdict | None:
        """Return None unless a milestone has its step.

        If the first model has not played although it still scored, as when new code cannot load it, the gain is counted
        from the step's opponent.
        """
        milestones, contenders = milestones_of(self._ratings, self._run), set(self._contenders)
        gain, found = None, None
        for number, model in enumerate(_measured_models(self._ratings, self._run), 1):
            earlier = self._against_earlier(model, milestones[model]) if model in contenders else []
            gain = self._gain(earlier) or gain
            recent = self._recent(model, earlier)
            if recent is not None:
                if gain is not None and (gain.model == model or is_outclassed(gain.score)):
                    found = gain, recent, number
                else:
                    found = recent, recent, number
        if found is None:
            return None
        gain, recent, number = found
        judged = self._judge(recent.model, gain, self._step(recent, milestones), look_chance(number))
        return self._overruled(judged) or self._fallen(judged) or judged

    def _step(self, recent: Played, milestones: Mapping[str, Mapping[str, Score]]) -> list[Played]:
        """Return the pairs that reach across ``recent.opponent``, newest first. No model is in two of them.

        Some may be of the milestone before, if a loop has ended soon after it.
        """
        first, middle, last = (self._places[model] for model in (self._first, recent.opponent, recent.model))
        pairs = {recent.opponent: recent}
        for model in reversed(self._run.models[middle + 1 : last]):
            for played in reversed(self._against_earlier(model, milestones.get(model, {}))):
                if first < self._places[played.opponent] < middle and played.opponent not in pairs:
                    pairs[played.opponent] = played
                    break
        return list(pairs.values())

    def _overruled(self, judged: Verdict) -> Verdict | None:
        """A "Yes" or "No" gives way if other games of its model, or of a newer one, clearly show the opposite."""
        if judged.state not in (State.GAINING, State.LOSING):
            return None
        assert judged.model and judged.gain and judged.recent
        opposite = -1 if judged.state is State.GAINING else 1
        grounds = {judged.gain.opponent: judged.gain.score, judged.step[0].opponent: judged.recent}
        opponents = [opponent for opponent, score in grounds.items() if score.side() == -opposite]
        models = self._run.models[self._places[judged.model] : self._places[self._best] + 1]
        scores = direct_scores(self._ratings, {*models, *opponents})
        for model, opponent in product(reversed(models), opponents):
            if (score := scores.get(model, {}).get(opponent)) is None:
                continue
            others = Score(score.tally - self._ratings.milestones.get(model, {}).get(opponent, Tally()), score.players)
            if others.side(look_chance(1)) == opposite:
                return replace(judged, state=State.UNCLEAR, overruling=Played(model, opponent, others))
        return None

    def _fallen(self, judged: Verdict) -> Verdict | None:
        """A "Yes" also gives way if a newer best model is further below one that earned it than models scatter."""
        if judged.state is not State.GAINING or judged.model == self._best:
            return None
        for winner in (played.model for played in judged.step):
            scores = direct_scores(self._ratings, (self._best, winner)).get(self._best, {})
            if winner in scores and side_of_level([scores[winner]], look_chance(1)) < 0:
                return replace(judged, state=State.UNCLEAR, overruling=Played(self._best, winner, scores[winner]))
        return None

    def from_rating_games(self) -> Verdict:
        """These games decide only if they are the best model's, and no milestone is to come."""
        run = self._run
        scores_by_model = direct_scores(self._ratings, self._places)
        opponents = (self._first, earlier_best(run.models, run.bests, self._first, self._best))
        played = scores_by_model.get(self._best, {})
        unplayed = tuple(opponent for opponent in dict.fromkeys(opponents) if opponent not in played)
        for model in reversed(self._contenders):
            earlier = self._against_earlier(model, scores_by_model.get(model, {}))
            if (gain := self._gain(earlier)) is not None:
                recent = self._recent(model, earlier)
                judged = self._judge(model, gain, [recent] if recent else [], look_chance(1))
                if model != self._best or run.is_training or run.playing:
                    judged = replace(judged, state=State.UNCONFIRMED)
                return replace(judged, unplayed=unplayed)
        return Verdict(State.UNCONFIRMED, self._best, unplayed=unplayed)

    def _gain(self, earlier: Sequence[Played]) -> Played | None:
        """A model from before the first one can stand for it, as in the final match of an old release."""
        as_first = (played for played in earlier if self._places[played.opponent] <= self._places[self._first])
        return max(as_first, key=lambda played: played.score.tally.games, default=None)

    def _against_earlier(self, model: str, scores: Mapping[str, Score]) -> list[Played]:
        """Return a model's games against the models of the run's older two thirds, oldest first."""
        end = min(self._places[model], max(_two_thirds(len(self._places)), self._places[self._first] + 1))
        opponents = sorted((each for each in scores if self._places.get(each, end) < end), key=self._places.__getitem__)
        return [Played(model, opponent, scores[opponent]) for opponent in opponents if scores[opponent].tally.games]

    def _recent(self, model: str, earlier: Sequence[Played]) -> Played | None:
        """The run has grown since the model was trained, so its opponent may be newer than it had to be then."""
        if not earlier:
            return None
        until_model = self._run.models[: self._places[model] + 1]
        oldest = earlier_best(until_model, self._run.bests, self._first, model)
        return earlier[-1] if self._places[earlier[-1].opponent] >= self._places[oldest] else None

    def _judge(self, model: str, gain: Played, step: Sequence[Played], chance: float) -> Verdict:
        since_first = side_of_level([gain.score], chance)
        lately = side_of_level([played.score for played in step], chance) if step else 0
        state = State.UNCLEAR if step else State.UNCONFIRMED
        if min(since_first, lately) < 0:
            state = State.LOSING
        elif lately > 0 and gain.score.side() > 0:
            state = State.GAINING
        # A gate keeps a strong model however it came about, so its lead lasts even if the run's level has not risen.
        is_kept_ahead = model in self._gated and gain.score.side(chance) > 0
        return Verdict(state, model, gain, step, beats_first=since_first > 0 or is_kept_ahead)
