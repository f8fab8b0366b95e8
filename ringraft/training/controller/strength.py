"""Reduces a run's ratings, which only the archive has, to the few facts that the controller reads from the state."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

from ringraft.run_key import RunKey
from ringraft.state.records import GenerationRecord, Strength
from ringraft.state.tables import Tables
from ringraft.state.training import generations, protection
from ringraft.state.training.boards import game_of_variant
from ringraft.state.training.decide.file import MODEL_HISTORY_MAX
from ringraft.training import catalog
from ringraft.training.history.lines import Line, agents_of
from ringraft.training.ratings import decline, points, trend
from ringraft.training.ratings.results import model_of
from ringraft.training.ratings.statistics import Tally
from ringraft.training.ratings.verdict import Findings

LEAD_MILLIONTHS_MAX: Final = 2**62
SPARE_OPPONENTS: Final = 10
"""So many models are kept after their trend matches, for gates that end late and for a short rollback."""
AGENTS_MAX: Final = 64
"""The most named agents that are listed as distant; as many as a game can have."""


def strength_in(tables: Tables, key: str, line: Line) -> Strength | None:
    """Return what the safeguards need of the run's ratings, or None if it has none. It is slow: use a thread."""
    start = protection.accepted_generation(tables, key)
    rated = _rated_since(tables, key, line, start)
    if not rated or key not in tables.configs:
        return None
    elos = {one.number: line.rated[one.model.hex()].elo for one in rated}
    agents = [line.rated[generation.model.hex()].model for generation in rated]
    scale = decline.draw_scale(_games_against_peak(line, agents))
    trend = decline.assess(list(elos.values()), scale)
    bests = _bests(tables, key, line, rated[-1].number)
    # A gate may reject every model for a long time after an accepted fall.
    peers = [one for one in bests.values() if one.number in elos] or rated
    opponents = _opponents(tables, key, line)
    distant = decline.distant_opponents(line.ratings, list(bests), list(opponents))
    strength = Strength(
        rated[-1].number,
        _strongest(tables, key, peers, elos),
        trend.is_suspect,
        trend.is_level,
        tuple(sorted(opponents[agent] for agent in distant)),
        _plateau_since(tables, key, line.findings),
        accepted=start,
    )
    strength = _with_trends(strength, trend, line)
    lead = round(1_000_000 * points.largest_lead(line.ratings, agents))
    strength = replace(strength, lead_millionths=min(lead, LEAD_MILLIONTHS_MAX))
    if trend.is_suspect and _has_lost_few_points(line, agents, trend.peak_elo, strength.lead_points):
        strength = replace(strength, is_suspect=False)
    baseline = bests.get(line.findings.baseline or "")
    strength = replace(
        strength,
        opponents_from=_opponents_from(tables, key, line),
        check_elo=round(scale * decline.FALL_ELO) if strength.is_suspect else 0,
        baseline=0 if baseline is None else baseline.number,
    )
    if not strength.is_suspect:
        return strength
    suspects = [one.number for one in reversed(rated[-decline.LASTING :])]
    earlier = [one.number for one in peers if one.number < suspects[-1]] or list(elos)[: -decline.LASTING]
    if strength.opponents_from:
        # Behind a gate, the only best model near the peak may be an outlier far above it.
        earlier += [number for number in elos if strength.opponents_from <= number < suspects[-1]]
    reference = min(earlier, key=lambda number: abs(elos[number] - trend.peak_elo))
    return replace(strength, suspects=tuple(suspects), reference=reference)


def _has_lost_few_points(line: Line, agents: Sequence[str], peak_elo: float, run_lead: float) -> bool:
    """Return whether the newest models' games against those of the peak already show that a check would not count."""
    newest, earlier = agents[-decline.LASTING :], agents[: -decline.LASTING]
    of_peak = {agent for agent in earlier if line.ratings.elo_of(agent) >= peak_elo - decline.WOBBLE_ELO}
    return decline.is_slight(points.among(line.ratings, newest, of_peak), run_lead)


def _games_against_peak(line: Line, agents: Sequence[str]) -> Tally:
    """Return the games between the newest models and those of the run's peak, from either side."""
    newest, earlier = agents[-decline.LASTING :], agents[: -decline.LASTING]
    if not earlier:
        return Tally()
    elos = {agent: line.ratings.elo_of(agent) for agent in earlier}
    lowest = decline.peak_elo(list(elos.values())) - decline.DRAW_SCALE_MIN * decline.WOBBLE_ELO
    pairings = line.ratings.pairings({*newest, *(agent for agent in earlier if elos[agent] >= lowest)})
    across = (pairing.tally for pairing in pairings if (pairing.agent in newest) != (pairing.opponent in newest))
    return sum(across, Tally())


def _with_trends(strength: Strength, assessment: decline.Assessment, line: Line) -> Strength:
    strength = replace(strength, rise_elo=round(assessment.rise_elo))
    if not strength.plateau_since:
        return strength
    numbers = {agent: line.generations[model] for model, agent in agents_of(line).items()}
    if (recent := line.findings.trend) is None:  # The run has converged.
        return replace(strength, recent_after=max(numbers.values()))
    recent_after = numbers[recent.matches[0].opponent]
    return replace(strength, recent_after=recent_after, recent_gain_elo=round(recent.lead.elo.value))


def _opponents_from(tables: Tables, key: str, line: Line) -> int:
    """Return the oldest generation that trend matches still need, among those whose files have been kept."""
    numbers = [line.generations[model] for model in agents_of(line)] or [1]
    needed = numbers[max(0, trend.opponent_place(len(numbers)) - SPARE_OPPONENTS)]
    kept = protection.opponents_from(tables, key) or generations.newest(tables, key) - MODEL_HISTORY_MAX + 1
    return max(needed, kept)


def _rated_since(tables: Tables, key: str, line: Line, start: int) -> list[GenerationRecord]:
    """Return the rated generations from ``start`` on that are not abandoned, oldest first."""
    numbers = [number for number in generations.numbers(tables, key) if number >= start]
    records = (generations.generation(tables, key, number) for number in numbers)
    abandoned = generations.ancestry_of(tables, key).abandoned
    rated = (one for one in records if one is not None and line.rating_of(one.model.hex()))
    return [one for one in rated if not generations.is_within(abandoned, one.number)]


def _bests(tables: Tables, key: str, line: Line, newest: int) -> dict[str, GenerationRecord]:
    """Return those of a generation and its ancestors that have been the best, by their agents and newest first."""
    config = tables.configs[key]
    were_best = {config.model, *config.former}
    bests: dict[str, GenerationRecord] = {}
    for one in protection.line_to(tables, key, newest):
        if one.model in were_best and line.rating_of(one.model.hex()):
            bests.setdefault(line.rated[one.model.hex()].model, one)
    return bests


def _strongest(
    tables: Tables, key: str, peers: Sequence[GenerationRecord], elos: Mapping[int, float]
) -> tuple[int, ...]:
    """Return the two highest rated generations that the run can go back to, so that one is not the newest."""
    contenders = _contenders(tables, key)
    known = protection.strength_of(tables, key)
    candidates = [
        one.number
        for one in peers
        if known is None or one.number >= known.generation or one.number in contenders
        if protection.can_go_back_to(tables, one)
    ]
    return tuple(sorted(candidates, key=elos.__getitem__, reverse=True)[:2])


def _contenders(tables: Tables, key: str) -> set[int]:
    """Return the older generations that may become the strongest. Among thousands, the luckiest would."""
    config = tables.configs[key]
    playing = (config.model, *(model for _, model in config.earlier))
    return {
        *protection.strongest_of(tables, key),
        *generations.kept(tables, key),
        *(generations.number_of(tables, key, model) for model in playing),
    }


def _opponents(tables: Tables, key: str, line: Line) -> dict[str, str]:
    """Return the opponents of rating games as the planners name them, by their names in the ratings."""
    models = (model.hex() for _, model in tables.configs[key].earlier)
    agents = [row.model for row in line.ratings.rows if model_of(row.model)[0] is None]
    # Imports can bring any number of players, which must not crowd out the game's own agents.
    variant = RunKey.of(key).variant
    game = game_of_variant(tables, variant) or catalog.named(RunKey.of(variant).board_type)
    agents.sort(key=lambda agent: agent not in game.agents)
    rated = {line.rated[model].model: model for model in models if line.rating_of(model)}
    return rated | {agent: agent for agent in agents[:AGENTS_MAX]}


def _plateau_since(tables: Tables, key: str, findings: Findings) -> int:
    """A plateau begins with the trend's "Not lately" or "No". It lasts until the figure itself shows a gain."""
    recent = findings.trend
    if not findings.has_converged and (recent is None or recent.margin.value >= recent.flat_margin):
        return 0
    before = protection.strength_of(tables, key)
    if before is not None and before.plateau_since:
        return before.plateau_since
    return generations.head(tables, key) if recent is None or recent.margin.high < recent.flat_margin else 0
