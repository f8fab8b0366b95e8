"""Which follow-ups a stranger may add when it completes an item.

Items of a user's own types are the user's business, and pass. *Game items* are those whose results reach datasets,
models, ratings or promotions. A stranger adds one only if the user's item has asked for such a thing:

- A user's item of an own type, or of an own planner, that names a game may add that game's stages and matches.
- A training may have its own model evaluated. A gauntlet that promotes it is the cluster's, whatever the trainer sent.
- A tournament without seats adds its plan, and a step of a CMA-ES search adds its next generation if the leader
  cannot compute it.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from functools import cache, partial
from typing import Any, Final

from ringraft.api.server import strictjson
from ringraft.api.server.trust import HOW_TO_TRUST
from ringraft.base.schema import Fault
from ringraft.games.arguments import GAMES_MAX, PLAYERS_MAX
from ringraft.payloads.games import GameConfig
from ringraft.payloads.plans import PlanConfig
from ringraft.state.commands import Complete
from ringraft.state.matching import unpack_map
from ringraft.state.model import NewItem
from ringraft.state.payloads import unpacked_map
from ringraft.state.records import Item, ItemSpec
from ringraft.state.tables import Tables
from ringraft.state.training.datasets import key_of
from ringraft.state.training.decide.file import TRAINING, model_of
from ringraft.state.training.decide.promotion import PLAN_TYPE
from ringraft.state.training.games import STAGE_TYPES, with_game
from ringraft.state.training.results import PLAN_ATTEMPTS, PLAN_PRIORITY, evaluation_config
from ringraft.training.planners import cmaes, gauntlet, tournament
from ringraft.training.planners.game import GAME_KEYS
from ringraft.training.planners.planning import PLANNERS
from ringraft.training.ratings.results import RECORDED
from ringraft.training.requests import game_catalog

PRIORITY_DEFAULT: Final = 50
STARTED_ID: Final = re.compile(r"(loop|gauntlet|tournament|cmaes|spsa|match|elo)-[0-9a-f]{4,}")
"""The id of a plan that a user has started, or of a recorded result."""
GENERATED_ID: Final = re.compile(r"w([0-9a-f]+)-[0-9a-f]+")
"""The id of an item that was added without one, such as a gate. It has the index of its log entry."""
STARTS: Final = {
    name: {*planner.BODY.fields, *GAME_KEYS, "planner"}
    for name, planner in (("cmaes", cmaes), ("gauntlet", gauntlet), ("tournament", tournament))
}
"""The config fields of each plan's first step. Any other field would be progress that the plan has not made."""


def adjusted(tables: Tables, item: Item, op: Complete) -> Complete:
    """Lower the priorities to the item's own, and put the cluster's gauntlet in place of a trainer's."""
    most = max(item.priority, PRIORITY_DEFAULT)

    def lowered(new: NewItem) -> NewItem:
        return new if new.priority <= most or _is_plan(new) else replace(new, priority=most)

    spawn, then = tuple(map(lowered, op.spawn)), op.then and lowered(op.then)
    if then is not None and _is_plan(then) and _plan_of(then).promote:
        if (model := model_of(tables, item, op.result, op.artifacts)) is not None and item.spec.new.class_key:
            then = _gauntlet(tables, item, model)
    return replace(op, spawn=spawn, then=then)


def _gauntlet(tables: Tables, training: Item, model: bytes) -> NewItem | None:
    """A gauntlet with the default test. None if the state machine adds the one that the training asks for."""
    new, is_of_campaign = training.spec.new, training.spec.minted is not None
    config = unpacked_map(new.config)
    if "judge" in config or is_of_campaign or _is_clusters(tables, _head(training.spec.id)):
        return None
    game = game_catalog.find(tables, GameConfig.of(config).board_type, ("evaluation",))
    fields = {**(game.plan_fields if game else {}), **(evaluation_config(config, model, is_of_campaign=True) or {})}
    fields |= PlanConfig.fields(name=new.experiment) if new.experiment else {}
    return NewItem(
        PLAN_TYPE,
        strictjson.pack(dict(sorted(fields.items()))),
        priority=PLAN_PRIORITY,
        max_attempts=PLAN_ATTEMPTS,
        on_dependency_failure="run",
        group=training.spec.work_id,
        class_key=new.class_key,
        experiment=new.experiment,
    )


def faults_of(tables: Tables, item: Item, op: Complete) -> Iterator[Fault]:
    """The follow-ups of an ``adjusted`` completion that a stranger may not add."""
    named = [(f"/spawn/{number}", new) for number, new in enumerate(op.spawn)]
    is_kept = cache(partial(_is_clusters, tables))
    for pointer, new in named if op.then is None else (*named, ("/then", op.then)):
        if (why := _why_refused(tables, item, op, new, is_kept)) is not None:
            yield Fault(pointer, f"{why}; add it as a submitter, or use a trusted worker ({HOW_TO_TRUST})")


def _why_refused(tables: Tables, item: Item, op: Complete, new: NewItem, is_kept: Callable[[str], bool]) -> str | None:
    parent = item.spec.new
    if parent.work_type == PLAN_TYPE and _plan_of(parent).planner == "cmaes":
        return None if _continues_search(item, new) else f"is no part of the search of {item.spec.work_id}"
    own = f"tournament-{op.token:x}" if parent.work_type == "tournament" else item.spec.id
    for field, name in (("id", new.work_id), ("group", new.group)):
        is_own = name is not None and f"{name.lower()}.".startswith(f"{own}.")
        if name is not None and not is_own and is_kept(_head(name)):
            return f"has the {field} {name}, which is kept for the cluster's loops and plans"
    if not _is_game_item(new):
        is_leaf = parent.game is not None and parent.work_type != TRAINING
        return f"follows a {parent.work_type} item of a registered game, which adds none" if is_leaf else None
    config = unpacked_map(new.config)
    # A tournament belongs to no experiment.
    key = parent.class_key if parent.work_type == "tournament" else key_of(parent)
    if not new.class_key or key_of(new) != key or not _may_add(tables, item, op, new, config):
        return f"is an item of the type {new.work_type}, which the worker of {item.spec.work_id} may not add"
    if new.target_node is not None or new.excluded_nodes or new.avoided_nodes or new.gang_size:
        return "chooses the workers of a game's item"
    if type(games := GameConfig.of(config).num_games) is int and games > GAMES_MAX:
        return f"has {games} games, and the limit is {GAMES_MAX}"
    wanted = unpack_map(with_game(tables, replace(new, requirements=b"")).requirements).get("labels") or {}
    labels = unpack_map(with_game(tables, new).requirements).get("labels") or {}
    return None if wanted.items() <= labels.items() else "drops a label that its game requires"


def _may_add(tables: Tables, item: Item, op: Complete, new: NewItem, config: Mapping[str, Any]) -> bool:
    """Whether the user's item has asked for such a game item. Both are of the same game and experiment."""
    parent = item.spec.new
    if parent.work_type == TRAINING:
        model = model_of(tables, item, op.result, op.artifacts)
        if model is None or _is_clusters(tables, _head(item.spec.id)):
            return False
        if new is op.then and new == _gauntlet(tables, item, model):
            return True
        is_match = new.work_type == "evaluation" or (_plan_of(new).planner == "gauntlet" and _is_start(new, config))
        return is_match and str(config.get("candidate", model.hex())).partition("@")[0] == model.hex()
    if parent.work_type == "tournament":
        asked = unpacked_map(parent.config)
        is_same = all(config.get(name) == asked.get(name) for name in (*asked, "cycles", "rounds", "params"))
        chosen = {name: value for name, value in config.items() if name not in asked}
        is_plan = new is op.then and PlanConfig.of(chosen).planner == "tournament" and _is_start(new, chosen)
        is_small = isinstance(agents := _plan_of(new).agents, list) and len(agents) <= PLAYERS_MAX
        return "seats" not in asked and is_plan and is_same and is_small
    # A follow-up of an own type passes unchecked, so it must not open the way for game items.
    if parent.work_type in (*STAGE_TYPES, "sync") or (item.spec.parent is not None and parent.work_type != PLAN_TYPE):
        return False
    return new.work_type != RECORDED and (not _is_plan(new) or _is_start(new, config))


def _is_start(new: NewItem, config: Mapping[str, Any]) -> bool:
    """Whether the item is the first step of a plan that promotes nothing."""
    if not _is_plan(new) or PlanConfig.of(config).promote or config.get("name", "") != new.experiment:
        return False
    return config.keys() <= STARTS.get(PlanConfig.of(config).planner or "", set())


def _continues_search(step: Item, new: NewItem) -> bool:
    """For a leader that lacks the optimiser's library. A worker then chooses a search's weights, and nothing else."""
    asked, config = unpacked_map(step.spec.new.config), unpacked_map(new.config)
    name = str(PlanConfig.of(asked).search or step.spec.work_id)
    if new.group != name or not (new.work_id or "").startswith(f"{name}.") or new.target_node or new.gang_size:
        return False
    if new.work_type == PLAN_TYPE:
        return _plan_of(new).search == name and all(config.get(field) == asked.get(field) for field in STARTS["cmaes"])
    return new.work_type == "cmaes" and config.get("board_type") == asked.get("board_type", config.get("board_type"))


def _plan_of(new: NewItem) -> PlanConfig:
    return PlanConfig.of(unpacked_map(new.config))


def _is_plan(new: NewItem) -> bool:
    """Whether the item is a step of one of ringraft's own planners."""
    return new.work_type == PLAN_TYPE and str(_plan_of(new).planner) in PLANNERS


def _is_game_item(new: NewItem) -> bool:
    if new.work_type in STAGE_TYPES or new.work_type == PLAN_TYPE:
        return _is_plan(new) or "board_type" in unpacked_map(new.config)
    return new.work_type == RECORDED


def _head(name: str) -> str:
    """The id of the loop or plan to which an id or a group would belong."""
    return name.lower().partition(".")[0]


def _is_clusters(tables: Tables, head: str) -> bool:
    """Whether this is the id of a loop or a plan, or one that the cluster may give to a later plan."""
    if head in tables.loops or STARTED_ID.fullmatch(head):
        return True
    if (generated := GENERATED_ID.fullmatch(head)) and int(generated[1], 16) > tables.index:
        return True
    named = map(tables.items.get, (head, *tables.indexes.groups.get(head, ())))
    return any(one is not None and _is_plan(one.spec.new) and _head(one.spec.id) == head for one in named)


def why_no_room(tables: Tables, item: Item, added: tuple[NewItem, ...]) -> str | None:
    """Strangers leave half of the queue's capacity to the others, so that a loop can always add its next items."""
    limits, live = tables.limits, tables.indexes.shapes
    if len(tables.items) + len(added) > limits.items_max // 2:
        return f"the queue holds {len(tables.items)} items, and follow-ups may fill half of queue.items_max"
    shapes = {ItemSpec("", 0, with_game(tables, new), None, 0, submitter=item.spec.submitter).shape for new in added}
    most = min(limits.shapes_max, limits.classes_max) // 2
    if (fresh := len(shapes - live.keys())) and len(live) + fresh > most:
        return f"live items have {len(live)} different types and requirements, and follow-ups may bring that to {most}"
    return None
