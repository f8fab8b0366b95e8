"""The effects of a new item. They are the same in an add, a batch, a schedule, a campaign and a follow-up."""

from __future__ import annotations

import json
from collections.abc import Container, Iterator, Mapping
from typing import Any, Final, NamedTuple

from ringraft.auth import effects
from ringraft.auth.effects import Effect
from ringraft.games.builds import sources_of
from ringraft.games.loop_settings import SETTINGS, fields_where
from ringraft.games.loop_traits import Guard
from ringraft.payloads.plans import PlanConfig
from ringraft.state.model import RUN_TYPE, NewItem
from ringraft.state.payloads import hashes_of, unpacked_map
from ringraft.state.tables import Tables
from ringraft.state.training.datasets import key_of
from ringraft.state.training.decide.promotion import PLAN_TYPE
from ringraft.state.training.games import STAGE_TYPES, TRAINING
from ringraft.state.training.plans import MEASURING_PLANNERS
from ringraft.training.ratings.results import RECORDED
from ringraft.training.requests import game_catalog

TELLING_TYPES: Final = frozenset({RUN_TYPE, PLAN_TYPE, RECORDED, *STAGE_TYPES})
"""An item of any other type is routine, whatever its config says."""
NOT_MODELS: Final = ("files", *fields_where(lambda setting: setting.traits.guard is Guard.NONE))
"""The fields of a config in which ringraft takes no SHA-256 for a model."""
SHOWN_FIELDS: Final = ("planner", "candidate", "model", "promote", "gate", "judge")
"""The fields of a training or a gauntlet that the audit log shows."""
SHOWN_SETTINGS: Final = (*SHOWN_FIELDS, *fields_where(lambda setting: setting.traits.is_audited))


class Act(NamedTuple):
    """An effect of one command."""

    effect: Effect
    detail: str = ""
    """What it applies to, for the audit log."""


def acts_of_item(tables: Tables, new: NewItem, trained: bytes | None = None) -> Iterator[Act]:
    """Yield the effects of adding an item, beyond those of any item. ``trained`` is the model that it follows."""
    if new.work_type not in TELLING_TYPES:
        return
    config = unpacked_map(new.config)
    if new.work_type == RUN_TYPE:
        yield Act(effects.RUN_COMMAND, _text(config.get("command")))
        return
    if new.work_type == RECORDED:
        yield Act(effects.RECORD_RESULT, f"{key_of(new)} {_text(config)}")
        return
    for name, source in _sources(config):
        yield Act(effects.BUILD, f"{name} from {source}")
    if new.work_type == TRAINING or (new.work_type == PLAN_TYPE and _may_promote(PlanConfig.of(config))):
        if new.class_key:
            yield Act(effects.TRAIN, f"{new.work_type} of {key_of(new)} {shown_settings(config)}")
    if new.work_type == PLAN_TYPE and PlanConfig.of(config).planner == "loop":
        yield from acts_of_loop(tables, config, before={})
    else:
        yield from _acts_of_models(tables, config, {trained})


def acts_of_loop(tables: Tables, config: Mapping[str, Any], before: Mapping[str, Any]) -> Iterator[Act]:
    """Yield the effects of giving a loop this config, by the ``Guard`` of each setting.

    What the loop had ``before`` has been permitted, and a developer has chosen the game's defaults.
    """
    permitted = (before, game_catalog.of_config(tables, config).loop_defaults)
    for name, setting in SETTINGS.items():
        if setting.traits.guard is Guard.ROLLBACK and config.get(name) == "rollback":
            if all(settings.get(name) != "rollback" for settings in permitted):
                yield Act(effects.ARM_ROLLBACK)
    yield from _acts_of_models(tables, config, {model for settings in permitted for model in _models_in(settings)})


def _acts_of_models(tables: Tables, config: Mapping[str, Any], permitted: Container[bytes | None]) -> Iterator[Act]:
    """Where imports are reserved, an uploaded file must not reach workers as the model of an item either."""
    if tables.limits.opens_model_imports:
        return
    for model in _models_in(config):
        if model not in permitted and not _is_of_a_run(tables, model):
            yield Act(effects.IMPORT_RESERVED_MODEL, f"the model {model.hex()}")


def _models_in(config: Mapping[str, Any]) -> Iterator[bytes]:
    """Search at any depth, because a step that is added by hand can name a model in its progress too."""
    named = hashes_of({name: value for name, value in config.items() if name not in NOT_MODELS})
    return iter(dict.fromkeys(named))


def shown_settings(config: Mapping[str, Any]) -> str:
    return _text({name: config[name] for name in SHOWN_SETTINGS if name in config})


def _sources(value: Any) -> Iterator[tuple[str, str]]:
    """Search at any depth, because a training passes a part of its config on to its gate."""
    if isinstance(value, Mapping):
        yield from sources_of(value).items()
        for part in value.values():
            yield from _sources(part)


def _may_promote(plan: PlanConfig) -> bool:
    return plan.planner not in MEASURING_PLANNERS or bool(plan.promote)


def _is_of_a_run(tables: Tables, model: bytes) -> bool:
    if any((key, model) in tables.indexes.model_generations for key in tables.indexes.generations):
        return True
    return any(model == record.model or model in record.former for record in tables.configs.values())


def _text(value: Any) -> str:
    return json.dumps(value, default=repr)
