"""Runs the built-in executors in this process."""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from ringraft.base.schema import Checker
from ringraft.data.store import Store
from ringraft.training.builtin import evaluation, selfplay, trainer
from ringraft.training.builtin.arguments import ARGUMENTS, EVALUATION, TRAINING
from ringraft.worker.task import Outcome, Task

SCHEMAS = {"selfplay": ARGUMENTS, "training": TRAINING, "evaluation": EVALUATION}
RUNS = {"selfplay": selfplay.run, "training": trainer.run, "evaluation": evaluation.run}


class LocalNode:
    """Runs built-in executors against one node's content store."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.store = Store(root / "files", free_bytes_min=0)
        self.reports: list[Any] = []

    def run(self, work_type: str, work_id: str = "item", reported: Any = None, **config: Any) -> Outcome:
        assert Checker(SCHEMAS[work_type]).faults(config) == []
        scratch = self.root / "scratch"
        scratch.mkdir(exist_ok=True)
        output = self.root / "out"
        task = RecordingTask(
            work_id, work_type, 1, config, scratch, output, self.store.root, reported, reports=self.reports
        )
        outcome = RUNS[work_type](task)
        for artifact in outcome.artifacts:
            self.store.keep(Path(artifact["path"]))
        return outcome


@dataclass(frozen=True)
class RecordingTask(Task):
    """A task that records its progress reports."""

    reports: list[Any] = field(default_factory=list)

    def progress(self, value: Any) -> None:
        super().progress(value)
        self.reports.append(value)


def games(node: LocalNode, board: str = "hex5", count: int = 6, **config: Any) -> str:
    outcome = node.run("selfplay", f"games-{board}", board_type=board, num_games=count, simulations=16, **config)
    return str(outcome.result["sha256"])
