"""The route that names a model, and the names that uploaded models get from their files."""

from __future__ import annotations

import asyncio
import contextlib
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Any, Final

from ringraft.api.server.leader import at_leader, commit
from ringraft.api.server.route import Answer, Call, Route
from ringraft.api.server.verbs import Verb
from ringraft.api.training.file_names import read_names
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem, problem_from_faults
from ringraft.base.schema import Fault, shown
from ringraft.games import player_name
from ringraft.games.arguments import BEST
from ringraft.payloads.games import GameConfig
from ringraft.requests.ratings import NewAgentName
from ringraft.responses.players import AgentNamed
from ringraft.run_key import RunKey
from ringraft.state.commands import NameAgents
from ringraft.state.model import Command
from ringraft.state.records import AgentName
from ringraft.state.training.decide.agent_name import names_of
from ringraft.training import catalog
from ringraft.training.ratings.results import identity, model_of
from ringraft.training.requests import agent_names, game_catalog, model_names, variants

FILE_NAMES_S: Final = 3.0
"""The time that the start of a plan waits for the names of files that are on other nodes."""
HASH_DIGITS: Final = 8
"""Of models that would have the same name, each gets so much of its hash behind it."""
STEM_CHARS_MAX: Final = player_name.CHARS_MAX - len("-@100000") - HASH_DIGITS
VERB: Final = Verb("elo_name", Role.SUBMITTER, True, False)


async def _why_taken(call: Call, variant: str, names: Iterable[str]) -> dict[str, str]:
    """Return the reason for each name that no model can get, because it means another agent."""
    tables, results = call.node.replica.machine.tables, call.node.results
    game = game_catalog.of_config(tables, GameConfig.fields(board_type=RunKey.of(variant).board_type))
    recorded = set[str]() if results is None else await results.recorded_agents(variant)
    reasons = {}
    for name in names:
        if name == BEST or model_of(name)[0] or agent_names.WITH_SIMULATIONS.fullmatch(name):
            reasons[name] = "has the form of a model, a generation or a number of simulations"
        elif name in game.agents or (game.source != catalog.EXECUTOR and game.is_agent(name)):
            reasons[name] = f"is a fixed agent of {game.name}"
        elif name in recorded:
            reasons[name] = f"is a player with results in {variant}"
    return reasons


async def propose(call: Call, variant: str, wishes: Mapping[str, str]) -> list[str]:
    """Give unnamed models these names, each made unique. Return a warning if that fails. Raises Problem."""
    stems = {model: _stem(text) for model, text in wishes.items()}
    stems = {model: stem for model, stem in stems.items() if player_name.is_name(stem)}
    if not stems:
        return []
    uses = Counter(stems.values())
    uses.update([*await _why_taken(call, variant, uses), *names_of(call.node.replica.machine.tables, variant).values()])
    names = [
        AgentName(model, stem if uses[stem] == 1 else f"{stem}-{model[:HASH_DIGITS]}") for model, stem in stems.items()
    ]
    try:
        await commit(call, Command(NameAgents(variant, tuple(names))))
    except Problem as problem:
        if problem.code not in ("queue_full", "conflict"):
            raise
        return [f"its models are shown by their hashes, because {problem.detail}"]
    return []


def _stem(text: str) -> str:
    """A long name is cut at the front, because checkpoints differ at the end."""
    return player_name.normalized(player_name.normalized(text)[-STEM_CHARS_MAX:])


async def name_after_files(call: Call, variant: str, config: Mapping[str, Any]) -> list[str]:
    """Name the uploaded models of a plan that was just started. Returns the warnings. Raises Problem."""
    models = agent_names.unnamed(call.node.replica.machine.tables, variant, agent_names.agents_in(config))
    if not models:
        return []
    wishes: dict[str, str] = {}
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(min(FILE_NAMES_S, call.left_s() / 2)):
            files = await read_names(call, models)
        wishes = {model: file.text for model, file in zip(models, files, strict=True) if file is not None}
    return await propose(call, variant, wishes)


async def name_agent(call: Call) -> AgentNamed:
    """Name a model, rename it, or remove its name."""
    await at_leader(call)
    asked = call.body_as(NewAgentName)
    tables, name = call.node.replica.machine.tables, asked.name
    key = variants.resolved(tables, asked.config, variants.Use.CHANGE)
    variant = RunKey.of(key).variant
    faults: list[Fault] = []
    config = agent_names.resolved(tables, {"model": asked.agent}, variant)
    agent = identity(model_names.resolved(tables, config, key, faults)["model"], None)
    if faults:
        raise problem_from_faults([fault._replace(pointer="/agent") for fault in faults])
    if model_of(agent)[0] is None:
        fix = "give its SHA-256, GAME[:NAME]@N or its present name"
        raise Problem("not_found", f"agent is {shown(agent)}, which is no model of {variant}; {fix}")
    await call.node.replica.wait_archived()
    if name is not None and (reason := (await _why_taken(call, variant, [name])).get(name)):
        raise Problem("conflict", f"name is {shown(name)}, which {reason}; choose another")
    op = NameAgents(variant, (AgentName(agent, name or ""),), replaces=True)
    await commit(call, call.command(VERB, op), VERB)
    return {"config": variant, "agent": agent, "name": name}


def routes() -> list[Route]:
    return [
        Route(
            "POST",
            "/elo/name",
            name_agent,
            (Role.SUBMITTER,),
            "Name a model",
            "training",
            doc="Ratings, results, tournaments and gauntlets of the variant then show the name, and accept it.",
            answers=[Answer(200, "The agent and its name.", AgentNamed)],
            problems=("not_found", "conflict", "queue_full", "idempotency_mismatch", "rate_limited"),
            body=NewAgentName.schema(),
            body_example={"config": "hex8", "agent": "ab" * 32, "name": "wide-net"},
            writes=True,
        )
    ]
