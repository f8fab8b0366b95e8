"""Reads numbers from KataGo's files and prints them as JSON. A loss that is NaN stays NaN."""

import json
import re
import sys
from pathlib import Path

import numpy as np

LOSSES = {"loss": "loss", "policy_loss": "p0loss", "value_loss": "vloss"}
"""KataGo's name for each. They are moving averages over about 1,000 batches, and ``loss`` sums some 25 terms."""
MIN_ROWS, EXPANSION, EXPONENT = 250_000, 0.4, 0.65
"""The constants of the window in KataGo's shuffle.sh."""


def count_rows(directory: str) -> int:
    return sum(len(np.load(path)["globalInputNC"]) for path in Path(directory).rglob("*.npz"))


def window(directory: str, total_rows: str, new_rows: str) -> None:
    """How many of a directory's newest rows to train on: KataGo's window for a run of this size, or all new rows."""
    growth = (max(1.0, int(total_rows) / MIN_ROWS) ** EXPONENT - 1) / EXPONENT
    wanted = max(int(MIN_ROWS * (1 + EXPANSION * growth)), int(new_rows))
    print(min(wanted, count_rows(directory)))


def stats(records: list[str]) -> dict[str, float]:
    """The means over some games, each given as SGF."""
    return {
        "first_player_wins": np.mean(["RE[B+" in record for record in records]),
        "moves": np.mean([len(re.findall(r";[BW]\[", record)) for record in records]),
    }


def curve(log: str) -> None:
    """The losses that train.py logged after every 100 batches."""
    for point in map(json.loads, Path(log).read_text().splitlines()):
        print(json.dumps({"step": int(point["nsamp"])} | {name: point[key] for name, key in LOSSES.items()}))


def result(model: str, samples: str, window_rows: str) -> None:
    """An exported network, with its losses, its samples so far, and how often this training went through the window."""
    metadata = json.loads(Path(model, "metadata.json").read_text())
    sums, weights = (metadata["extra_stats"][part] for part in ("sums", "weights"))
    losses = {name: round(sums[f"{key}_sum"] / weights[f"{key}_sum"], 4) for name, key in LOSSES.items()}
    counts = {"samples": metadata["global_step_samples"], "passes": round(int(samples) / int(window_rows), 3)}
    print(json.dumps({"model": Path(model).name} | counts | losses))


if __name__ == "__main__":
    {"window": window, "curve": curve, "result": result}[sys.argv[1]](*sys.argv[2:])
