"""Registering and removing games, and restoring their earlier versions."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from ringraft.responses.training import GameRestored
from ringraft.state.matching import requirements_fault
from ringraft.state.model import Done, Rejected
from ringraft.state.payloads import SHA256_BYTES
from ringraft.state.queue.decide.control import key_lifetime
from ringraft.state.queue.decision import Decision, EntryContext, PendingEvent, RecordId, decides
from ringraft.state.queue.records import FaultRecord
from ringraft.state.queue.scheduling.policy import is_quarantined
from ringraft.state.training import commands as ops
from ringraft.state.training.boards import board_of, registered_name
from ringraft.state.training.decide.change import with_version
from ringraft.state.training.games import STAGE_TYPES, game_of, loops_of, versions_of
from ringraft.state.training.plans import versions_in_use
from ringraft.state.training.records import GameHistoryRecord, GameRecord, TrainingTables

GAMES_MAX = 256
"""The most registered games. Each is part of every snapshot."""
VERSIONS_KEPT = 20
"""The versions of a game that can be restored: those that were replaced last. Garbage collection keeps their code."""
VERSIONS_SINCE = 8
OPTIONAL_GPUS_SINCE = 15
"""Since this version, the same code is a new version if its stages have gained or lost their optional GPUs."""


@decides(ops.AddGame)
def add(tables: TrainingTables, op: ops.AddGame, at: EntryContext) -> Decision | Rejected:
    fault = _fault(tables, op)
    if fault is not None:
        return Rejected("invalid_field", fault)
    known = tables.games.get(op.name)
    if known is not None and _is_same(tables, known, op):
        answer = Done({"status": "exists", "name": op.name, "version": known.version})
        return Decision(answer, key_lifetime=key_lifetime(tables, at))
    if known is None and len(tables.games) >= GAMES_MAX:
        return Rejected("conflict", f"{GAMES_MAX} games are registered, which is the limit; remove one first")
    if (in_use := _lost_board(tables, op.name, op.boards)) is not None:
        return in_use
    version = _newest(tables, op.name) + 1
    record = as_record(op, version=version, wall_ms=at.wall_ms)
    faults, lifted = after_new_version(tables, op.name)
    return Decision(
        Done({"status": "added", "name": op.name, "version": version}),
        events=[("GAME_ADDED", {"name": op.name, "version": version, "bundle": op.bundle.hex(), "by": op.by}), *lifted],
        records={**_as_current(tables, record, at), **faults, **with_version(tables, op.name, version, op.by, at)},
        key_lifetime=key_lifetime(tables, at),
    )


def _is_same(tables: TrainingTables, known: GameRecord, op: ops.AddGame) -> bool:
    return known.bundle == op.bundle and (known.stages == op.stages or tables.version < OPTIONAL_GPUS_SINCE)


def as_record(op: ops.AddGame, *, version: int, wall_ms: int) -> GameRecord:
    record = GameRecord(op.name, version, op.bundle, op.agents, op.stages, op.description, op.by, wall_ms, op.graces)
    return replace(
        record,
        has_state=op.has_state,
        has_new_fields=op.has_new_fields,
        has_loop_section=op.has_loop_section,
        boards=op.boards,
        has_first_game=op.has_first_game,
        needs_release_6=op.needs_release_6,
        needs_release=op.needs_release,
        trainer_plays=op.trainer_plays,
        is_continuous=op.is_continuous,
        git=op.git,
    )


def _lost_board(tables: TrainingTables, name: str, boards: tuple[str, ...]) -> Rejected | None:
    """Refuse a version with only these boards while a loop, a campaign or a schedule plays on another one."""
    users = [(loop.loop_id, loop.class_key) for loop in tables.loops.values() if not loop.has_ended]
    for campaign in tables.campaigns.values():
        if not campaign.has_ended and not campaign.order.loop:
            users.append((campaign.campaign_id, campaign.order.class_key))
    users += [(schedule.schedule_id, schedule.order.item.class_key) for schedule in tables.schedules.values()]
    for user, variant in sorted(users):
        board = board_of(tables, variant)
        if board and board not in boards and registered_name(tables, variant) == name:
            lack = f"this version of {name} has no board {board}, on which {user} plays"
            return Rejected("conflict", f"{lack}; end that first, or keep the board")
    return None


def _newest(tables: TrainingTables, name: str) -> int:
    game, history = tables.games.get(name), tables.game_histories.get(name)
    return max(game.version if game else 0, history.newest if history else 0)


def _as_current(tables: TrainingTables, record: GameRecord, at: EntryContext) -> dict[RecordId, Any]:
    """The changes that make ``record`` its game's current version, and keep the one that it replaces."""
    name, known = record.name, tables.games.get(record.name)
    if known is None:
        return {("game", name): record}
    restored_wall_ms = record.restored_wall_ms or known.restored_wall_ms
    record = replace(record, has_directory_models=known.has_directory_models, restored_wall_ms=restored_wall_ms)
    if tables.version < VERSIONS_SINCE:
        return {("game", name): record}
    kept = [replace(one, restored_wall_ms=None) for one in versions_of(tables, name) if one.version != record.version]
    newest = max(record.version, _newest(tables, name))
    in_use = versions_in_use(tables, name)
    kept = [*(one for one in kept[:-VERSIONS_KEPT] if one.version in in_use), *kept[-VERSIONS_KEPT:]]
    history = GameHistoryRecord(name, newest, tuple(kept), at.wall_ms)
    return {("game", name): record, ("game_history", name): history}


def restoring(tables: TrainingTables, op: ops.RestoreGame) -> GameRestored | Rejected:
    """What the command would do."""
    versions = {one.version: one for one in versions_of(tables, op.name)}
    if not versions:
        return Rejected("not_found", f"no game {op.name} is registered")
    if op.version not in versions:
        why = "was never added" if not 0 < op.version <= _newest(tables, op.name) else "is no longer kept"
        known = ", ".join(map(str, sorted(versions)))
        return Rejected("not_found", f"version {op.version} of {op.name} {why}: choose one of {known}")
    if (in_use := _lost_board(tables, op.name, versions[op.version].boards)) is not None:
        return in_use
    replaced = tables.games[op.name].version
    return {
        "status": "current" if replaced == op.version else "restored",
        "name": op.name,
        "version": op.version,
        "bundle": versions[op.version].bundle.hex(),
        "replaced": replaced,
        "loops": loops_of(tables, op.name),
        "dry_run": False,
    }


@decides(ops.RestoreGame)
def restore(tables: TrainingTables, op: ops.RestoreGame, at: EntryContext) -> Decision | Rejected:
    answer = restoring(tables, op)
    if isinstance(answer, Rejected):
        return answer
    if answer["status"] == "current":
        return Decision(Done(dict(answer)), key_lifetime=key_lifetime(tables, at))
    record = next(one for one in versions_of(tables, op.name) if one.version == op.version)
    faults, lifted = after_new_version(tables, op.name)
    current = _as_current(tables, replace(record, restored_wall_ms=at.wall_ms), at)
    data = {"name": op.name, "version": op.version, "replaced": answer["replaced"], "by": op.by}
    return Decision(
        Done(dict(answer)),
        events=[("GAME_RESTORED", data), *lifted],
        records={**current, **faults, **with_version(tables, op.name, op.version, op.by, at)},
        key_lifetime=key_lifetime(tables, at),
    )


@decides(ops.RemoveGame)
def remove(tables: TrainingTables, op: ops.RemoveGame, at: EntryContext) -> Decision | Rejected:
    game = tables.games.get(op.name)
    if game is None:
        return Rejected("not_found", f"no game {op.name} is registered")
    users = sorted(
        one.campaign_id
        for one in tables.campaigns.values()
        if not one.has_ended and game_of(tables, one.order.work_type, one.order.class_key) is game
    )
    if users:
        return Rejected("conflict", f"game {op.name} is in use; cancel its campaigns first: {', '.join(users[:5])}")
    users = sorted(
        one.schedule_id
        for one in tables.schedules.values()
        if game_of(tables, one.order.item.work_type, one.order.item.class_key) is game
    )
    if users:
        return Rejected("conflict", f"game {op.name} is in use; delete its schedules first: {', '.join(users[:5])}")
    return Decision(
        Done({"status": "removed", "name": op.name}),
        events=[("GAME_REMOVED", {"name": op.name, "by": op.by})],
        records={("game", op.name): None, **_without_versions(tables, op.name, at)},
        key_lifetime=key_lifetime(tables, at),
    )


def _without_versions(tables: TrainingTables, name: str, at: EntryContext) -> dict[RecordId, Any]:
    """Keep only a removed game's highest number, and that only for the ``GAMES_MAX`` games that were removed last.

    A version that a plan runs stays too, because the game may be added again before the plan's next step.
    """
    if tables.version < VERSIONS_SINCE:
        return {}
    removed = [(one.changed_wall_ms, key) for key, one in tables.game_histories.items() if key not in tables.games]
    dropped: dict[RecordId, Any] = {("game_history", min(removed)[1]): None} if len(removed) >= GAMES_MAX else {}
    in_use = versions_in_use(tables, name)
    kept = tuple(one for one in versions_of(tables, name) if one.version in in_use)
    return dropped | {("game_history", name): GameHistoryRecord(name, _newest(tables, name), kept, at.wall_ms)}


def _fault(tables: TrainingTables, op: ops.AddGame) -> str | None:
    if not op.name or not op.agents:
        return "a game needs a name and at least one agent"
    if len(op.bundle) != SHA256_BYTES:
        return f"a bundle's SHA-256 must have {SHA256_BYTES} bytes, not {len(op.bundle)}"
    if len(op.description) > tables.limits.payload_bytes_max:
        limit = tables.limits.payload_bytes_max
        return f"game.yaml has {len(op.description)} bytes of settings, the limit is {limit}; move some into a file"
    for work_type, requirements, timeout_ms, max_attempts in op.stages:
        fault = requirements_fault(requirements)
        if fault is not None:
            return f"requirements of {work_type}: {fault}"
        if max_attempts < 1 or (timeout_ms is not None and timeout_ms < 1):
            return f"max_attempts and timeout_s of {work_type} must be above 0"
    return None


def after_new_version(
    tables: TrainingTables, name: str
) -> tuple[dict[RecordId, FaultRecord | None], list[PendingEvent]]:
    """Clear a game's failure counts and quarantines when another version becomes the current one."""
    keys = sorted(key for key in tables.faults if key[0] in STAGE_TYPES and registered_name(tables, key[1]) == name)
    held = (key for key in keys if is_quarantined(tables, key))
    events: list[PendingEvent] = [("CONFIG_QUARANTINE_LIFTED", {"work_type": key[0], "config": key[1]}) for key in held]
    return {("fault", key): None for key in keys}, events
