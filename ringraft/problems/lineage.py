"""The problems of a run whose lineage is not what its owner expects. Their subject is its dataset."""

from __future__ import annotations

from collections.abc import Iterator

from ringraft.problems.problem import WARNING, Problem
from ringraft.problems.training import Training, trainings
from ringraft.responses.problem_kinds import Kind
from ringraft.state.model import Rejected
from ringraft.state.tables import Tables
from ringraft.state.training import generations
from ringraft.state.training.trainers import MIXING_SHOWN_MS, in_flight, trainer_of, trainers_of


def of_lineages(tables: Tables) -> Iterator[Problem]:
    checks = (_shared, _mixed, _abandoned_best)
    return filter(None, (check(one) for one in trainings(tables) for check in checks))


def _shared(training: Training) -> Problem | None:
    """While there is still time to cancel the newcomer."""
    tables, key = training.tables, training.key
    trainers = trainers_of(tables, key)
    if len(trainers) > 1:
        cause = f"{trainers[0]} and {trainers[1]} both train it, and share its games, its best model and any state"
        noun = "loop" if trainers[1] in tables.loops else "campaign"
        fix = f"start the second under another name, after ringraft {noun} cancel {trainers[1]}"
        return training.problem(Kind.LINEAGE_SHARED, WARNING, "has two trainers", cause, fix)
    single = next(
        (one for one in in_flight(tables, key) if one.spec.new.has_state and not trainer_of(tables, one)), None
    )
    if single is None or not trainers:
        return None
    cause = f"the training {single.spec.work_id} will change the trainer's state of {trainers[0]}"
    fix = f"unless you want that: ringraft work cancel {single.spec.work_id}"
    return training.problem(Kind.LINEAGE_SHARED, WARNING, "has two trainers", cause, fix, single.spec.created_wall_ms)


def _mixed(training: Training) -> Problem | None:
    tables, key = training.tables, training.key
    mixing = generations.ancestry_of(tables, key).mixing
    if mixing is None or tables.wall_ms - mixing.wall_ms >= MIXING_SHOWN_MS:
        return None
    earlier = [one for one in generations.kept(tables, key) if one <= mixing.after]
    if earlier:
        fix = f"unless you wanted that: ringraft model rollback {key}@{earlier[-1]}"
    else:
        fix = f"no earlier state is kept, so import one if you have it; see ringraft model list {key}"
    if mixing.trainer:
        cause = f"{mixing.work_id} changed the trainer's state of {mixing.trainer} after generation {mixing.after}"
        return training.problem(Kind.LINEAGE_MIXED, WARNING, "has a mixed lineage", cause, fix, mixing.wall_ms)
    cause = f"{mixing.work_id} found no trainer's state after generation {mixing.after}"
    return training.problem(Kind.LINEAGE_RESTARTED, WARNING, "started from nothing", cause, fix, mixing.wall_ms)


def _abandoned_best(training: Training) -> Problem | None:
    tables, key = training.tables, training.key
    number = generations.number_of(tables, key, tables.configs[key].model) if key in tables.configs else 0
    if not training.is_running or not generations.is_abandoned(tables, key, number):
        return None
    cause = f"a rollback has abandoned generation {number}, so the games that it plays may be excluded"
    if isinstance(generations.to_go_on_from(tables, key, number), Rejected):
        fix = f"to leave it, run ringraft model promote {key}@{generations.head(tables, key)}"
    else:
        fix = f"to return to it, run ringraft model rollback {key}@{number}"
    return training.problem(Kind.ABANDONED_BEST, WARNING, "plays with an abandoned model", cause, fix)
