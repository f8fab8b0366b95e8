"""Reads what the state has about training loops, for ``apply`` and for the leader. ``decide/`` changes it.

An item belongs to a loop by its ``Origin``. A *step* is a ``plan`` item, which decides once the items that it depends
on have ended. Logs from before ``CONTROLLER_SINCE`` have no origins, and are replayed by reading the items' ids.

In this order: an item's loop, the steps, items that cannot start, a training's window, and an endless loop's ids.
"""

from __future__ import annotations

from dataclasses import replace

from ringraft.bounds import COUNT_MAX
from ringraft.payloads.plans import PlanConfig
from ringraft.run_key import RunKey
from ringraft.state.legacy import ids
from ringraft.state.model import PENDING, NewItem, Origin, Purpose, WindowSize, WorkState
from ringraft.state.payloads import unpacked_map
from ringraft.state.queue.records import Item, ItemSpec, is_for_leader
from ringraft.state.times import rfc3339
from ringraft.state.training import generations
from ringraft.state.training.boards import game_of_variant
from ringraft.state.training.datasets import excluded_games, games_of, key_of, last_window
from ringraft.state.training.exclusions import filter_of
from ringraft.state.training.health import NEW_GAMES_SINCE, is_untrained
from ringraft.state.training.plans import TESTS_SINCE, changes_made
from ringraft.state.training.records import CampaignOrder, DatasetRecord, LoopRecord, TrainingTables

LOOPS_SINCE = 7
"""The command version that introduced ``LoopRecord``."""
HELD_WALL_MS = 253_370_764_800_000
"""The start of the year 9999. The pending items of a paused loop wait until then, or until the loop is resumed."""
CONTROLLER_SINCE = 9
"""The command version since which items have origins, and the leader's controller decides for a run."""
TRAINER_PLAYS_SINCE = 10
"""The command version since which a loop can do without self-play, because its trainer plays its own games."""
OVERLAP_SINCE = 16
"""The command version since which a loop with an end goes on while its next self-play runs."""


def origin_of(spec: ItemSpec) -> Origin | None:
    """Return an item's origin, which an old item has in its id. None if a user or a worker chose the item."""
    new = spec.new
    if new.origin is not None:
        return new.origin
    is_made_by_cluster = not spec.added_by and (spec.parent is not None or spec.minted is not None)
    if is_made_by_cluster or runs_loop_planner(new):
        return ids.origin_in(spec.id, new.work_type)
    return None


def purpose_of(item: Item) -> Purpose | None:
    origin = origin_of(item.spec)
    return None if origin is None else origin.purpose


def loop_id_of(tables: TrainingTables, item: Item) -> str:
    """Return the id of the item's loop, or an empty string."""
    if tables.version < CONTROLLER_SINCE:
        return ids.loop_id_in(item.spec.id)
    origin = origin_of(item.spec)
    return "" if origin is None else origin.loop


def loop_of(tables: TrainingTables, item: Item) -> LoopRecord | None:
    return tables.loops.get(loop_id_of(tables, item))


def generation_of(tables: TrainingTables, item: Item) -> int:
    """Return the generation that a loop made the item for, or 0."""
    if tables.version < CONTROLLER_SINCE:
        return ids.generation_in(item.spec.id)
    origin = origin_of(item.spec)
    return 0 if origin is None else origin.generation


def live_items(tables: TrainingTables, loop_id: str) -> list[Item]:
    """Return a loop's unfinished items, oldest first. The index also has other items whose ids look like its own."""
    indexed = (tables.items[work_id] for work_id in tables.indexes.loop_items.get(loop_id, ()))
    items = (item for item in indexed if loop_id_of(tables, item) == loop_id)
    return sorted(items, key=lambda item: item.spec.seq)


def runs_loop_planner(new: NewItem) -> bool:
    return new.work_type == "plan" and PlanConfig.of(unpacked_map(new.config)).planner == "loop"


def is_step(tables: TrainingTables, item: Item) -> bool:
    """Return whether a loop's item is one of the steps that drive a loop with an end, and not a gauntlet's."""
    if tables.version < CONTROLLER_SINCE:
        return item.spec.new.work_type == "plan" and ids.is_step(item.spec.id)
    return runs_loop_planner(item.spec.new)


def with_leader(tables: TrainingTables, step: NewItem) -> NewItem:
    """Return a step with the origin that keeps it for the leader, if its games stream or it has builds.

    No worker may add an item with a build, because that is code.
    """
    if tables.version < CONTROLLER_SINCE or step.origin is not None or not step.class_key:
        return step
    planner = PlanConfig.of(config := unpacked_map(step.config)).planner
    is_newer_kind = planner == "spsa" or (planner == "tournament" and "builds" in config)
    if planner != "gauntlet" and not (is_newer_kind and tables.version >= TESTS_SINCE):
        return step
    return replace(step, origin=Origin("", 0, Purpose.STEP))


def live_steps(tables: TrainingTables, key: str) -> list[Item]:
    """Return the unfinished steps of a run's loops and gauntlets, oldest first."""
    variant, experiment = RunKey.split(key)
    indexed = (tables.items[work_id] for work_id in tables.indexes.steps.get((variant, experiment), ()))
    steps = (item for item in indexed if is_for_leader(item.spec) or loop_id_of(tables, item))
    return sorted(steps, key=lambda item: item.spec.seq)


def awaited_by(tables: TrainingTables, step: Item) -> list[Item]:
    return [tables.items[work_id] for work_id in step.spec.dependencies if work_id in tables.items]


def is_overruled(tables: TrainingTables, loop: LoopRecord, step: Item) -> bool:
    """Return whether a user has set the best model since the loop's step was added. Its round then begins anew."""
    choices = generations.ancestry_of(tables, loop.key).choices
    return step.spec.id == loop.step and unpacked_map(step.spec.new.config).get("choices", 0) != choices


def due_steps(tables: TrainingTables, key: str, wall_ms: int) -> list[Item]:
    """Return the steps of a run that wait for nothing but the leader."""
    if tables.version < CONTROLLER_SINCE or "plan" in tables.paused:
        return []
    due = []
    for step in live_steps(tables, key):
        if step.state is not PENDING or wall_ms < (step.spec.new.not_before_wall_ms or 0):
            continue
        loop = loop_of(tables, step)
        if (loop is None or not loop.is_held) and all(item.is_final for item in awaited_by(tables, step)):
            due.append(step)
    return due


def revision_of(tables: TrainingTables, key: str, loop: LoopRecord | None) -> int:
    """Return a number that rises with each promotion and rollback of a run, and with each change of its loop."""
    revision = generations.ancestry_of(tables, key).choices
    if key in tables.configs:
        revision += tables.configs[key].promotions
    if loop is not None:
        revision += loop.revision
    return revision


def revision_of_step(tables: TrainingTables, step: Item) -> int:
    return revision_of(tables, key_of(step.spec.new), loop_of(tables, step)) + changes_made(tables, step)


def version_of(item: Item) -> int:
    """Return the version of the item's registered game, or 0."""
    return 0 if item.spec.new.game is None else item.spec.new.game[1]


def game_version(tables: TrainingTables, loop: LoopRecord) -> int:
    """Return the current version of a loop's registered game, or 0."""
    game = game_of_variant(tables, loop.class_key)
    return 0 if game is None else game.version


def could_not_start(item: Item) -> bool:
    """Return whether a game's item has used up its attempts, and the last failed while its code was being set up."""
    if item.state is not WorkState.FAILED or item.grant is None or item.spec.new.game is None:
        return False
    return item.grant.started_log_ms is None and item.attempt >= item.spec.new.max_attempts


def why_delayed(tables: TrainingTables, loop: LoopRecord) -> str | None:
    """Return why an active loop backs off, or why its next step is refused. None if neither is so."""
    if (back_off := loop.back_off) is not None:
        when = "now" if back_off.until_wall_ms is None else f"at {rfc3339(back_off.until_wall_ms)}"
        return f"its items cannot start, and it tries again {when}: {back_off.cause.work_id}: {back_off.cause.error}"
    for step in live_steps(tables, loop.key):
        if step.error and is_for_leader(step.spec) and loop_id_of(tables, step) == loop.loop_id:
            return f"its step {step.spec.work_id} cannot add items: {step.error}"
    return None


def with_new_games(tables: TrainingTables, loop: LoopRecord, size: WindowSize) -> WindowSize:
    """Return a training's window, widened to every game since the run's last training if it is the default one.

    The default is the only window with a size both in games and in files.
    """
    games, items, files = size
    if not (games and files) or tables.version < CONTROLLER_SINCE:
        return size
    dataset = games_of(tables, loop.key)
    old_games = _games_at_last_training(tables, loop.key, dataset)
    if old_games is None and tables.version >= NEW_GAMES_SINCE and dataset.key == loop.key and is_untrained(dataset):
        old_games = 0
    if old_games is None:
        new_games = tables.loop_usage[loop.loop_id].games
    else:
        new_games = dataset.totals.games - old_games
        if filter_of(tables, dataset):
            new_games -= excluded_games(tables, dataset, old_games, dataset.totals.items)
    return max(games, min(new_games, COUNT_MAX)), items, files


def _games_at_last_training(tables: TrainingTables, key: str, dataset: DatasetRecord) -> int | None:
    """Return a dataset's games up to the end of the run's last window. None if the run has not trained on it."""
    window = last_window(tables, key)
    if window is None or window.span.born != dataset.born:
        return None
    return window.span.end.games


def next_generation(tables: TrainingTables, loop: LoopRecord) -> int:
    """Return the generation of an endless loop's next model. Others may have added models since its last."""
    return max(loop.trained, generations.newest(tables, loop.key)) + 1


def next_origin(tables: TrainingTables, loop_id: str, purpose: Purpose) -> Origin | None:
    """Return the origin of an item that an endless loop makes now. None if ``loop_id`` is empty."""
    if not loop_id or tables.version < CONTROLLER_SINCE:
        return None
    return Origin(loop_id, next_generation(tables, tables.loops[loop_id]), purpose)


def campaign_id(order: CampaignOrder) -> str:
    """Return the id of an endless loop's campaign."""
    return f"{order.loop}.{_part(order)}"


def item_id(tables: TrainingTables, loop: LoopRecord, order: CampaignOrder, number: int) -> str:
    """Return the id of an item of an endless loop's campaign. It names the generation that is trained next."""
    return f"{loop.loop_id}.g{next_generation(tables, loop)}.{_part(order)}.{number}"


def gate_id(loop: LoopRecord, generation: int) -> str:
    """Return the id of the gauntlet that judges a model of an endless loop."""
    return f"{loop.loop_id}.g{generation}.gate"


def _part(order: CampaignOrder) -> str:
    return "train" if order.is_training else "play"
