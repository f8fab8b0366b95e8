"""Excludes results from a variant's ratings, and includes them again."""

from __future__ import annotations

from ringraft.bounds import EXCLUSION_NOTE_CHARS_MAX
from ringraft.state.model import Done, Rejected
from ringraft.state.queue.decide.control import key_lifetime
from ringraft.state.queue.decision import Decision, EntryContext, decides
from ringraft.state.training import commands as ops
from ringraft.state.training.decide.exclusion import NAME_CHARS_MAX
from ringraft.state.training.records import ResultExclusion, ResultExclusionsRecord, ResultSelection, TrainingTables
from ringraft.state.training.result_exclusions import excluding, including, rules_of

RULES_MAX = 1000
"""The most exclusions of one variant."""
BROAD_RULES_MAX = 50
"""The most of them that name no item. Each of those is compared with every result."""
VARIANTS_MAX = 256


@decides(ops.ExcludeResults)
def exclude(tables: TrainingTables, op: ops.ExcludeResults, at: EntryContext) -> Decision | Rejected:
    if (refusal := _fault(op.variant, op.selection)) is not None:
        return refusal
    rule = ResultExclusion(op.selection, at.wall_ms, op.by, op.why[:EXCLUSION_NOTE_CHARS_MAX])
    rules = excluding(rules_of(tables, op.variant), rule)
    return why_no_room(tables, op.variant, rules) or _changed(tables, op.variant, rules, "excluded", op.by, at)


@decides(ops.ExcludeMatch)
def exclude_match(tables: TrainingTables, op: ops.ExcludeMatch, at: EntryContext) -> Decision | Rejected:
    return exclude(tables, ops.ExcludeResults(op.variant, ResultSelection(item=op.item), op.by, op.why), at)


@decides(ops.IncludeResults)
def include(tables: TrainingTables, op: ops.IncludeResults, at: EntryContext) -> Decision | Rejected:
    rules = including(rules_of(tables, op.variant), op.selection)
    return _fault(op.variant, op.selection) or _changed(tables, op.variant, rules, "included", op.by, at)


def why_no_room(tables: TrainingTables, variant: str, rules: tuple[ResultExclusion, ...]) -> Rejected | None:
    fix = "undo some with 'ringraft elo include' first"
    if len(rules) > RULES_MAX or sum(not rule.selection.item for rule in rules) > BROAD_RULES_MAX:
        limit = f"{RULES_MAX} exclusions of results, and {BROAD_RULES_MAX} without an item"
        return Rejected("queue_full", f"{variant} can have {limit}: {fix}")
    if variant not in tables.result_exclusions and len(tables.result_exclusions) >= VARIANTS_MAX:
        return Rejected("queue_full", f"at most {VARIANTS_MAX} variants can have exclusions of results: {fix}")
    return None


def _fault(variant: str, one: ResultSelection) -> Rejected | None:
    if one == ResultSelection():
        return Rejected("invalid_field", "the selection names no item, agent, worker or time")
    if not variant or max(map(len, (variant, one.item, one.agent, one.node))) > NAME_CHARS_MAX:
        return Rejected("invalid_field", f"the variant is empty, or a name has more than {NAME_CHARS_MAX} characters")
    return None


def _changed(
    tables: TrainingTables, variant: str, rules: tuple[ResultExclusion, ...], status: str, by: str, at: EntryContext
) -> Decision:
    answer, lifetime = Done({"status": status, "config": variant}), key_lifetime(tables, at)
    if rules == rules_of(tables, variant):
        return Decision(answer, key_lifetime=lifetime)
    kind = "RESULTS_EXCLUDED" if status == "excluded" else "RESULTS_INCLUDED"
    record = ResultExclusionsRecord(variant, rules) if rules else None
    return Decision(
        answer,
        events=((kind, {"config": variant, "by": by}),),
        records={("result_exclusions", variant): record},
        key_lifetime=lifetime,
    )
