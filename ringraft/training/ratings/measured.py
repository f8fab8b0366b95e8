"""Finds the games between two agents, which tell of them without the ratings of any others."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Iterable, Mapping

from ringraft.training.ratings.elo import Pairing, Ratings
from ringraft.training.ratings.score import Lead, Score
from ringraft.training.ratings.statistics import Tally


def direct_scores(
    ratings: Ratings, agents: Container[str], *, with_gates: bool = False
) -> Mapping[str, Mapping[str, Score]]:
    """Return the rating games among these agents, by agent and opponent. Do not call this on the event loop.

    One seat against several is not turned round, because each of two agents can lose when it is alone. If two agents
    have met in matches and in games among several, the kind with more games counts.
    """
    return sum_pairings(pairing for pairing in ratings.pairings(agents) if with_gates or not pairing.is_gate)


def sum_pairings(pairings: Iterable[Pairing]) -> Mapping[str, Mapping[str, Score]]:
    """Return these games by agent and opponent, as ``direct_scores`` does."""
    tallies: dict[tuple[str, str, int], Tally] = defaultdict(Tally)
    for pairing in pairings:
        tallies[pairing.agent, pairing.opponent, pairing.players] += pairing.tally
        if pairing.players == 2:
            tallies[pairing.opponent, pairing.agent, 2] += pairing.tally.turned
    scores: dict[str, dict[str, Score]] = defaultdict(dict)
    for (agent, opponent, players), tally in sorted(tallies.items(), key=lambda entry: entry[1].games):
        scores[agent][opponent] = Score(tally, players)
    return dict(scores)


def measured_lead(ratings: Ratings, agent: str, other: str) -> Lead | None:
    """Return the lead of ``agent`` over ``other`` in their own rating games. None if they have played none."""
    scores = direct_scores(ratings, (agent, other))
    own, turned = scores.get(agent, {}).get(other), scores.get(other, {}).get(agent)
    if turned is not None and (own is None or turned.tally.games > own.tally.games):
        return turned.lead.negated
    return None if own is None else own.lead
