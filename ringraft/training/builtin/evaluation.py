"""Plays built-in games between agents: evaluations with alternating seats, and tournament matches.

Games start with random moves, because searches with a network are nearly deterministic. Consecutive games of an
evaluation share their opening and their dice, one for each seat of the candidate.

A game that raises an error counts as an error, never as a draw.
"""

from __future__ import annotations

import random
import time
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

import pyspiel

from ringraft.games import repeats
from ringraft.games.arguments import SIMULATIONS
from ringraft.games.results import winners_share
from ringraft.games.work_types import DEFAULT_GAMES
from ringraft.training.builtin.agents import RandomPlayer, load_game, search_by_network, search_by_rollouts
from ringraft.training.builtin.boards import Board, board_of
from ringraft.training.builtin.network import Network, load_for
from ringraft.training.builtin.selfplay import sample_action, winner
from ringraft.training.ratings.statistics import Tally
from ringraft.training.seeds import derived_seed, mixed_seed
from ringraft.worker.task import ArgumentError, Outcome, Task

GAMES: Final = DEFAULT_GAMES["evaluation"]
UCT_C: Final = 1.4
OPENINGS: Final = 10_000
"""By default an opening goes on until there were this many ways to play it, so that few games of a match repeat."""
OPENING_SHARE_MAX: Final = 0.25
"""The limit of a default opening, as a share of the longest game. The players must still decide a small game."""
PROGRESS_EVERY_S: Final = 0.5
OUTCOME_NAMES: Final = {1: "won", 0: "drawn", -1: "lost"}
"""The word that is printed for a game's outcome, from the candidate's side."""


@dataclass(frozen=True, slots=True)
class Agent:
    """A player: ``random``, ``mcts-64``, a model, or ``MODEL@SIMULATIONS``."""

    kind: str
    simulations: int
    model: str | None = None

    @classmethod
    def of(cls, name: str, simulations: int) -> Agent:
        """Parse a validated agent name."""
        if name == "random":
            return cls("random", 0)
        if name.startswith("mcts-"):
            return cls("mcts", int(name.removeprefix("mcts-")))
        model, _, own = name.partition("@")
        return cls("model", int(own) if own else simulations, model)


@dataclass(frozen=True, slots=True)
class Plan:
    """An evaluation's parameters, with defaults filled in."""

    board: Board
    candidate: Agent
    opponent: Agent
    games: int
    first_game: int
    uct_c: float
    opening_moves: int | None
    seed: int

    @classmethod
    def of(cls, work_id: str, config: Mapping[str, Any]) -> Plan:
        """Parse an item's validated config. Raises ArgumentError."""
        found = board_of(config)
        simulations = config.get("simulations", SIMULATIONS)
        return cls(
            found,
            Agent.of(config["candidate"], simulations),
            Agent.of(config["opponent"], simulations),
            config.get("num_games", GAMES),
            config.get("first_game", 0),
            float(config.get("uct_c", UCT_C)),
            config.get("opening_moves"),
            config.get("seed", derived_seed(work_id, "evaluation", bits=53)),
        )


@dataclass(frozen=True, slots=True)
class Played:
    """A finished game: each seat's return, and the number of moves."""

    returns: list[float]
    length: int
    fingerprint: int
    """A hash of the position after the opening and of all later moves, valid in this process."""


def run(task: Task) -> Outcome:
    """The executor of ``evaluation``: plays the games and counts them from the candidate's side."""
    plan = Plan.of(task.work_id, task.config)
    game = load_game(plan.board)
    networks = load_networks(plan.board, (plan.candidate, plan.opponent), task)
    tally, lengths, errors = Tally(), [], []
    distinct: set[tuple[int, int]] = set()
    reported_s = time.monotonic()
    for index in range(plan.games):
        number = plan.first_game + index
        try:
            won, played = play(game, plan, number, networks)
        except pyspiel.SpielError as fault:
            errors.append(f"game {number}: {fault}")
            print(errors[-1])
            continue
        print(f"game {index + 1} of {plan.games}: {OUTCOME_NAMES[won]} after {played.length} moves")
        tally += Tally(won > 0, won == 0, won < 0)
        lengths.append(played.length)
        distinct.add((number % plan.board.players, played.fingerprint))
        if time.monotonic() - reported_s >= PROGRESS_EVERY_S:
            task.progress({"games": index + 1, "of": plan.games, "score": round(tally.score, 3)})
            reported_s = time.monotonic()
    if not tally.games:
        raise RuntimeError(f"none of {plan.games} games finished: {errors[0]}")
    return Outcome(result(plan, tally, len(distinct), lengths, errors, task.config))


def play(game: Any, plan: Plan, number: int, networks: Mapping[str, Network]) -> tuple[int, Played]:
    """Play game ``number``.

    Return the candidate's outcome (1 for a win, 0 for a draw, -1 for a loss) and the game.
    """
    seed = derived_seed(plan.seed, number)
    own_seat = number % plan.board.players
    bots = [
        bot(game, plan.candidate if seat == own_seat else plan.opponent, plan.uct_c, derived_seed(seed, seat), networks)
        for seat in range(plan.board.players)
    ]
    draws = random.Random(derived_seed(plan.seed, "opening", number // plan.board.players))
    played = finish(game, bots, draws, plan.opening_moves)
    best = winner(played.returns)
    return (0 if best == -1 else 1 if best == own_seat else -1), played


@dataclass(frozen=True, slots=True)
class MatchPlan:
    """A tournament match's parameters, with defaults filled in."""

    board: Board
    seats: tuple[Agent, ...]
    match: int
    uct_c: float
    opening_moves: int | None
    seed: int

    @classmethod
    def of(cls, work_id: str, config: Mapping[str, Any]) -> MatchPlan:
        """Parse an item's validated config. Raises ArgumentError."""
        found = board_of(config)
        if len(config["seats"]) != found.players:
            raise ArgumentError(
                f"/config/seats: {len(config['seats'])} agents for {found.players} seats of {found.name}"
            )
        simulations = config.get("simulations", SIMULATIONS)
        return cls(
            found,
            tuple(Agent.of(name, simulations) for name in config["seats"]),
            config.get("match", 0),
            float(config.get("uct_c", UCT_C)),
            config.get("opening_moves"),
            config.get("seed", derived_seed(work_id, "match", bits=53)),
        )


def run_match(task: Task) -> Outcome:
    """The executor of ``tournament``: plays one game and reports each seat's points."""
    plan = MatchPlan.of(task.work_id, task.config)
    game = load_game(plan.board)
    networks = load_networks(plan.board, plan.seats, task)
    seed = derived_seed(plan.seed, plan.match)
    bots = [bot(game, agent, plan.uct_c, derived_seed(seed, seat), networks) for seat, agent in enumerate(plan.seats)]
    played = finish(game, bots, random.Random(mixed_seed(plan.seed, plan.match)), plan.opening_moves)
    return Outcome(
        {
            "board_type": plan.board.name,
            "num_players": plan.board.players,
            "seats": list(task.config["seats"]),
            "match": plan.match,
            "points": winners_share(played.returns),
            "returns": played.returns,
            "length": played.length,
            "seed": plan.seed,
        }
    )


def load_networks(of: Board, agents: Iterable[Agent], task: Task) -> dict[str, Network]:
    """Load each distinct model of ``agents``. Raises FileMissing, FileDamaged."""
    models = {agent.model for agent in agents if agent.model is not None}
    return {model: load_for(of, task.file(model)) for model in sorted(models)}


def finish(game: Any, bots: Sequence[Any], draws: random.Random, opening_moves: int | None) -> Played:
    """Play a whole game. ``draws`` decides the opening and all chance events."""
    state = game.new_initial_state()
    moves = _play_opening(state, draws, opening_moves)
    position, known = str(state), len(state.history())
    while not state.is_terminal():
        if state.is_chance_node():
            _apply_chance(state, draws)
        else:
            state.apply_action(bots[state.current_player()].step(state))
            moves += 1
    return Played(list(state.returns()), moves, hash((position, *state.history()[known:])))


def _play_opening(state: Any, draws: random.Random, wanted: int | None) -> int:
    """Play ``wanted`` random moves, or with None enough for ``OPENINGS`` openings. Return the number of moves."""
    limit = max(2, int(OPENING_SHARE_MAX * state.get_game().max_game_length())) if wanted is None else wanted
    moves, ways = 0, 1
    while not state.is_terminal() and moves < limit and (wanted is not None or ways < OPENINGS):
        actions = state.legal_actions()
        ways *= len(actions)
        if state.is_chance_node():
            _apply_chance(state, draws)
        else:
            state.apply_action(actions[int(draws.random() * len(actions))])
            moves += 1
    return moves


def _apply_chance(state: Any, draws: random.Random) -> None:
    outcomes = state.chance_outcomes()
    state.apply_action(sample_action(draws, [a for a, _ in outcomes], [p for _, p in outcomes]))


def bot(game: Any, agent: Agent, uct_c: float, seed: int, networks: Mapping[str, Network]) -> Any:
    """Create the player for one seat in one game."""
    if agent.kind == "random":
        return RandomPlayer(seed)
    if agent.model is None:
        return search_by_rollouts(game, agent.simulations, uct_c, seed)
    return search_by_network(game, networks[agent.model], agent.simulations, uct_c, seed)


def result(
    plan: Plan, tally: Tally, distinct: int, lengths: list[int], errors: list[str], config: Mapping[str, Any]
) -> dict[str, Any]:
    """Build the item's result. ``wins`` and ``losses`` are the candidate's."""
    warning = repeats.warning(tally.games, distinct)
    return {
        "board_type": plan.board.name,
        "num_players": plan.board.players,
        "candidate": config["candidate"],
        "opponent": config["opponent"],
        "games": tally.games,
        "wins": tally.wins,
        "draws": tally.draws,
        "losses": tally.losses,
        "distinct": distinct,
        **({"warning": warning} if warning else {}),
        "errors": len(errors),
        "first_error": errors[0] if errors else None,
        "mean_length": round(sum(lengths) / len(lengths), 2),
        "seed": plan.seed,
    }
