"""Matches between the best models of two experiments, or between two generations.

A match is a gauntlet of one round. Its length is fixed, so its interval holds, and its games are rating games, so they
put both experiments on one scale.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from ringraft.api.server.route import Answer, Call, Route
from ringraft.api.server.verbs import Body
from ringraft.api.training import plans, setups
from ringraft.api.training.progress import lines_of
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem
from ringraft.games.arguments import GAMES_PER_ITEM, NEEDS
from ringraft.games.run_name import players_of
from ringraft.payloads.plans import PlanConfig
from ringraft.requests.ratings import NewMatch
from ringraft.responses.ratings import Match
from ringraft.responses.training import MatchStarted
from ringraft.run_key import RunKey
from ringraft.state.tables import Tables
from ringraft.state.training import generations
from ringraft.state.training.boards import game_of_variant
from ringraft.state.training.declaration import as_played
from ringraft.state.training.results import MATCH_PREFIX
from ringraft.training.history.experiments import name_of, params_of
from ringraft.training.history.lines import Line
from ringraft.training.history.matches import is_match, match_view
from ringraft.training.history.progress import newest_matches
from ringraft.training.planners.steps import STEPS_MAX
from ringraft.training.requests import variants

LISTED_MAX: Final = 5
BODY: Final = NewMatch.schema()


class Matches(plans.Plans):
    """Starts and lists matches."""

    def __init__(self) -> None:
        super().__init__(replace(plans.GAUNTLET, body=BODY), MATCH_PREFIX)

    async def start(self, call: Call) -> MatchStarted:
        started = await super().start(call)
        tables, asked = call.node.replica.machine.tables, call.body_as(NewMatch)
        variant = variants.variant_of_runs(tables, asked.config, asked.names, variants.Use.READ)
        game, size = game_of_variant(tables, variant), asked.num_games
        round_games = 1 if game is None else game.declaration.round_games
        return {**started, "num_games": size, "played_games": size * round_games}

    def _needs_leader(self, body: Body) -> bool:
        return True

    async def _request(self, call: Call) -> Body:
        """Each model plays as it is rated. Parameters in which the experiments differ take the game's defaults."""
        tables, asked = call.node.replica.machine.tables, call.body_as(NewMatch)
        variant = variants.variant_of_runs(tables, asked.config, asked.names, variants.Use.CHANGE)
        if len(set(asked.names)) == 1 and not asked.generations:
            raise Problem("invalid_field", f"/names: has {asked.names[0]} twice; name two runs, or two generations")
        keys = [variants.key_of_name(tables, variant, name) for name in asked.names]
        sides, agents, configs = [], [], []
        lines = await lines_of(call.node, variant, keys)
        for key, line, number in zip(keys, lines, asked.generations or (0, 0), strict=True):
            model = _model_of(tables, key, line, number)
            sides.append({"name": name_of(key), "generation": number or line.generations.get(model)})
            agents.append(model if line.simulations is None else f"{model}@{line.simulations}")
            configs.append((await setups.config_of(call, key, line))[1])
        if agents[0] == agents[1] and asked.generations:
            raise Problem("conflict", f"/generations: {asked.generations} are the same model; name two models")
        if agents[0] == agents[1]:
            raise Problem("conflict", f"{keys[0]} and {keys[1]} have the same best model; wait for a promotion")
        first, second = map(params_of, configs)
        params = {name: value for name, value in first.items() if second.get(name) == value or not configs[1]}
        given, games, players = configs[1] | configs[0], asked.num_games, players_of(variant)
        game = game_of_variant(tables, variant)
        declared = {} if game is None else as_played(game.declaration).item_games
        item_games = declared.get("match", GAMES_PER_ITEM)
        return {
            **PlanConfig.fields(board_type=given.get("board_type", RunKey.of(variant).board_type), num_players=players),
            **(PlanConfig.fields(params=played) if (played := params if configs[0] else second) else {}),
            **{name: given[name] for name in NEEDS if name in given},
            **PlanConfig.fields(candidate=agents[0], opponents=[agents[1]], num_games=games),
            "games_per_round": games,
            "games_per_item": players * -(-max(item_games, -(-games // STEPS_MAX)) // players),
            **PlanConfig.fields(sides={"variant": variant, "first": sides[0], "second": sides[1]}),
        }

    async def newest(self, call: Call, variant: str) -> list[Match]:
        """The newest matches of a variant with their results, newest first. Raises Problem, ArchiveBusy."""
        unstarted = self._unstarted(call)
        started = await call.node.archive.read(lambda connection: newest_matches(connection, variant, LISTED_MAX))
        firsts = {one["work_id"]: one for one in (*started, *unstarted) if is_match(one, variant)}
        living = (first for first in firsts.values() if not self._is_deleted(call, first))
        newest = sorted(living, key=lambda one: one["created_at"], reverse=True)[:LISTED_MAX]
        return [match_view(first, await self._report(call, first["work_id"], first)) for first in newest]


def _model_of(tables: Tables, key: str, line: Line, number: int) -> str:
    """Return the model of a generation, or for 0 the best one. Raises Problem."""
    if number:
        if (generation := generations.generation(tables, key, number)) is None:
            raise Problem("not_found", f"{key} has no generation {number}: {generations.choices(tables, key)}")
        return generation.model.hex()
    if line.best is None:
        raise Problem("conflict", f"{key} has no best model yet; wait until its first one has passed its gate")
    return line.best


MATCHES: Final = Matches()


def routes() -> list[Route]:
    return [
        Route("POST", "/training/match", MATCHES.start, (Role.SUBMITTER,),
              "Start a match between two runs' best models, or two generations", "training", writes=True, body=BODY,
              problems=("not_found", "conflict", "queue_full", "idempotency_mismatch", "work_id_taken", "rate_limited"),
              body_example={"config": "hex8", "names": ["baseline", "wide"]},
              body_forms=({"properties": {"names": {"uniqueItems": True}}}, {"required": ["generations"]}),
              doc="`/training/experiments` lists it under `matches`, and `/gauntlet/status` takes its id.",
              answers=[Answer(200, "The match was started.", MatchStarted)]),
    ]  # fmt: skip
