"""A loop that continues a run: ``keep_settings``, and the warning about settings that differ from the old ones."""

from __future__ import annotations

import json
import shlex
from collections.abc import Mapping
from typing import Any

from ringraft.base.request_error import RequestError
from ringraft.base.schema import Boolean, Field
from ringraft.games.loop_settings import SETTINGS, fields_where, with_defaults
from ringraft.games.loop_traits import GameDefault, Warn
from ringraft.payloads.games import GameConfig
from ringraft.run_key import RunKey
from ringraft.state.records import GenerationRecord, LoopRecord
from ringraft.state.tables import Tables
from ringraft.state.training import generations
from ringraft.state.training.boards import share_boards
from ringraft.state.training.changes import PARAMS_PREFIX, given_settings, text_of
from ringraft.state.training.decide.change import differences, newest_loop
from ringraft.state.training.runs import all_runs, is_deleted_since
from ringraft.training.catalog import BUNDLE
from ringraft.training.controller.recovery import as_it_trained
from ringraft.training.history.changes import original
from ringraft.training.history.experiments import params_of
from ringraft.training.history.loops import changeable, settings_of
from ringraft.training.requests import game_catalog, variants
from ringraft.training.requests.branches import fork_point, named_source

KEEP = "keep_settings"
FIELDS = {KEEP: Field(Boolean(), "Take omitted settings from those that trained the generation it goes on from.")}
KEPT = fields_where(lambda setting: setting.traits.can_change or setting.traits.game_default is GameDefault.UNDER_LOOP)
"""The settings that ``keep_settings`` takes over. The others say which run a loop trains, and where it starts."""


def last_trainer(tables: Tables, key: str) -> LoopRecord | None:
    """The loop that trained the generation which the run goes on from, with the settings of then.

    If no loop trained that generation, it is the last one before it.
    """
    head = generations.generation(tables, key, generations.head(tables, key))
    return None if head is None else trainer_of(tables, head)


def trainer_of(tables: Tables, generation: GenerationRecord) -> LoopRecord | None:
    of_run = (loop for loop in tables.loops.values() if loop.key == generation.key)
    earlier = [loop for loop in of_run if loop.created_wall_ms < generation.wall_ms]
    trainers = [loop for loop in earlier if generation.work_id.startswith(f"{loop.loop_id}.")]
    loop = max(trainers or earlier, key=lambda one: one.created_wall_ms, default=None)
    return None if loop is None else as_it_trained(tables, loop, generation)


def best_settings(tables: Tables, key: str) -> dict[str, Any] | None:
    """Return the fields of ``loop start`` that trained a run's best model, or else those of its last loop."""
    best = original(tables, key, generations.number_of(tables, key, tables.best_model(key)))
    loop = (best and trainer_of(tables, best)) or newest_loop(tables, key)
    if loop is None:
        return None
    settings = settings_of(loop)
    fields = ({"endless": True} if settings.endless else {}) | changeable(settings)
    return fields | (GameConfig.fields(params=dict(settings.params)) if settings.params else {})


def with_kept(tables: Tables, key: str, body: Mapping[str, Any]) -> dict[str, Any]:
    """Fill a request with the old settings that it leaves out. Raises RequestError."""
    run, number = key, generations.head(tables, key)
    if "from" in body:
        run, number, _ = fork_point(tables, key, body)
    generation = original(tables, run, number)
    if generation is None or (earlier := trainer_of(tables, generation)) is None:
        trained = body.get("from", key)
        hint = "" if run in all_runs(tables) else variants.missing_run_hint(tables, run)
        fault = f"/{KEEP} is true, but no loop that trained {trained} is on record"
        if generation is not None and not generation.work_id:
            fault += f", because generation {number} came from outside, without its settings"
            fix = "leave it out and give them; for an export, `ringraft dataset import` prints them"
            raise RequestError("not_found", f"{fault}; {fix}")
        raise RequestError("not_found", fault + (hint if RunKey.of(run).name and hint else "; leave it out"))
    kept = {name: value for name, value in settings_of(earlier).given.items() if name in KEPT}
    if earlier.class_key != RunKey.of(key).variant and share_boards(tables, key, earlier.key):
        kept.pop("games_from", None)  # Games do not pass between variants.
    if (name := kept.get("games_from")) and not _still_exists(tables, earlier.key, name, generation.wall_ms):
        del kept["games_from"]
    return filled_with(tables, kept, body)


def _still_exists(tables: Tables, key: str, name: str, wall_ms: int) -> bool:
    """Return whether the run whose games ``key`` took at that time has not been deleted."""
    source = named_source(tables, key, name)
    if source is None or RunKey.of(source).variant != RunKey.of(key).variant:
        return False
    return not is_deleted_since(tables, source, wall_ms)


def filled_with(tables: Tables, kept: Mapping[str, Any], body: Mapping[str, Any]) -> dict[str, Any]:
    """Return a request with those of another loop's settings and parameters that it leaves out."""
    filled = with_defaults(kept, body)
    if "params" in kept:
        game = game_catalog.of_config(tables, body)
        replaced = {*body, *game.fixed_params}
        if game.source == BUNDLE:
            replaced |= params_of(kept).keys() - game.params.keys()  # A later version has dropped these.
        params = {name: value for name, value in params_of(kept).items() if name not in replaced}
        filled |= GameConfig.fields(params=params | params_of(body))
    return filled


def warnings(tables: Tables, loop: LoopRecord, body: Mapping[str, Any]) -> list[str]:
    """For a loop that was just started, and goes on from its run's model or state."""
    earlier = last_trainer(tables, loop.key)
    if earlier is None or not earlier.has_ended:
        return []
    changes = [one for one in differences(tables, earlier, given_settings(loop)) if _is_warned_of(one.name, body)]
    if not changes:
        return []
    fix = f"cancel it, and start it with {KEEP}=true in their place"
    if all(one.old is not None for one in changes):
        fix += f", or run {_set_line(loop, {one.name: one.old for one in changes})}"
    return [f"this loop continues {loop.key}, but changes {text_of(changes)}; to go on with the old settings, {fix}"]


def _is_warned_of(name: str, body: Mapping[str, Any]) -> bool:
    if name not in SETTINGS:
        return name.startswith(PARAMS_PREFIX)
    warns = SETTINGS[name].traits.warns
    return warns is Warn.ALWAYS or (warns is Warn.IF_OMITTED and name not in body)


def _set_line(loop: LoopRecord, values: Mapping[str, Any]) -> str:
    fields: dict[str, Any] = {}
    for name, value in values.items():
        if name.startswith(PARAMS_PREFIX):
            fields.setdefault("params", {})[name.removeprefix(PARAMS_PREFIX)] = value
        else:
            fields[name] = value
    words = (f"{name}={value if isinstance(value, str) else json.dumps(value)}" for name, value in fields.items())
    return shlex.join(("ringraft", "loop", "set", loop.loop_id, *words))
