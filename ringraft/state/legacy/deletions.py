"""In version 11, a new run that trained a deleted one's first model took that run's results out of the ratings."""

from __future__ import annotations

from dataclasses import replace

from ringraft.state.training import generations
from ringraft.state.training.records import DeletedRunRecord, TrainingTables

LISTED_MAX = 256


def with_repeats(
    tables: TrainingTables, before: DeletedRunRecord, record: DeletedRunRecord, own_loops: list[str]
) -> DeletedRunRecord:
    """Return the record that follows ``before`` as version 11 made it. A run with forks gave no ``own_loops``."""
    key, numbers_of = record.key, tables.indexes.model_generations
    own = (tables.generations[key, number] for number in generations.numbers(tables, key))
    first = next(([generation.model] for generation in own if generation.work_id and not generation.parent_key), [])
    same = (
        tables.generations[key, number] for model in before.first_models for number in numbers_of.get((key, model), ())
    )
    earlier_loops, repeated_loops = before.loops, before.repeated_loops
    if any(generation.work_id and generation.wall_ms > before.wall_ms for generation in same):
        earlier_loops, repeated_loops = (), (*repeated_loops, *earlier_loops)
    return replace(
        record,
        first_models=tuple(dict.fromkeys((*before.first_models, *first)))[-LISTED_MAX:],
        loops=(*earlier_loops, *own_loops)[-LISTED_MAX:],
        repeated_loops=repeated_loops[-LISTED_MAX:],
    )
