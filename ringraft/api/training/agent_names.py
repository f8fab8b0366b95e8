"""The route that names a model, and the names that uploaded models get from their files."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Mapping
from typing import Any, Final

from ringraft.api.games import agent_names, model_names, variants
from ringraft.api.server.leader import at_leader, commit
from ringraft.api.server.route import Answer, Call, Route
from ringraft.api.server.verbs import Verb
from ringraft.api.training.elo import AGENT, PLAYER
from ringraft.api.training.file_names import read_names
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem, problem_from_faults
from ringraft.base.schema import Checker, Fault, Field, Nullable, Object, String, shown
from ringraft.responses.players import AgentNamed
from ringraft.state.commands import NameAgents
from ringraft.state.records import AgentName
from ringraft.state.training.datasets import SEPARATOR
from ringraft.state.training.decide.agent_name import NAMES_SINCE
from ringraft.training.ratings.results import identity, model_of

FILE_NAMES_S: Final = 3.0
"""The time that the start of a plan waits for the names of files that are on other nodes."""
BODY: Final = Object(
    {
        "config": Field(String(256, 1), "A game or a variant.", required=True),
        "agent": Field(AGENT, "A model, which may be followed by `@SIMULATIONS`.", required=True, refers=True),
        "name": Field(Nullable(PLAYER), "Its new name. Null removes the name.", required=True, refers=True),
    }
)
VERB: Final = Verb("elo_name", Role.SUBMITTER, True, False, Checker(BODY))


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
    return await agent_names.propose(call, variant, wishes)


async def name_agent(call: Call) -> AgentNamed:
    """Name a model, rename it, or remove its name."""
    if call.node.replica.machine.tables.version < NAMES_SINCE:
        raise Problem("upgrading", "models can be named once every voter runs release 0.6: upgrade them first")
    await at_leader(call)
    tables, name = call.node.replica.machine.tables, call.body["name"]
    key = variants.model_key(tables, call.body["config"])
    variant = key.partition(SEPARATOR)[0]
    faults: list[Fault] = []
    config = agent_names.resolved(tables, {"model": call.body["agent"]}, variant)
    agent = identity(model_names.resolved(tables, config, key, faults)["model"], None)
    if faults:
        raise problem_from_faults([fault._replace(pointer="/agent") for fault in faults])
    if model_of(agent)[0] is None:
        fix = "give its SHA-256, GAME[:NAME]@N or its present name"
        raise Problem("not_found", f"agent is {shown(agent)}, which is no model of {variant}; {fix}")
    await call.node.replica.wait_archived()
    if name is not None and (reason := (await agent_names.why_taken(call, variant, [name])).get(name)):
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
            body=BODY,
            body_example={"config": "hex8", "agent": "ab" * 32, "name": "wide-net"},
            writes=True,
        )
    ]
