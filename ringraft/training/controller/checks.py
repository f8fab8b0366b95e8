"""Starts the match that confirms a suspected fall, and reads its outcome.

It is a gauntlet, so it counts repeated games once, and lets a second worker confirm a one-sided score.
"""

from __future__ import annotations

from dataclasses import replace

import msgpack

from ringraft.base.endings import ArgumentError
from ringraft.games.arguments import GAMES_PER_ITEM
from ringraft.state.commands import NoteCheck
from ringraft.state.model import NewItem, Origin, Purpose
from ringraft.state.payloads import unpacked_map
from ringraft.state.records import ACTIVE, Check, LoopRecord, Strength
from ringraft.state.tables import Tables
from ringraft.state.training import protection
from ringraft.state.training.decide.change import newest_loop
from ringraft.state.training.results import PLAN_ATTEMPTS, PLAN_PRIORITY
from ringraft.training.history.loops import config_of, first_generation_of
from ringraft.training.plan_item import WORK_TYPE
from ringraft.training.planners.loop import Loop
from ringraft.training.planners.planning import PLANNER_FAULTS
from ringraft.training.ratings import decline
from ringraft.training.ratings.statistics import Decision


def advance(tables: Tables, key: str) -> NoteCheck | None:
    """Return the command that starts a check, follows it, or ends the fall that it found."""
    check, strength = protection.check_of(tables, key), protection.strength_of(tables, key)
    if check is not None and check.step:
        followed = _follow(tables, check)
        return None if followed == check else NoteCheck(key, check, followed)
    if strength is None or (check is not None and strength.generation <= check.generation):
        return None
    loop = newest_loop(tables, key)
    if loop is None or loop.state != ACTIVE:
        return None
    if check is not None and check.fall_elo:
        if protection.fall_of(tables, key) is None:
            return NoteCheck(key, check, replace(check, fall_elo=0))
        if check.loop_id == loop.loop_id:
            return None
    too_early = max(decline.WARM_UP_GENERATIONS, protection.accepted_generation(tables, key))
    if not strength.is_suspect or strength.generation <= too_early:
        return None
    try:
        return _start(tables, loop, strength)
    except (ArgumentError, *PLANNER_FAULTS):
        return None  # The loop's first step was added by hand, and fails with the reason.


def _follow(tables: Tables, check: Check) -> Check:
    step = tables.item(check.step)
    if step is None:
        return replace(check, step="")
    if step.end is None:
        return check
    result = unpacked_map(step.end.result)
    if step.end.then is not None or result.get("decision", Decision.UNDECIDED) == Decision.UNDECIDED:
        return replace(check, step=step.end.then or "")
    match = result["opponents"][0]
    record = (match["losses"], match["draws"], match["wins"])
    fall_elo = round(match["elo"]["low"]) if result["passed"] else 0
    return replace(check, step="", fall_elo=fall_elo, record=record)


def _start(tables: Tables, loop: LoopRecord, strength: Strength) -> NoteCheck | None:
    if strength.generation < first_generation_of(loop):
        return None
    suspects = [tables.generations[loop.key, number].model for number in strength.suspects or (strength.generation,)]
    ancestors = (number for number in strength.strongest if tables.generations[loop.key, number].model not in suspects)
    strongest = next(ancestors, strength.reference)
    if not strongest:
        return None
    work_id = f"{loop.loop_id}.g{strength.generation}.check"
    check = Check(loop.loop_id, strength.generation, strongest, work_id, reference=strength.reference)
    resolved = Loop.of(config_of(loop))
    gauntlet = {**resolved.game_fields, **decline.CHECK}
    gauntlet |= {
        "planner": "gauntlet",
        "candidate": tables.generations[loop.key, check.opponent].model.hex(),
        "opponents": [model.hex() for model in dict.fromkeys(suspects)],
    }
    if resolved.games_per_item < GAMES_PER_ITEM:
        gauntlet["games_per_item"] = resolved.games_per_item
    if resolved.settings.simulations is not None:
        gauntlet["simulations"] = resolved.settings.simulations
    step = NewItem(
        WORK_TYPE,
        msgpack.packb(gauntlet),
        work_id,
        PLAN_PRIORITY,
        PLAN_ATTEMPTS,
        group=work_id,
        class_key=loop.class_key,
        experiment=loop.experiment,
        # With a generation, its end would count as that of the generation's gate.
        origin=Origin(loop.loop_id, 0, Purpose.STEP),
    )
    return NoteCheck(loop.key, tables.strengths[loop.key].check, check, step)
