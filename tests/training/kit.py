"""Runs the built-in executors in this process."""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from ringraft.base.schema import Checker
from ringraft.data.store import Store
from ringraft.training import evaluation, selfplay, trainer
from ringraft.training.boards import ARGUMENTS, EVALUATION, TRAINING
from ringraft.worker.task import Outcome, Task

SCHEMAS = {"selfplay": ARGUMENTS, "training": TRAINING, "evaluation": EVALUATION}
RUNS = {"selfplay": selfplay.run, "training": trainer.run, "evaluation": evaluation.run}


class Bench:
    """One node's executors and store."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.store = Store(root / "files", free_bytes_min=0)
        self.said: list[Any] = []

    def run(self, work_type: str, work_id: str = "item", reported: Any = None, **config: Any) -> Outcome:
        assert Checker(SCHEMAS[work_type]).faults(config) == []
        scratch = self.root / "scratch"
        scratch.mkdir(exist_ok=True)
        output = self.root / "out"
        task = Said(work_id, work_type, 1, config, scratch, output, self.store.root, reported, said=self.said)
        outcome = RUNS[work_type](task)
        for artifact in outcome.artifacts:
            self.store.keep(Path(artifact["path"]))
        return outcome


@dataclass(frozen=True)
class Said(Task):
    """Remembers what it said of its progress."""

    said: list[Any] = field(default_factory=list)

    def progress(self, value: Any) -> None:
        super().progress(value)
        self.said.append(value)


def games(bench: Bench, board: str = "hex5", count: int = 6, **config: Any) -> str:
    outcome = bench.run("selfplay", f"games-{board}", board_type=board, num_games=count, simulations=16, **config)
    return str(outcome.result["sha256"])
