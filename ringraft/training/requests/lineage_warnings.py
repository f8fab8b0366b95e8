"""Warnings for a request that mixes into a run's lineage, or starts the run from nothing.

Earlier releases accepted all of these requests, so none is refused. ``problems.lineage`` lists what came of them.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from ringraft.payloads.games import ModelConfig, TrainingConfig
from ringraft.run_key import RunKey
from ringraft.state.payloads import sha256_of, unpacked_map
from ringraft.state.tables import Tables
from ringraft.state.training import generations
from ringraft.state.training.datasets import key_of, source_of
from ringraft.state.training.games import TRAINING, game_of
from ringraft.state.training.lag import is_fresh
from ringraft.state.training.trainers import trainers_of
from ringraft.training.history.generations import rollback_line
from ringraft.training.history.loops import settings_of

TRAINERS_SHOWN = 3


def of_item(tables: Tables, work_id: str) -> list[str]:
    """For an item that was just added."""
    item = tables.item(work_id)
    if item is None or item.spec.new.work_type != TRAINING or not item.spec.new.class_key:
        return []
    new, key = item.spec.new, key_of(item.spec.new)
    run = _names(trainers_of(tables, key))
    apart = f"to try something apart, cancel {item.spec.work_id} and start a loop with another name"
    if not new.has_state:
        is_judged = TrainingConfig.of(unpacked_map(new.config)).judge is not None
        return (
            [f"this training's model may become the best of {key}, which {run} trains; {apart}"]
            if run and is_judged
            else []
        )
    if not run and _has_state(tables, key):
        run = _names([name for name, one in tables.loops.items() if one.key == key][-1:])
    found = [f"this training changes the trainer's state of {key}, which belongs to {run}; {apart}"] if run else []
    return found + _from_nothing(tables, key)


def of_trainer(tables: Tables, key: str, name: str, config: Mapping[str, Any], *, takes_best: bool = True) -> list[str]:
    """For a loop or a training campaign that was just started. ``config`` may name the model that it starts from."""
    warnings, best = [], tables.best_model(key)
    if others := _names([one for one in trainers_of(tables, key) if one.lower() != name.lower()]):
        shared = "its trainer's state, its games" if _uses_state(tables, key) else "its games"
        warnings.append(
            f"{others} already trains {key}, so both will share {shared} and its best model; "
            "to keep them apart, cancel this one and start it under another name"
        )
    if "model" in config and sha256_of(ModelConfig.of(config).model) != best and _has_state(tables, key):
        warnings.append(
            f"the trainer's state of {key} stays, so trainings go on from it whatever model is; "
            f"to go back, use {rollback_line(key, 'GENERATION')}; to start afresh, use another name"
        )
    elif (
        (model := sha256_of(ModelConfig.of(config).model))
        and not _has_state(tables, key)
        and _reads_only_state(tables, key)
    ):
        warnings.append(
            f"the trainer of {key} reads {{state}}, which is empty, so its first training starts from nothing "
            f"whatever model is; to go on from that model's state and games, cancel {name} and start a loop under a "
            f"new name with from={_generation_name(tables, key, model)} in place of model"
        )
    elif "model" not in config and best and not takes_best:
        warnings.append(
            f"this loop starts without a model, although {key} has one; to go on from it, add model={best.hex()}"
        )
    return warnings + _from_nothing(tables, key)


def of_player(tables: Tables, key: str, config: Mapping[str, Any]) -> list[str]:
    """For a self-play campaign whose model does not follow the run's best one."""
    warnings, model = [], sha256_of(ModelConfig.of(config).model) or b""
    for loop in tables.loops.values():
        max_lag = None if loop.has_ended or source_of(tables, loop.key) != key else settings_of(loop).max_lag
        if max_lag is None:
            continue
        use = "none of these games, because their model is not one of its newest"
        if is_fresh(tables, loop.key, model, max_lag):
            use = "these games only until their model is too old"
        fix = "leave out model, so that the best one plays"
        warnings.append(f"{loop.loop_id} ({loop.key}) has max_lag={max_lag}, so it trains on {use}; {fix}")
    return warnings


def of_promotion(tables: Tables, key: str, model: bytes) -> list[str]:
    """For a model that was just made the best by hand."""
    texts, ancestry = [], generations.ancestry_of(tables, key)
    number = generations.number_of(tables, key, model)
    left = generations.generation(tables, key, ancestry.state_of)
    if _has_state(tables, key) and _uses_state(tables, key) and (left is None or left.model != model):
        own = generations.generation(tables, key, number)
        earlier = [one for one in generations.kept(tables, key) if one <= number]
        fix = f"to go back for good, use {rollback_line(key, earlier[-1] if earlier else 'GENERATION')}"
        if own is not None and not own.work_id and not own.state:
            fix += f", or replace the state with 'ringraft dataset import {key} --state DIR'"
        origin = f"generation {left.number}" if left else "its saved state"
        texts.append(f"the trainer of {key} goes on from {origin}, so its next model will undo this promotion; {fix}")
    if generations.is_abandoned(tables, key, number):
        texts.append(
            f"a rollback has abandoned generation {number}, so the games that it plays may be excluded; "
            f"to return to it, use {rollback_line(key, number)}"
        )
    return texts


def of_state_import(tables: Tables, key: str, files: tuple[bytes, ...]) -> list[str]:
    """For a trainer's state that is about to be imported."""
    if not files or not _has_state(tables, key) or tables.datasets[key].state == files:
        return []
    run, before = _names(trainers_of(tables, key)), generations.ancestry_of(tables, key).state_of
    undo = f"; to undo that, use {rollback_line(key, before)}" if before in generations.kept(tables, key) else ""
    return [f"this replaces the trainer's state of {key}" + (f", which {run} trains" if run else "") + undo]


def of_deletion(tables: Tables, key: str) -> list[str]:
    """For a dataset that is about to be deleted."""
    warnings = [f"{run} goes on without the games of {key}"] if (run := _names(trainers_of(tables, key))) else []
    if _has_state(tables, key):
        warnings.append(
            f"the next training of {key} starts with an empty trainer's state, and no rollback can bring one back; "
            "its models stay"
        )
    return warnings


def _from_nothing(tables: Tables, key: str) -> list[str]:
    if not _uses_state(tables, key) or not generations.would_restart(tables, key):
        return []
    fix = f"'ringraft dataset import {key} --state DIR' supplies one"
    return [f"{key} has trained models but no trainer's state, so the next training starts with an empty one; {fix}"]


def _uses_state(tables: Tables, key: str) -> bool:
    game = game_of(tables, TRAINING, RunKey.of(key).variant)
    return game is not None and game.has_state


def _reads_only_state(tables: Tables, key: str) -> bool:
    game = game_of(tables, TRAINING, RunKey.of(key).variant)
    return game is not None and game.has_state and not game.declaration.state_with_model


def _generation_name(tables: Tables, key: str, model: bytes) -> str:
    """The name of a model in another run of the variant, such as ``hex8_2p:a@40``."""
    variant = RunKey.of(key).variant
    for other in sorted(generations.runs_of(tables, variant)):
        if other != key and (number := generations.number_of(tables, other, model)):
            return f"{other}@{number}"
    return "GAME[:NAME]@N"


def _has_state(tables: Tables, key: str) -> bool:
    return key in tables.datasets and bool(tables.datasets[key].state)


def _names(trainers: list[str]) -> str:
    return " and ".join(trainers[:TRAINERS_SHOWN])
