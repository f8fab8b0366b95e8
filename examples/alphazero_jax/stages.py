"""The same training as three stages. Each JSON line on standard input is one item, and names its stage."""

import functools
import json
import sys
from pathlib import Path

import jax
import numpy as np
from alphazero import AlphaZero, Rows
from flax import serialization


def selfplay(alphazero, item):
    weights = read_model(alphazero, item["model"])
    rows = alphazero.play(weights, item["num_games"], item["seed"])
    np.savez(Path(item["out"], "games.npz"), **rows._asdict())
    return {"rows": len(rows.outcome)}


def train(alphazero, item):
    saved = Path(item["state"], "trainer.msgpack")
    trainer = alphazero.untrained._replace(weights=read_model(alphazero, item["model"]))
    if saved.exists():
        trainer = serialization.from_bytes(trainer, saved.read_bytes())
    window = [read_games(path) for path in item["files"]]
    # A function that gets NumPy arrays here and JAX's later would be compiled twice.
    trainer, loss = alphazero.train(jax.device_put(trainer), window, item["seed"])
    saved.write_bytes(serialization.to_bytes(trainer))
    Path(item["out"], "model.msgpack").write_bytes(serialization.to_bytes(trainer.weights))
    return {"loss": loss}


def match(alphazero, item):
    candidate, opponent = (read_model(alphazero, item[side]) for side in ("candidate", "opponent"))
    return alphazero.match(candidate, opponent, item["num_games"], item["seed"])


def read_model(alphazero, path):
    """The path is empty until there is a model. The agent ``random`` has zero weights, so it prefers no move."""
    weights = alphazero.untrained.weights
    if path == "random":
        return jax.tree.map(np.zeros_like, weights)
    return serialization.from_bytes(weights, Path(path).read_bytes()) if path else weights


def read_games(path):
    with np.load(path) as columns:
        return Rows(**columns)


def main():
    stages = {"selfplay": selfplay, "train": train, "match": match}
    alphazero_with = functools.cache(AlphaZero)
    for line in sys.stdin:
        item = json.loads(line)
        result = stages[item["stage"]](alphazero_with(**item["params"]), item)
        print(json.dumps(result), flush=True)


if __name__ == "__main__":
    main()
