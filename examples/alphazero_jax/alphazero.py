"""AlphaZero for the games of pgx. The games, the search and the training all run on the GPU.

JAX compiles a function again for each ``AlphaZero`` that differs, and for each number of games.
"""

from dataclasses import dataclass
from functools import cached_property, partial
from typing import NamedTuple

import jax
import jax.numpy as jnp
import mctx
import numpy as np
import optax
import pgx
from network import Network

OPTIMIZER = optax.adam(3e-3)
ILLEGAL_LOGIT = -1e9


class Rows(NamedTuple):
    """Positions to train on."""

    observation: np.ndarray
    policy: np.ndarray
    outcome: np.ndarray


class Trainer(NamedTuple):
    weights: dict
    optimizer: optax.OptState


@dataclass(frozen=True)
class AlphaZero:
    game: str
    moves: int
    """Self-play drops a game that has more."""
    simulations: int
    channels: int
    blocks: int
    batch: int
    steps: int

    @cached_property
    def env(self):
        return pgx.make(self.game)

    @cached_property
    def network(self):
        return Network(self.env.num_actions, self.channels, self.blocks)

    @cached_property
    def untrained(self):
        position = jnp.zeros((1, *self.env.observation_shape))
        weights = jax.jit(self.network.init)(jax.random.key(0), position)
        return Trainer(weights, OPTIMIZER.init(weights))

    def play(self, weights, games, seed):
        """Play these games against itself, all at once, and return their positions."""
        rows, is_used = jax.device_get(self._play(weights, games, jax.random.key(seed)))
        return Rows(*(column[is_used] for column in rows))

    def train(self, trainer, window, seed):
        """Train on random positions of the rows in ``window``. Return the new trainer, and the last loss."""
        columns = [np.concatenate(parts) for parts in zip(*window)]
        generator = np.random.default_rng(seed)
        for _ in range(self.steps):
            chosen = generator.integers(len(columns[0]), size=self.batch)
            trainer, loss = self._update(trainer, Rows(*(column[chosen] for column in columns)))
        return trainer, float(loss)

    def match(self, candidate, opponent, games, seed):
        """Both sides draw their moves from their policies, without a search. The candidate starts every other game."""
        points = np.asarray(self._match(candidate, opponent, games, jax.random.key(seed)))
        return {"wins": int(np.sum(points > 0)), "draws": int(np.sum(points == 0)), "losses": int(np.sum(points < 0))}

    @partial(jax.jit, static_argnames=("self", "games"))
    def _play(self, weights, games, key):
        def move(state, key):
            logits, value = self._evaluate(weights, state)
            search = mctx.gumbel_muzero_policy(
                weights,
                key,
                mctx.RootFnOutput(prior_logits=logits, value=value, embedding=state),
                self._expand,
                self.simulations,
                invalid_actions=~state.legal_action_mask,
            )
            after = jax.vmap(self.env.step)(state, search.action)
            policy = search.action_weights.astype(jnp.float16)
            return after, (state.observation, policy, state.current_player, state.terminated, after.rewards)

        start_key, moves_key = jax.random.split(key)
        end, history = jax.lax.scan(move, self._start(games, start_key), jax.random.split(moves_key, self.moves))
        observation, policy, mover, was_over, rewards = history
        outcome = rewards.sum(axis=0)[jnp.arange(games), mover]
        return Rows(observation, policy, outcome), end.terminated & ~was_over

    def _expand(self, weights, _key, action, state):
        """Play one move in the search. The next player's value counts against the one who has moved."""
        after = jax.vmap(self.env.step)(state, action)
        logits, value = self._evaluate(weights, after)
        output = mctx.RecurrentFnOutput(
            reward=reward_of(after, state.current_player),
            discount=jnp.where(after.terminated, 0.0, -1.0),
            prior_logits=logits,
            value=jnp.where(after.terminated, 0.0, value),
        )
        return output, after

    @partial(jax.jit, static_argnames="self")
    def _update(self, trainer, rows):
        def loss_of(weights):
            logits, value = self.network.apply(weights, rows.observation)
            policy_loss = optax.softmax_cross_entropy(logits, rows.policy.astype(jnp.float32))
            return jnp.mean(policy_loss + (value - rows.outcome) ** 2)

        loss, gradient = jax.value_and_grad(loss_of)(trainer.weights)
        change, optimizer = OPTIMIZER.update(gradient, trainer.optimizer)
        return Trainer(optax.apply_updates(trainer.weights, change), optimizer), loss

    @partial(jax.jit, static_argnames=("self", "games"))
    def _match(self, candidate, opponent, games, key):
        start_key, moves_key = jax.random.split(key)
        start = self._start(games, start_key)
        player = (start.current_player + jnp.arange(games)) % 2

        def is_running(carried):
            state, _, _ = carried
            return ~state.terminated.all()

        def move(carried):
            state, points, key = carried
            key, move_key = jax.random.split(key)
            own_logits, _ = self._evaluate(candidate, state)
            other_logits, _ = self._evaluate(opponent, state)
            logits = jnp.where((state.current_player == player)[:, None], own_logits, other_logits)
            state = jax.vmap(self.env.step)(state, jax.random.categorical(move_key, logits))
            return state, points + reward_of(state, player), key

        _, points, _ = jax.lax.while_loop(is_running, move, (start, jnp.zeros(games), moves_key))
        return points

    def _start(self, games, key):
        return jax.vmap(self.env.init)(jax.random.split(key, games))

    def _evaluate(self, weights, state):
        logits, value = self.network.apply(weights, state.observation)
        return jnp.where(state.legal_action_mask, logits, ILLEGAL_LOGIT), value


def reward_of(state, player):
    return state.rewards[jnp.arange(len(player)), player]
