"""A small policy-value network on NumPy: predicts moves and outcomes of one game, and learns them.

Two hidden layers of rectified units over the flat observation; a policy over the game's actions and a value
for each player. Small enough to train on a CPU in seconds and to be asked
thousands of times a second. A model file is an NPZ archive without pickles; equal weights give equal bytes.
"""

from __future__ import annotations

import io
import json
import zipfile
import zlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import numpy as np
import numpy.typing as npt

from ringraft.training.boards import Board
from ringraft.worker.task import ArgumentError

Array = npt.NDArray[np.float32]

HIDDEN: Final = (128, 64)
LEARNING_RATE: Final = 1e-3
MOMENTUM: Final = 0.9
SQUARES: Final = 0.999
EPSILON: Final = 1e-8
WEIGHT_DECAY: Final = 1e-4
HIDDEN_MAX: Final = 4096
ARRAYS_BYTES_MAX: Final = 4 << 30
"""What the arrays of one file may take in memory: a small file may unpack to anything."""
FORMAT: Final = 1


class FileDamaged(ArgumentError):
    """A file is not what it is used as, or of another game; it is the same on every node."""


@dataclass(frozen=True, slots=True)
class Shape:
    """What a network looks at and answers; two networks of one shape can stand for each other.

    It is shown the flat observation in the mover's place and zeros in the others', so each player has a first layer of
    its own: boards say where the pieces are and not who moves next, and what is good for one is bad for the other.
    """

    board: str
    players: int
    inputs: int
    actions: int
    hidden: tuple[int, int] = HIDDEN

    def layers(self) -> dict[str, tuple[int, ...]]:
        """The arrays of a network and their shapes, in the order in which they are made."""
        first, second = self.hidden
        return {
            "w1": (self.inputs, first),
            "b1": (first,),
            "w2": (first, second),
            "b2": (second,),
            "wp": (second, self.actions),
            "bp": (self.actions,),
            "wv": (second, self.players),
            "bv": (self.players,),
        }


@dataclass(frozen=True, slots=True)
class Loss:
    """Of a batch: cross-entropy of the policy, mean squared error of the value."""

    policy: float
    value: float


class Network:
    """The weights and what they say."""

    def __init__(self, shape: Shape, weights: dict[str, Array]) -> None:
        self.shape = shape
        self.weights = weights

    @classmethod
    def fresh(cls, shape: Shape, seed: int) -> Network:
        """Weights drawn from ``seed``; the heads start at zero, so that it begins without an opinion."""
        chance = np.random.default_rng(seed)
        weights: dict[str, Array] = {}
        for name, size in shape.layers().items():
            if name in ("w1", "w2"):
                weights[name] = (chance.standard_normal(size) * np.sqrt(2 / size[0])).astype(np.float32)
            else:
                weights[name] = np.zeros(size, dtype=np.float32)
        return cls(shape, weights)

    def predict(self, observations: Array) -> tuple[Array, Array]:
        """For each row: the logits of all actions, and each player's value in [-1, 1]."""
        w = self.weights
        first = np.maximum(observations @ w["w1"] + w["b1"], 0)
        second = np.maximum(first @ w["w2"] + w["b2"], 0)
        return second @ w["wp"] + w["bp"], np.tanh(second @ w["wv"] + w["bv"])

    def loss(self, observations: Array, policies: Array, legal: npt.NDArray[np.bool_], values: Array) -> Loss:
        """How far it is from what was played."""
        logits, found = self.predict(observations)
        shares = softmax(logits, legal)
        policy = -np.sum(policies * np.log(shares + 1e-9), axis=1).mean()
        return Loss(float(policy), float(np.mean((found - values) ** 2)))

    def gradients(
        self, observations: Array, policies: Array, legal: npt.NDArray[np.bool_], values: Array
    ) -> tuple[Loss, dict[str, Array]]:
        """The loss of a batch and its slope along every weight."""
        w, rows = self.weights, len(observations)
        hidden1 = observations @ w["w1"] + w["b1"]
        first = np.maximum(hidden1, 0)
        hidden2 = first @ w["w2"] + w["b2"]
        second = np.maximum(hidden2, 0)
        shares = softmax(second @ w["wp"] + w["bp"], legal)
        found = np.tanh(second @ w["wv"] + w["bv"])
        loss = Loss(
            float(-np.sum(policies * np.log(shares + 1e-9), axis=1).mean()), float(np.mean((found - values) ** 2))
        )
        at_policy = (shares - policies) / rows
        at_value = 2 * (found - values) * (1 - found**2) / found.size
        at_second = (at_policy @ w["wp"].T + at_value @ w["wv"].T) * (hidden2 > 0)
        at_first = (at_second @ w["w2"].T) * (hidden1 > 0)
        return loss, {
            "w1": observations.T @ at_first,
            "b1": at_first.sum(axis=0),
            "w2": first.T @ at_second,
            "b2": at_second.sum(axis=0),
            "wp": second.T @ at_policy,
            "bp": at_policy.sum(axis=0),
            "wv": second.T @ at_value,
            "bv": at_value.sum(axis=0),
        }

    def to_bytes(self) -> bytes:
        """The model file."""
        about = {
            "format": FORMAT,
            "board": self.shape.board,
            "players": self.shape.players,
            "inputs": self.shape.inputs,
            "actions": self.shape.actions,
            "hidden": list(self.shape.hidden),
        }
        return pack(about, self.weights)

    @classmethod
    def load(cls, path: Path) -> Network:
        """Read a model file. Raises FileDamaged."""
        about, arrays = unpack(path)
        try:
            shape = Shape(
                str(about["board"]),
                int(about["players"]),
                int(about["inputs"]),
                int(about["actions"]),
                (int(about["hidden"][0]), int(about["hidden"][1])),
            )
            weights = {name: arrays[name] for name in shape.layers()}
        except (KeyError, TypeError, ValueError, IndexError) as fault:
            raise FileDamaged(f"{path.name} is no model of format {FORMAT}: {fault!r}") from fault
        for name, size in shape.layers().items():
            if weights[name].shape != size or weights[name].dtype != np.float32:
                raise FileDamaged(f"{path.name}: {name} is {weights[name].shape}, not {size}")
            if not np.isfinite(weights[name]).all():
                raise FileDamaged(f"{path.name}: {name} holds numbers that are not finite")
        return cls(shape, weights)


class Glance:
    """``predict`` for one position at a time, which a search asks for thousands of times a second.

    In the first layer it leaves out the zeros in the places of those who do not move.
    """

    def __init__(self, network: Network) -> None:
        """The weights may not change while it is used."""
        w, players = network.weights, network.shape.players
        self._first = [np.ascontiguousarray(part) for part in np.split(w["w1"], players)]
        self._b1, self._w2, self._b2 = w["b1"], w["w2"], w["b2"]
        self._heads = np.hstack((w["wp"], w["wv"]))
        self._bias = np.concatenate((w["bp"], w["bv"]))
        self._actions = network.shape.actions

    def __call__(
        self, observation: Sequence[float], mover: int, legal: Sequence[int]
    ) -> tuple[Array, npt.NDArray[np.float64]]:
        """Shares of the ``legal`` actions, and each player's value."""
        first = np.array(observation, dtype=np.float32) @ self._first[mover]
        first += self._b1
        second = np.maximum(first, 0, out=first) @ self._w2
        second += self._b2
        said = np.maximum(second, 0, out=second) @ self._heads
        said += self._bias
        logits = said[legal]
        odds: Array = np.exp(logits - logits.max())
        odds /= odds.sum()
        return odds, np.tanh(said[self._actions :]).astype(np.float64)


class Adam:
    """The optimiser: a step for each weight, scaled by how its slopes were. ``state`` is what a checkpoint keeps."""

    def __init__(self, network: Network, learning_rate: float = LEARNING_RATE) -> None:
        self._network = network
        self.learning_rate = learning_rate
        self.steps = 0
        self.mean = {name: np.zeros_like(array) for name, array in network.weights.items()}
        self.square = {name: np.zeros_like(array) for name, array in network.weights.items()}

    def step(self, gradients: Mapping[str, Array]) -> None:
        """Move the network's weights against ``gradients``."""
        self.steps += 1
        scale = np.float32(self.learning_rate * np.sqrt(1 - SQUARES**self.steps) / (1 - MOMENTUM**self.steps))
        for name, slope in gradients.items():
            mean, square, weight = self.mean[name], self.square[name], self._network.weights[name]
            mean += np.float32(1 - MOMENTUM) * (slope - mean)
            square += np.float32(1 - SQUARES) * (slope * slope - square)
            weight -= scale * mean / (np.sqrt(square) + np.float32(EPSILON))
            if weight.ndim > 1:
                weight -= np.float32(self.learning_rate * WEIGHT_DECAY) * weight


def load_for(board: Board, path: Path) -> Network:
    """The model in ``path``. Raises FileDamaged, also when it is one of another game."""
    network = Network.load(path)
    if (network.shape.board, network.shape.players) != (board.variant, board.players):
        raise FileDamaged(f"{path.name} plays {network.shape.board}, not {board.variant}")
    return network


def softmax(logits: Array, legal: npt.NDArray[np.bool_]) -> Array:
    """Shares of the legal actions in each row; illegal ones get none."""
    masked = np.where(legal, logits, np.float32(-np.inf))
    powers = np.exp(masked - masked.max(axis=-1, keepdims=True))
    shares: Array = powers / powers.sum(axis=-1, keepdims=True)
    return shares


def pack(about: Mapping[str, Any], arrays: Mapping[str, npt.NDArray[Any]]) -> bytes:
    """An NPZ archive of ``arrays`` with a description; equal contents give equal bytes."""
    text = json.dumps(dict(about), sort_keys=True, separators=(",", ":")).encode()
    buffer = io.BytesIO()
    np.savez(buffer, allow_pickle=False, about=np.frombuffer(text, dtype=np.uint8), **arrays)
    return buffer.getvalue()


def unpack(path: Path) -> tuple[dict[str, Any], dict[str, npt.NDArray[Any]]]:
    """What ``pack`` put in. Raises FileDamaged."""
    arrays = read_arrays(path)
    try:
        about = json.loads(arrays.pop("about").tobytes())
    except (ValueError, KeyError) as fault:
        raise FileDamaged(f"{path.name} has no description: {fault!r}") from fault
    if not isinstance(about, dict):
        raise FileDamaged(f"{path.name}: its description is no object")
    return about, arrays


def read_arrays(path: Path) -> dict[str, npt.NDArray[Any]]:
    """All arrays of an NPZ archive; nothing that the file says is run. Raises FileDamaged."""
    try:
        with path.open("rb") as file:
            with zipfile.ZipFile(file) as archive:
                size = sum(member.file_size for member in archive.infolist())
            if size > ARRAYS_BYTES_MAX:
                raise FileDamaged(f"{path.name} unpacks to {size} bytes, the most is {ARRAYS_BYTES_MAX}")
            file.seek(0)
            with np.load(file, allow_pickle=False) as arrays:
                return {name: arrays[name] for name in arrays.files}
    # What the two libraries raise for damaged archives, and for ways of packing that they do not know.
    except (OSError, ValueError, KeyError, EOFError, zipfile.BadZipFile, zlib.error, NotImplementedError) as fault:
        raise FileDamaged(f"{path.name} is no archive of arrays: {fault}") from fault
