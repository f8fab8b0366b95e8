"""Computed scheduling weights, curriculum weights, and the throttling of campaigns.

The leader computes weights from data outside the log and proposes them as commands.
"""

from __future__ import annotations

from ringraft.bounds import WEIGHT_MAX, WEIGHTS_MAX
from ringraft.state.model import Done, Rejected
from ringraft.state.queue.decide.control import key_lifetime
from ringraft.state.queue.decision import Decision, EntryContext, RecordId, decides
from ringraft.state.queue.records import FactorRecord
from ringraft.state.training import commands as ops
from ringraft.state.training.records import HeldRecord, TrainingTables

CURRICULUM_MAX = 1000
"""The largest curriculum weight, in thousandths."""


@decides(ops.HoldCampaigns)
def hold(tables: TrainingTables, op: ops.HoldCampaigns, at: EntryContext) -> Decision | Rejected:
    if op.is_held == bool(tables.held):
        return Decision(Done({}))
    record = HeldRecord(at.wall_ms, op.pending) if op.is_held else None
    events = (("CAMPAIGNS_HELD" if op.is_held else "CAMPAIGNS_RELEASED", {"pending": op.pending}),)
    return Decision(Done({}), events=events, records={("held", ""): record})


@decides(ops.SetFactors)
def set_factors(tables: TrainingTables, op: ops.SetFactors, at: EntryContext) -> Decision | Rejected:
    given = {("type", name): FactorRecord("type", name, weight) for name, weight in op.types}
    given |= {("config", name): FactorRecord("config", name, weight, points) for name, weight, points in op.configs}
    if len(given) > WEIGHTS_MAX:
        return Rejected("conflict", f"{len(given)} computed weights exceed the limit of {WEIGHTS_MAX}")
    wrong = next((record for record in given.values() if not 1 <= record.weight <= WEIGHT_MAX), None)
    if wrong is not None:
        return Rejected("invalid_field", f"the weight {wrong.weight} of {wrong.name} is not from 1 to {WEIGHT_MAX}")
    changed: dict[tuple[str, str], FactorRecord | None] = {
        key: record for key, record in given.items() if tables.factors.get(key) != record
    }
    changed |= dict.fromkeys(key for key in tables.factors if key[0] != "curriculum" and key not in given)
    return Decision(Done({"status": "set", "count": len(changed)}), records=_named(changed))


@decides(ops.SetCurriculum)
def set_curriculum(tables: TrainingTables, op: ops.SetCurriculum, at: EntryContext) -> Decision | Rejected:
    faults = [
        (f"/curriculum/{name}", f"{weight / CURRICULUM_MAX} is not from 0 to 1")
        for name, weight in op.configs
        if weight is not None and not 0 <= weight <= CURRICULUM_MAX
    ]
    if faults:
        return Rejected("invalid_field", faults[0][1], tuple(faults))
    given = {
        ("curriculum", name): None if weight is None else FactorRecord("curriculum", name, weight)
        for name, weight in op.configs
    }
    changed = {key: record for key, record in given.items() if tables.factors.get(key) != record}
    count = sum(1 for of, _ in tables.factors.keys() | changed.keys() if of == "curriculum")
    if count > WEIGHTS_MAX:
        return Rejected("conflict", f"there would be {count} configs in the curriculum; the limit is {WEIGHTS_MAX}")
    answer = Done({"status": "set", "count": len(changed)})
    return Decision(answer, records=_named(changed), key_lifetime=key_lifetime(tables, at))


def _named(changed: dict[tuple[str, str], FactorRecord | None]) -> dict[RecordId, FactorRecord | None]:
    return {("factor", key): record for key, record in changed.items()}
