"""Plans that measure: gauntlets, tournaments and searches. Unlike a loop, each keeps the code that it began with.

Its first step gets the game's current version, and passes it on to all that follows. A campaign with a sequential test
keeps its version too. The game keeps those versions for as long as they are in use.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from ringraft.payloads.plans import PlanConfig
from ringraft.state.model import NewItem
from ringraft.state.payloads import unpacked_map
from ringraft.state.queue.records import Item, is_for_leader
from ringraft.state.training.boards import game_of_variant, registered_name
from ringraft.state.training.records import TrainingTables

TESTS_SINCE: Final = 14
"""The command version since which plans keep their code, stream their games, count pairs and have builds."""
MEASURING_PLANNERS: Final = ("cmaes", "gauntlet", "spsa", "tournament")
STREAMING_PLANNERS: Final = ("gauntlet", "spsa")
PAUSED, CHANGES = "paused", "changes_made"
"""The keys of a step's config that ``SteerPlan`` sets besides ``priority``. The second counts those commands."""


def inherited_version(new: NewItem, parent: Item | None) -> int:
    """Return the version that an item gets from the step that adds it, or 0."""
    if parent is None or parent.spec.new.class_key != new.class_key:
        return 0
    return parent.spec.new.game_version


def with_version(tables: TrainingTables, step: NewItem, parent: Item | None) -> NewItem:
    """Return a plan's step with the version that its items run."""
    game = game_of_variant(tables, step.class_key)
    if tables.version < TESTS_SINCE or game is None or (step.origin is not None and step.origin.loop):
        return step
    if PlanConfig.of(unpacked_map(step.config)).planner not in MEASURING_PLANNERS:
        return step
    return replace(step, game_version=inherited_version(step, parent) or game.version)


def versions_in_use(tables: TrainingTables, name: str) -> set[int]:
    """Return the versions of a game that unfinished plans and campaigns keep."""
    steps = (tables.items[work_id].spec.new for own in tables.indexes.deciding_items.values() for work_id in own)
    campaigns = (campaign for campaign in tables.campaigns.values() if not campaign.has_ended)
    uses = [(step.class_key, step.game_version) for step in steps]
    uses += ((campaign.order.class_key, campaign.game_version) for campaign in campaigns)
    return {version for variant, version in uses if version and registered_name(tables, variant) == name}


def is_of_test(item: Item) -> bool:
    """Return whether this is a match that the leader has added for a gauntlet or a tuning outside loops."""
    new = item.spec.new
    return new.work_type == "evaluation" and new.origin is not None and not new.origin.loop


def live_step(tables: TrainingTables, plan: str) -> Item | None:
    """Return the unfinished step of a plan that the leader takes, outside loops."""
    for step in (tables.items[work_id] for own in tables.indexes.steps.values() for work_id in own):
        origin = step.spec.new.origin
        if origin is not None and not origin.loop and is_for_leader(step.spec):
            if plan.lower() in (step.spec.id, (step.spec.new.group or "").lower()):
                return step
    return None


def changes_made(tables: TrainingTables, step: Item) -> int:
    """Return how often a user has changed the step's plan. It is a part of the step's revision."""
    count = unpacked_map(step.spec.new.config).get(CHANGES) if tables.version >= TESTS_SINCE else 0
    return count if type(count) is int and 0 <= count < 1 << 32 else 0
