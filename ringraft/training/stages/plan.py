"""The executor of ``plan`` items."""

from ringraft.base.atomic_file import write_durably
from ringraft.training.planners.planning import optimiser_file, outcome_of, with_optimiser, with_optimiser_file
from ringraft.training.planners.steps import OPTIMISER_BYTES_MAX, OPTIMISER_FIELD
from ringraft.worker.task import Outcome, Task, artifact


def run(task: Task) -> Outcome:
    """Return the step that the named planner computes from the results of the item's dependencies."""
    config = task.config
    if isinstance(name := config.get(OPTIMISER_FIELD), str):
        with task.file(name).open("rb") as file:
            config = with_optimiser(config, file.read(OPTIMISER_BYTES_MAX + 1))
    outcome = outcome_of(task.work_id, config, task.dependencies(), task.best())
    if (saved := optimiser_file(task.work_id, outcome)) is None:
        return outcome
    write_durably(path := task.output_dir / saved[0], saved[1])
    return with_optimiser_file(outcome, artifact(path))
