"""Records what the leader finds out about a run's strength, and what it does to protect the run."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from ringraft.state.cluster.decide import audit
from ringraft.state.cluster.decide.voter import try_again
from ringraft.state.model import AuditNote, Done, Rejected
from ringraft.state.queue.decide.add import NewItems
from ringraft.state.queue.decision import Decision, EntryContext, decides
from ringraft.state.queue.records import PAUSED, SCHEDULER_SINCE
from ringraft.state.training import commands as ops
from ringraft.state.training import generations, loops
from ringraft.state.training.decide import exclusion, game, rollback
from ringraft.state.training.decide.choice import Choice
from ringraft.state.training.decide.controller import OUTDATED, unchanged_loop
from ringraft.state.training.decide.loop import WHY_CHARS_MAX, LoopChanges, change, control
from ringraft.state.training.records import StrengthRecord, TrainingTables

_DECIDERS: dict[type, Any] = {
    ops.RollBack: rollback.roll_back,
    ops.RestoreGame: game.restore,
    ops.ChangeLoop: change,
    ops.ExcludeGames: exclusion.exclude,
    ops.ControlLoop: control,
}
"""Those of the parts of ``RecoverLoop``."""


@decides(ops.NoteStrength)
def note_strength(tables: TrainingTables, op: ops.NoteStrength, at: EntryContext) -> Decision | Rejected:
    ancestry = tables.ancestries.get(op.key)
    if ancestry is None or ancestry.choices != op.choices:
        return OUTDATED
    known = tables.strengths.get(op.key)
    record = StrengthRecord(op.key, op.strength, None if known is None else known.check)
    return Decision(Done({}), records={("strength", op.key): record})


@decides(ops.NoteCheck)
def note_check(tables: TrainingTables, op: ops.NoteCheck, at: EntryContext) -> Decision | Rejected:
    known = tables.strengths.get(op.key)
    if known is None or known.check != op.basis:
        return OUTDATED
    records = {("strength", op.key): replace(known, check=op.check)}
    if op.step is None:
        return Decision(Done({}), records=records)
    loop = tables.loops.get(op.check.loop_id)
    if loop is None or loop.has_ended:
        return OUTDATED
    if loop.order is not None and tables.version >= SCHEDULER_SINCE:
        # All work of an endless loop is on the operator's account, whoever started it.
        added = NewItems(tables, at, None, author=loop.by)
    else:
        added = NewItems(tables, at, None, submitter=loop.by)
    if (fault := added.plan((op.step,), ("",))) is not None:
        return fault
    return Decision(Done({}), added.items, added.events, records=records, added=len(added.items))


@decides(ops.StopLoop)
def stop_loop(tables: TrainingTables, op: ops.StopLoop, at: EntryContext) -> Decision | Rejected:
    loop = unchanged_loop(tables, op.loop_id, op.revision, at)
    if loop is None:
        return OUTDATED
    others = (stop for stop in loop.record.stops if stop[0] != op.cause)
    loop.record = replace(loop.record, stops=(*others, (op.cause, generations.newest(tables, loop.record.key))))
    loop.set_state(PAUSED, "LOOP_PAUSED", op.why[:WHY_CHARS_MAX])
    return loop.decision(Done({}))


@decides(ops.RecoverLoop)
def recover_loop(tables: TrainingTables, op: ops.RecoverLoop, at: EntryContext) -> Decision | Rejected:
    """Refuse the whole command if one of its parts would be refused."""
    record = tables.loops.get(op.loop_id)
    if record is None or op.revision != loops.revision_of(tables, record.key, record):
        return try_again(f"{op.loop_id} has moved on meanwhile")
    parts = [part for part in (op.rollback, op.code, op.settings, op.exclusion, op.resume) if part is not None]
    for part in parts:
        if isinstance(trial := _DECIDERS[type(part)](tables, part, at), Rejected):
            return trial
    loop = LoopChanges(tables, at, replace(record, recovery=op.recovery))
    loop.raise_revision()
    choice = Choice(tables, record.key, b"", at, rollback.why_cancelled(op.rollback))
    choice.stop_playing(lambda item, model: op.exclusion is not None)
    decision = loop.answer("recovered", generation=op.rollback.to, restored=op.restored)
    decision.items, decision.events = choice.items, choice.events
    if op.recovery is not None and tables.version >= audit.SHARES_SINCE:
        # No request has made this command, so nothing else records it.
        note = AuditNote(op.rollback.by, "loop recover", detail=f"back to generation {op.rollback.to}")
        decision.records = {**decision.records, **audit.with_note(tables, note, {"id": op.loop_id}, at)}
    decision.then = [_up_to_now(tables, part) if isinstance(part, ops.ExcludeGames) else part for part in parts]
    return decision


def _up_to_now(tables: TrainingTables, op: ops.ExcludeGames) -> ops.ExcludeGames:
    return replace(op, selection=replace(op.selection, end=tables.datasets[op.key].totals.items))
