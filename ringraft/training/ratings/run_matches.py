"""A run's models, and the rating games between any two of them. ``gain`` and ``trend`` answer from these."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Container, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from ringraft.training.ratings.elo import Pairing, Ratings
from ringraft.training.ratings.measured import sum_pairings
from ringraft.training.ratings.score import Lead, Score
from ringraft.training.ratings.statistics import Interval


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
    accepted: str | None = None
    """The model at which a user has accepted a fall. The trend leaves out the older ones."""
    repeats: int = 0
    """The generations since the newest of ``models``. Each is the same file as an earlier one."""
    has_repeats: bool = False
    """Whether any generation is, so that the run has more generations than models."""


class Match(NamedTuple):
    """All rating games between a model and an older opponent, whichever command has played them."""

    model: str
    opponent: str
    score: Score
    is_turned: bool = False
    """The score is the opponent's, which had one seat against several."""

    @property
    def games(self) -> int:
        return self.score.tally.games

    @property
    def lead(self) -> Lead:
        return self.score.lead.negated if self.is_turned else self.score.lead

    @property
    def elo_to_add(self) -> Interval:
        return self.score.elo_to_add.negated if self.is_turned else self.score.elo_to_add


class RunMatches:
    """Finds the matches within a run. A long run has many thousands, so it sums only those that are asked for."""

    def __init__(self, ratings: Ratings, run: Run) -> None:
        self.ratings = ratings
        self.run = run
        self.places = {model: place for place, model in enumerate(run.models)}
        self._pairings: dict[str, dict[str, list[Pairing]]] = defaultdict(dict)
        for pairing in ratings.pairings(self.places):
            if not pairing.is_gate:
                older, newer = sorted((pairing.agent, pairing.opponent), key=self.places.__getitem__)
                self._pairings[newer].setdefault(older, []).append(pairing)

    def older_opponents(self, model: str) -> Collection[str]:
        return self._pairings[model].keys()

    def match(self, model: str, opponent: str) -> Match:
        """Return a model's games against one of its ``older_opponents``. Of two seatings, the more frequent counts."""
        matches = []
        scores = sum_pairings(self._pairings[model][opponent])
        if model in scores:
            matches.append(Match(model, opponent, scores[model][opponent]))
        if opponent in scores:
            matches.append(Match(model, opponent, scores[opponent][model], is_turned=True))
        return max(matches, key=lambda match: match.games)


def milestone_models(ratings: Ratings, run: Run) -> list[str]:
    """Return the best model of each finished milestone, oldest first.

    In a milestone of release 0.8 others played too, but neither against the first model nor against a fixed agent.
    """
    after_first = set(run.models[run.models.index(run.first) + 1 if run.first in run.models else 1 :])
    played = (model for model in run.models if model in ratings.milestones and model != run.playing)
    return [model for model in played if not after_first.issuperset(ratings.milestones[model])]


def milestones_of(ratings: Ratings, run: Run) -> dict[str, Mapping[str, Score]]:
    """Return the scores of the run's finished milestones by model and opponent, oldest first."""
    measured = milestone_models(ratings, run)
    return {
        model: {opponent: Score(tally, ratings.players) for opponent, tally in ratings.milestones[model].items()}
        for model in run.models[: run.models.index(measured[-1]) + 1 if measured else 0]
        if model in ratings.milestones
    }
