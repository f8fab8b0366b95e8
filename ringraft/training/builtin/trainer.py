"""Trains the built-in network on a fixed set of games, and resumes from its last checkpoint on any node.

All randomness derives from the item's seed and the epoch. So a resumed training takes the same steps as an
uninterrupted one, up to rounding between NumPy and PyTorch. A checkpoint is a stored file whose hash is in the item's
progress.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, Final

import numpy as np
import numpy.typing as npt

from ringraft.base.atomic_file import write_durably
from ringraft.base.schema import Checker
from ringraft.games.arguments import CONTENT
from ringraft.payloads.games import TrainingConfig, TrainingResult
from ringraft.training.builtin.agents import load_game, return_scale
from ringraft.training.builtin.boards import Board, board_of
from ringraft.training.builtin.learner import learner_for
from ringraft.training.builtin.network import (
    HIDDEN,
    LEARNING_RATE,
    Adam,
    Array,
    Batch,
    FileDamaged,
    Loss,
    Network,
    Shape,
    load_for,
    pack,
    read_arrays,
    unpack,
)
from ringraft.training.seeds import derived_seed
from ringraft.worker.task import ArgumentError, FileMissing, Outcome, Task, artifact

HELD_OUT: Final = 20
"""One position in this many is held out for validation."""
LOSSES_SHOWN: Final = 200
MISSING_SHOWN: Final = 100
CHECKPOINTS_KEPT: Final = 3
"""Checkpoints that are always kept: the newest, and earlier ones that other nodes may still be downloading."""
CHECKPOINT_S: Final = 60.0
"""Minimum lifetime of a checkpoint. The cluster may take two lease renewals to learn of a newer one."""
CHECKPOINTS_MAX: Final = 64
"""Maximum checkpoints kept, regardless of age. Epochs short enough to reach this limit are cheap to repeat."""


@dataclass(frozen=True, slots=True)
class Plan:
    """A training's parameters, with defaults filled in."""

    board: Board
    seed: int
    files: Sequence[str] = ()
    model: str | None = None
    epochs: int = 10
    batch: int = 64
    learning_rate: float = LEARNING_RATE
    hidden: Sequence[int] = HIDDEN
    positions_max: int = 200_000
    engine: str = "auto"

    @classmethod
    def of(cls, work_id: str, config: Mapping[str, Any]) -> Plan:
        """Parse an item's validated config. Raises ArgumentError."""
        given = {name: value for name, value in config.items() if name in cls.__dataclass_fields__}
        return cls(board_of(config), **{"seed": derived_seed(work_id, "training", bits=53), **given})


@dataclass(frozen=True, slots=True)
class Positions:
    """The training set, with one row per position: observation, mover, policy target, legal actions and returns."""

    observation: npt.NDArray[Any]
    player: npt.NDArray[np.int8]
    policy: Array
    legal: npt.NDArray[np.bool_]
    returns: Array

    def __len__(self) -> int:
        return len(self.player)

    def take(self, rows: npt.NDArray[Any]) -> tuple[Array, Array, npt.NDArray[np.bool_], Array]:
        """Return these rows as a batch for the network."""
        size, players = self.observation.shape[1], self.returns.shape[1]
        seen = np.zeros((len(rows), players, size), dtype=np.float32)
        seen[np.arange(len(rows)), self.player[rows]] = self.observation[rows]
        return seen.reshape(len(rows), -1), self.policy[rows], self.legal[rows], self.returns[rows]


def run(task: Task) -> Outcome:
    """The executor of ``training``: trains the built-in network and writes a checkpoint after each epoch."""
    plan = Plan.of(task.work_id, task.config)
    paths, missing = task.window(), list(TrainingConfig.of(task.config).files_missing)
    if paths is None:
        missing = [sha256 for sha256 in plan.files if not task.has(sha256)]
        paths = [task.file(sha256) for sha256 in [one for one in plan.files if one not in missing] or missing]
    positions = load(plan, paths)
    directory = task.output_dir / plan.board.variant
    directory.mkdir(parents=True, exist_ok=True)
    network, adam, losses = begin(plan, task, positions)
    learner = learner_for(network, adam, force_numpy=plan.engine == "numpy")
    rows = np.arange(len(positions))
    held_out = rows[rows % HELD_OUT == 0] if len(rows) >= 2 * HELD_OUT else rows
    training_rows = rows[rows % HELD_OUT != 0] if len(rows) >= 2 * HELD_OUT else rows
    checkpoints: list[tuple[str, float]] = []
    for epoch in range(len(losses), plan.epochs):
        learner.epoch(batches(plan, positions, training_rows, epoch))
        loss = network.loss(*positions.take(held_out))
        losses.append(loss)
        print(f"epoch {epoch + 1} of {plan.epochs}: policy loss {loss.policy:.5f}, value loss {loss.value:.5f}")
        checkpoint_path = checkpoint(directory / f"{task.work_id}.checkpoint.npz", network, adam, losses, plan.seed)
        checkpoints.append((task.keep(checkpoint_path), time.monotonic()))
        old_s = time.monotonic() - CHECKPOINT_S
        while len(checkpoints) > (CHECKPOINTS_KEPT if checkpoints[0][1] < old_s else CHECKPOINTS_MAX):
            task.forget(checkpoints.pop(0)[0])
        task.progress(
            {
                "epoch": epoch + 1,
                "of": plan.epochs,
                "policy_loss": round(loss.policy, 5),
                "value_loss": round(loss.value, 5),
                "checkpoint": checkpoints[-1][0],
                "files": [checkpoints[-1][0]],
            }
        )
    path = directory / f"{task.work_id}.model.npz"
    write_durably(path, network.to_bytes())
    model = artifact(path)
    for name, _ in checkpoints[:-CHECKPOINTS_KEPT]:
        task.forget(name)
    summary = {**result(plan, positions, losses, adam, model, missing), "files": len(paths), "engine": learner.name}
    return Outcome(summary, (model,))


def batches(plan: Plan, positions: Positions, rows: npt.NDArray[Any], epoch: int) -> Iterator[Batch]:
    """Yield every row once, in an order determined by the seed and the epoch."""
    order = np.random.default_rng((plan.seed, epoch)).permutation(rows)
    for start in range(0, len(order), plan.batch):
        yield positions.take(order[start : start + plan.batch])


def begin(plan: Plan, task: Task, positions: Positions) -> tuple[Network, Adam, list[Loss]]:
    """Return the starting point: the last checkpoint if it is available, else the given model, else a new network."""
    size, players = positions.observation.shape[1], plan.board.players
    first, second = plan.hidden
    shape = Shape(plan.board.rules, players, size * players, positions.policy.shape[1], (first, second))
    sha256 = task.reported.get("checkpoint") if isinstance(task.reported, dict) else None
    if sha256 is not None and Checker(CONTENT).accepts(sha256):
        try:
            return resume(task.file(sha256), plan)
        except (FileMissing, FileDamaged) as fault:
            print(f"cannot resume, starting over: {fault}")
    network = load_for(plan.board, task.file(plan.model)) if plan.model is not None else Network.fresh(shape, plan.seed)
    if (network.shape.inputs, network.shape.actions) != (shape.inputs, shape.actions):
        raise ArgumentError(f"model {plan.model} has {network.shape.inputs} inputs, but the games have {shape.inputs}")
    return network, Adam(network, plan.learning_rate), []


def checkpoint(path: Path, network: Network, adam: Adam, losses: list[Loss], seed: int) -> Path:
    """Write a checkpoint durably."""
    history = [[loss.policy, loss.value] for loss in losses]
    metadata = {**asdict(network.shape), "steps": adam.steps, "seed": seed, "losses": history}
    arrays = dict(network.weights)
    arrays |= {f"mean_{name}": array for name, array in adam.mean.items()}
    arrays |= {f"square_{name}": array for name, array in adam.square.items()}
    write_durably(path, pack(metadata, arrays))
    return path


def resume(path: Path, plan: Plan) -> tuple[Network, Adam, list[Loss]]:
    """Load a checkpoint of this training run. Raises FileDamaged."""
    metadata, arrays = unpack(path)
    network = Network.of(path, metadata, arrays)
    try:
        if (metadata["seed"], network.shape.board) != (plan.seed, plan.board.rules):
            raise FileDamaged(f"checkpoint {path.name} is from a training run with another seed or game")
        adam = Adam(network, plan.learning_rate)
        adam.steps = int(metadata["steps"])
        adam.mean = {name: arrays[f"mean_{name}"] for name in network.weights}
        adam.square = {name: arrays[f"square_{name}"] for name in network.weights}
        losses = [Loss(float(policy), float(value)) for policy, value in metadata["losses"]]
    except (KeyError, TypeError, ValueError, IndexError) as fault:
        raise FileDamaged(f"{path.name} is not a checkpoint: {fault!r}") from fault
    return network, adam, losses


def load(plan: Plan, paths: Sequence[Path]) -> Positions:
    """Load the newest positions from the files, which are oldest first. Raises FileDamaged."""
    parts: list[Positions] = []
    positions = 0
    for path in reversed(paths):
        if positions >= plan.positions_max:
            break
        parts.append(read(plan.board, path))
        positions += len(parts[-1])
    parts.reverse()
    fields = ("observation", "player", "policy", "legal", "returns")
    joined = [np.concatenate([getattr(part, name) for part in parts])[-plan.positions_max :] for name in fields]
    return Positions(*joined)


def read(of: Board, path: Path) -> Positions:
    """Read the positions of one self-play file. Raises FileDamaged, also if the file is from another game."""
    game = load_game(of)
    arrays = read_arrays(path)
    # Files written by release 0.1 have unscaled returns.
    scale = 1.0 if "return_scale" in arrays else return_scale(game)
    try:
        count = len(arrays["player"])
        data = Positions(
            arrays["observation"].reshape(count, -1),
            arrays["player"],
            arrays["policy"],
            arrays["legal"],
            arrays["returns"][arrays["game"]].astype(np.float32) / np.float32(scale),
        )
        shapes = (data.observation.shape[1], data.policy.shape[1], data.returns.shape[1])
    except (KeyError, ValueError, IndexError, TypeError) as fault:
        raise FileDamaged(f"file {path.name} holds no games: {fault!r}") from fault
    wanted = (game.observation_tensor_size(), game.num_distinct_actions(), of.players)
    if shapes != wanted or data.legal.shape != data.policy.shape or not 0 <= np.max(data.player) < of.players:
        raise FileDamaged(
            f"file {path.name} is not from {of.name}: its (inputs, actions, players) are {shapes}, not {wanted}"
        )
    return data


def result(
    plan: Plan, positions: Positions, losses: list[Loss], adam: Adam, model: Mapping[str, Any], missing: list[str]
) -> dict[str, Any]:
    """Build the item's result. ``missing`` lists the files that no node could provide in time."""
    return {
        **TrainingResult.fields(model=model["sha256"], from_model=plan.model, positions=len(positions), seed=plan.seed),
        **TrainingResult.fields(policy_loss=round(losses[-1].policy, 5), value_loss=round(losses[-1].value, 5)),
        "board_type": plan.board.name,
        "num_players": plan.board.players,
        "files_missing": missing[:MISSING_SHOWN],
        "epochs": len(losses),
        "passes": len(losses),
        "steps": adam.steps,
        "losses": [[round(loss.policy, 4), round(loss.value, 4)] for loss in losses[-LOSSES_SHOWN:]],
    }
