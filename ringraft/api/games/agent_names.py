"""The names under which models are shown, and by which requests can refer to them.

A name belongs to a model, which then is ``NAME@800`` with 800 simulations, or to a model with its simulations.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from ringraft.api.games import game_catalog
from ringraft.games.arguments import MODEL_FIELDS
from ringraft.state.tables import Tables
from ringraft.state.training.boards import game_name
from ringraft.state.training.decide.agent_name import NAMES_SINCE, names_of
from ringraft.training.ratings.results import model_of

WITH_SIMULATIONS: Final = re.compile(r"(.+)(@[0-9]+)")


def name_of(names: Mapping[str, str], agent: str) -> str | None:
    """Return an agent's name, given those of its variant."""
    model, at, simulations = agent.partition("@")
    if agent in names:
        return names[agent]
    return names[model] + at + simulations if model in names else None


def of_agents(tables: Tables, variant: str, agents: Iterable[str]) -> dict[str, str]:
    """Return the names of those agents that have one."""
    names = names_of(tables, variant)
    return {agent: name for agent in agents if (name := name_of(names, agent))}


def agents_in(config: Mapping[str, Any]) -> Iterator[str]:
    for field in MODEL_FIELDS:
        value = config.get(field)
        yield from (agent for agent in (value if type(value) is list else [value]) if type(agent) is str)


def resolved(tables: Tables, config: Mapping[str, Any], variant: str) -> dict[str, Any]:
    """Return the config with hashes in place of the names that the variant's models have."""
    fixed = game_catalog.of_config(tables, {"board_type": game_name(variant)}).agents
    agents = {name: agent for agent, name in names_of(tables, variant).items() if name not in fixed}

    def agent_of(text: Any) -> Any:
        if type(text) is list:
            return [agent_of(each) for each in text]
        if type(text) is not str:
            return text
        if (parts := WITH_SIMULATIONS.fullmatch(text)) and "@" not in agents.get(parts[1], "@"):
            return agents[parts[1]] + parts[2]
        return agents.get(text, text)

    return {field: agent_of(value) if field in MODEL_FIELDS else value for field, value in config.items()}


def unnamed(tables: Tables, variant: str, agents: Iterable[str]) -> list[str]:
    """Return the models of these agents that have no name, and are no generation of one of the variant's runs."""
    if tables.version < NAMES_SINCE:
        return []
    names = names_of(tables, variant)
    models = dict.fromkeys(model for agent in agents if not name_of(names, agent) and (model := model_of(agent)[0]))
    runs = [run for run in tables.indexes.generations if run.partition(":")[0] == variant]
    trained = tables.indexes.model_generations
    return [model for model in models if not any((run, bytes.fromhex(model)) in trained for run in runs)]
