"""Reads what protects a run: its strongest models, and a confirmed fall."""

from __future__ import annotations

from collections.abc import Iterator

from ringraft.state.training import generations
from ringraft.state.training.records import (
    Check,
    GenerationRecord,
    LoopRecord,
    StopCause,
    Strength,
    TrainingTables,
)

TREND_MATCHES_SINCE = 13
"""The version since which rejected models are kept as opponents, and checks allow for draws and void games."""


def strength_of(tables: TrainingTables, key: str) -> Strength | None:
    """Return what the ratings last said of a run, unless a rollback has made that obsolete."""
    record = tables.strengths.get(key)
    if record is None or generations.is_abandoned(tables, key, record.strength.generation):
        return None
    return record.strength


def strongest_of(tables: TrainingTables, key: str) -> list[int]:
    """Return up to two generations that are not abandoned, the strongest first."""
    record = tables.strengths.get(key)
    numbers = () if record is None else record.strength.strongest
    known = (number for number in numbers if (key, number) in tables.generations)
    return [number for number in known if not generations.is_abandoned(tables, key, number)]


def check_of(tables: TrainingTables, key: str) -> Check | None:
    """Return a run's last check, unless a rollback has abandoned its model."""
    record = tables.strengths.get(key)
    if record is None or record.check is None or generations.is_abandoned(tables, key, record.check.generation):
        return None
    return record.check


def fall_of(tables: TrainingTables, key: str) -> Check | None:
    """Return the check that has confirmed a fall, while that lasts."""
    check, strength = check_of(tables, key), strength_of(tables, key)
    if check is None or not check.fall_elo or check.generation <= accepted_generation(tables, key):
        return None
    has_caught_up = strength is not None and strength.is_level and strength.generation > check.generation
    return None if has_caught_up else check


def rise_elo(tables: TrainingTables, key: str) -> int:
    """Return what each of a run's fallen generations gains, by its ratings or a match. 0 unless they are rising."""
    strength, fall = strength_of(tables, key), fall_of(tables, key)
    return (0 if strength is None else strength.rise_elo) or (0 if fall is None else fall.rise_elo)


def accepted_generation(tables: TrainingTables, key: str) -> int:
    """Return the generation from which a run is judged, because a user has resumed its loop after a fall; or 0."""
    record = tables.strengths.get(key)
    numbers = [0 if record is None else record.strength.accepted]
    for loop in list(tables.loops.values()):  # Threads call this too.
        if loop.key == key and not loop.has_ended and stop_cause(loop) is not StopCause.COLLAPSE:
            numbers.append(stopped_at(loop, StopCause.COLLAPSE))
    return max((number for number in numbers if not generations.is_abandoned(tables, key, number)), default=0)


def stopped_at(loop: LoopRecord, cause: StopCause) -> int:
    """Return the newest generation when the loop last paused itself for this cause, or 0."""
    return dict(loop.stops).get(cause, 0)


def lead_points(tables: TrainingTables, key: str) -> float:
    """Return the lead that a run has earned in a game for points, or 0."""
    return tables.strengths[key].strength.lead_points if key in tables.strengths else 0.0


def opponents_from(tables: TrainingTables, key: str) -> int:
    """Return the generation from which all models of a run are kept as opponents, or 0 if none is."""
    return tables.strengths[key].strength.opponents_from if key in tables.strengths else 0


def stop_cause(loop: LoopRecord) -> StopCause | None:
    """Return why the loop has paused itself, while that pause lasts."""
    return loop.stops[-1][0] if loop.why and loop.stops and not loop.has_ended else None


def line_to(tables: TrainingTables, key: str, number: int) -> Iterator[GenerationRecord]:
    """Yield a generation and its ancestors in the same run, newest first."""
    while (generation := generations.generation(tables, key, number)) is not None:
        yield generation
        if generation.parent_key or generation.parent >= number:
            return
        number = generation.parent


def can_go_back_to(tables: TrainingTables, generation: GenerationRecord) -> bool:
    is_whole = bool(generation.state) or not generation.has_state
    return is_whole and not generations.is_abandoned(tables, generation.key, generation.number)
