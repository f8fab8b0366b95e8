"""Reduces a run's ratings, which only the archive has, to the few facts that the controller reads from the state."""

from __future__ import annotations

from typing import Final

from ringraft.state.records import GenerationRecord, Strength
from ringraft.state.tables import Tables
from ringraft.state.training import generations, protection
from ringraft.training.history.lines import Line, verdict_of
from ringraft.training.ratings import decline
from ringraft.training.ratings.results import model_of
from ringraft.training.ratings.verdict import RECENT_MIN, State

AGENTS_MAX: Final = 64
"""The most named agents that are listed as distant; as many as a game can have."""


def strength_in(tables: Tables, key: str, line: Line) -> Strength | None:
    """Return None until one of the run's models has played. This takes long, so call it in a thread."""
    newest = _newest_rated(tables, key, line)
    if newest is None or key not in tables.configs:
        return None
    config = tables.configs[key]
    were_best = {config.model, *config.former}
    bests: dict[str, GenerationRecord] = {}
    for one in protection.line_to(tables, key, newest.number):
        if one.model in were_best and one.model.hex() in line.rated:
            bests.setdefault(line.rated[one.model.hex()].model, one)
    contenders = _contenders(tables, key)
    known = protection.strength_of(tables, key)
    candidates = [
        agent
        for agent, one in bests.items()
        if protection.can_go_back_to(tables, one)
        and (known is None or one.number >= known.generation or one.number in contenders)
    ]
    found = decline.assess(line.ratings, line.rated[newest.model.hex()].model, candidates)
    opponents = _opponents(tables, key, line)
    distant = decline.distant_opponents(line.ratings, list(bests), list(opponents))
    return Strength(
        newest.number,
        tuple(bests[agent].number for agent in found.strongest),
        found.is_suspect,
        found.is_level,
        tuple(sorted(opponents[agent] for agent in distant)),
        _plateau_since(tables, key, line, known),
    )


def _newest_rated(tables: Tables, key: str, line: Line) -> GenerationRecord | None:
    for number in generations.numbers(tables, key)[::-1]:
        one = generations.generation(tables, key, number)
        if one is not None and one.model.hex() in line.rated and not generations.is_abandoned(tables, key, number):
            return one
    return None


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
    rated = {line.rated[model].model: model for model in models if model in line.rated}
    return rated | {agent: agent for agent in agents[:AGENTS_MAX]}


def _plateau_since(tables: Tables, key: str, line: Line, known: Strength | None) -> int:
    """A trainer that gives the same model again and again has a plateau too, which no verdict shows."""
    head = generations.head(tables, key)
    best = generations.number_of(tables, key, tables.configs[key].model)
    restart = max((one.newest for one in generations.ancestry_of(tables, key).rollbacks), default=0)
    if head - max(best, restart) < RECENT_MIN and verdict_of(line)["state"] != State.PLATEAU.value:
        return 0
    return known.plateau_since if known is not None and known.plateau_since else head
