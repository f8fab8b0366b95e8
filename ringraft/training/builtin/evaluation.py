"""Plays built-in games between agents: evaluations with alternating seats, and tournament matches.

Games start with random moves, because searches with a network are nearly deterministic. Consecutive games of an
evaluation share their opening and their dice, one for each seat of the candidate.

A game that raises an error is void, and never a draw.
"""

from __future__ import annotations

import random
import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Final

import pyspiel

from ringraft.games import repeats
from ringraft.games.arguments import SIMULATIONS
from ringraft.games.work_types import DEFAULT_GAMES
from ringraft.payloads.games import MatchConfig, MatchResult
from ringraft.state.training.match_counts import count_places, pairs_field
from ringraft.training.builtin import viewer
from ringraft.training.builtin.agents import RandomPlayer, load_game, search_by_network, search_by_rollouts
from ringraft.training.builtin.boards import board_of
from ringraft.training.builtin.network import load_for
from ringraft.training.builtin.selfplay import PROGRESS_EVERY_S, UCT_C, chance_action
from ringraft.training.seeds import derived_seed, mixed_seed
from ringraft.worker.games.results import winners_share
from ringraft.worker.task import ArgumentError, Outcome, Task

OPENINGS: Final = 10_000
"""By default an opening goes on until there were this many ways to play it, so that few games of a match repeat."""
OPENING_SHARE_MAX: Final = 0.25
"""The limit of a default opening, as a share of the longest game. The players must still decide a small game."""
OUTCOME_NAMES: Final = {1.0: "won", 0.0: "lost"}
"""The word that is printed for the candidate's share of a game's first place. Any other share is a draw."""


@dataclass(frozen=True, slots=True)
class Played:
    """A finished game: each seat's return, and the number of moves."""

    returns: list[float]
    length: int
    fingerprint: int
    """A hash of the position after the opening and of all later moves, valid in this process."""
    history: list[int]


class Table:
    """The game of an item and the networks of its agents. Raises ArgumentError, FileMissing."""

    def __init__(self, task: Task, agents: Iterable[str]) -> None:
        self._config = MatchConfig.of(task.config)
        self.board = board_of(task.config)
        self.game = load_game(self.board)
        models = {agent.partition("@")[0] for agent in agents if not agent.startswith(("random", "mcts-"))}
        self.networks = {model: load_for(self.board, task.file(model)) for model in sorted(models)}

    def play(self, seats: Sequence[str], seed: int, opening_seed: int) -> Played:
        """Play one game between the agents in ``seats``."""
        bots = [self._bot(agent, derived_seed(seed, seat)) for seat, agent in enumerate(seats)]
        return finish(self.game, bots, random.Random(opening_seed), self._config.opening_moves)

    def _bot(self, agent: str, seed: int) -> Any:
        """Create the player ``random``, ``mcts-64``, ``MODEL`` or ``MODEL@SIMULATIONS``."""
        uct_c = float(self._config.uct_c or UCT_C)
        if agent == "random":
            return RandomPlayer(seed)
        if agent.startswith("mcts-"):
            return search_by_rollouts(self.game, int(agent.removeprefix("mcts-")), uct_c, seed)
        model, _, own = agent.partition("@")
        simulations = int(own or self._config.simulations or SIMULATIONS)
        return search_by_network(self.game, self.networks[model], simulations, uct_c, seed)


def run(task: Task) -> Outcome:
    """The executor of ``evaluation``: plays the games and counts them from the candidate's side."""
    config = MatchConfig.of(task.config)
    candidate, opponent, first_game = config.candidate, config.opponent, config.first_game or 0
    table = Table(task, (candidate, opponent))
    games, players = config.num_games or DEFAULT_GAMES["evaluation"], table.board.players
    seed = derived_seed(task.work_id, "evaluation", bits=53) if config.seed is None else config.seed
    moves, errors = 0, []
    shares: list[float] = []
    places: list[float | None] = [None] * games
    distinct: set[tuple[int, int]] = set()
    artifacts: list[dict[str, Any]] = []
    reported_s = time.monotonic()
    for index in range(games):
        number = first_game + index
        opening, own_seat = divmod(number, players)
        seats = [candidate if seat == own_seat else opponent for seat in range(players)]
        try:
            played = table.play(seats, derived_seed(seed, number), derived_seed(seed, "opening", opening))
        except pyspiel.SpielError as fault:
            errors.append(f"game {number}: {fault}")
            print(errors[-1])
            continue
        if table.networks and not artifacts:
            roles = ["candidate" if seat == own_seat else "opponent" for seat in range(players)]
            artifacts.append(viewer.write(task, table.game, roles, played.history))
        shares.append(winners_share(played.returns)[own_seat])
        places[index] = shares[-1]
        print(f"game {index + 1} of {games}: {OUTCOME_NAMES.get(shares[-1], 'drawn')} after {played.length} moves")
        moves += played.length
        distinct.add((own_seat, played.fingerprint))
        if time.monotonic() - reported_s >= PROGRESS_EVERY_S:
            task.progress({"games": index + 1, "of": games, "score": round(sum(shares) / len(shares), 3)})
            reported_s = time.monotonic()
    if not shares:
        raise RuntimeError(f"none of {games} games finished: {errors[0]}")
    result = MatchResult.fields(candidate=candidate, opponent=opponent, distinct=len(distinct), seed=seed)
    result |= count_places(places, players) | pairs_field(places, first_game, players)
    result |= MatchResult.fields(errors=len(errors), first_error=errors[0] if errors else None)
    if warning := repeats.warning(len(shares), len(distinct)):
        result |= MatchResult.fields(warning=warning)
    details = {"board_type": table.board.name, "num_players": players, "mean_length": round(moves / len(shares), 2)}
    return Outcome(result | details, tuple(artifacts))


def run_match(task: Task) -> Outcome:
    """The executor of ``tournament``: plays one game and reports each seat's points."""
    config = MatchConfig.of(task.config)
    seats, match, board = config.seats, config.match or 0, board_of(task.config)
    if len(seats) != board.players:
        raise ArgumentError(f"/config/seats: {len(seats)} agents for {board.players} seats of {board.name}")
    seed = derived_seed(task.work_id, "match", bits=53) if config.seed is None else config.seed
    played = Table(task, seats).play(seats, derived_seed(seed, match), mixed_seed(seed, match))
    return Outcome(
        {
            "board_type": board.name,
            "num_players": board.players,
            "seats": list(seats),
            "match": match,
            "returns": played.returns,
            "length": played.length,
            **MatchResult.fields(points=winners_share(played.returns), seed=seed),
        }
    )


def finish(game: Any, bots: Sequence[Any], draws: random.Random, opening_moves: int | None) -> Played:
    """Play a whole game. ``draws`` decides the opening and all chance events."""
    state = game.new_initial_state()
    moves = _play_opening(state, draws, opening_moves)
    position, opening_length = str(state), len(state.history())
    while not state.is_terminal():
        if state.is_chance_node():
            state.apply_action(chance_action(state, draws))
        else:
            state.apply_action(bots[state.current_player()].step(state))
            moves += 1
    return Played(list(state.returns()), moves, hash((position, *state.history()[opening_length:])), state.history())


def _play_opening(state: Any, draws: random.Random, wanted: int | None) -> int:
    """Play ``wanted`` random moves, or with None enough for ``OPENINGS`` openings. Return the number of moves."""
    limit = max(2, int(OPENING_SHARE_MAX * state.get_game().max_game_length())) if wanted is None else wanted
    moves, ways = 0, 1
    while not state.is_terminal() and moves < limit and (wanted is not None or ways < OPENINGS):
        actions = state.legal_actions()
        ways *= len(actions)
        if state.is_chance_node():
            state.apply_action(chance_action(state, draws))
        else:
            state.apply_action(actions[int(draws.random() * len(actions))])
            moves += 1
    return moves
