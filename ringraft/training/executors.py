"""The executors of games and plans, which a node hands to its worker."""

from __future__ import annotations

import importlib.util
from dataclasses import dataclass
from typing import Final

from ringraft.schema import Checker, Object
from ringraft.training import boards, cmaes, resolve
from ringraft.training.planning import CARRIED, WORK_TYPE
from ringraft.worker.executors import Executor, Executors

LIBRARIES: Final = ("pyspiel", "numpy", "cmaes")
"""What the built-in games need."""


@dataclass(frozen=True, slots=True)
class Stage:
    """One stage of a game, as a work type."""

    name: str
    """Its key in ``game.yaml``."""
    entry_point: str
    """The function that runs it for a built-in game."""
    arguments: Object
    inputs: tuple[str, ...]
    """The arguments that name files."""


STAGES: Final = {
    "selfplay": Stage("selfplay", "ringraft.training.selfplay:run", boards.ARGUMENTS, ("model",)),
    "training": Stage("train", "ringraft.training.trainer:run", boards.TRAINING, ("model", "files")),
    "evaluation": Stage("match", "ringraft.training.evaluation:run", boards.EVALUATION, ("candidate", "opponent")),
    "tournament": Stage("match", "ringraft.training.evaluation:run_match", boards.MATCH, ("seats",)),
    "cmaes": Stage("tune", "ringraft.training.cmaes:run", cmaes.ARGUMENTS, ()),
}
"""By work type."""


def built_in_executors() -> Executors:
    """What a worker can run without any declaration."""
    absent = [name for name in LIBRARIES if importlib.util.find_spec(name) is None]
    plan = Executor(WORK_TYPE, entry_point="ringraft.training.planning:run", inputs=(CARRIED,), resolve=resolve.plan)
    offered, missing = {WORK_TYPE: plan}, {}
    for work_type, stage in STAGES.items():
        if absent:
            missing[work_type] = f"{' and '.join(absent)} not found: pip install 'ringraft[selfplay]'"
            continue
        offered[work_type] = Executor(
            work_type,
            entry_point=stage.entry_point,
            arguments=Checker(stage.arguments),
            inputs=stage.inputs,
            partial_input="files" if "files" in stage.inputs else None,
            isolates_gpus=True,
            borrows_gpu=work_type == "training" and importlib.util.find_spec("torch") is not None,
        )
    return Executors(offered, missing)
