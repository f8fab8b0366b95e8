"""Excludes games from a dataset's windows, and includes them again. ``training.exclusions`` applies the rules."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from ringraft.bounds import EXCLUSION_NOTE_CHARS_MAX
from ringraft.state.model import Done, Rejected
from ringraft.state.payloads import SHA256_BYTES
from ringraft.state.queue.decide.control import key_lifetime
from ringraft.state.queue.decision import Decision, EntryContext, RecordId, decides
from ringraft.state.queue.records import Item
from ringraft.state.training import commands as ops
from ringraft.state.training.datasets import fixed_window
from ringraft.state.training.exclusions import POSITIONS_SINCE, excluding, including, is_by_position, rules_of
from ringraft.state.training.records import Exclusion, ExclusionsRecord, Selection, TrainingTables

RULES_MAX = 1000
"""The most exclusions of one dataset."""
BROAD_RULES_MAX = 200
"""The most of them that name no worker, item or file. Each of those is compared with every page of a window."""
NAME_CHARS_MAX = 256


@decides(ops.ExcludeGames)
def exclude(tables: TrainingTables, op: ops.ExcludeGames, at: EntryContext) -> Decision | Rejected:
    rule = Exclusion(op.selection, at.wall_ms, op.by, op.why[:EXCLUSION_NOTE_CHARS_MAX], op.file_name[:NAME_CHARS_MAX])
    return _changed(tables, op, excluding(rules_of(tables, op.key), rule), "excluded", at)


@decides(ops.IncludeGames)
def include(tables: TrainingTables, op: ops.IncludeGames, at: EntryContext) -> Decision | Rejected:
    return _changed(tables, op, including(rules_of(tables, op.key), op.selection), "included", at)


def _changed(
    tables: TrainingTables,
    op: ops.ExcludeGames | ops.IncludeGames,
    rules: Sequence[Exclusion],
    status: str,
    at: EntryContext,
) -> Decision | Rejected:
    if op.key not in tables.datasets:
        return Rejected("not_found", f"there is no dataset {op.key}")
    if source := tables.datasets[op.key].games_from:
        return Rejected("conflict", f"{op.key} trains on the games of {source}: exclude or include them there")
    if (fault := _fault(tables, op.selection)) is not None:
        return Rejected("invalid_field", f"the selection {fault}")
    if isinstance(records := with_rules(tables, op.key, rules), Rejected):
        return records
    kind = "GAMES_EXCLUDED" if isinstance(op, ops.ExcludeGames) else "GAMES_INCLUDED"
    events = ((kind, {"dataset": op.key, "by": op.by}),) if records else ()
    answer = Done({"status": status, "dataset": op.key})
    return Decision(answer, events=events, records=records, key_lifetime=key_lifetime(tables, at))


def _fault(tables: TrainingTables, rule: Selection) -> str | None:
    if is_by_position(rule) and tables.version >= POSITIONS_SINCE:
        return None if 0 <= rule.first < (rule.end or 0) else "has no positions"
    if not (rule.node or rule.item or rule.file or rule.generations or rule.version is not None):
        return "names no worker, item, file, generation or version"
    if any(len(name) > NAME_CHARS_MAX or name != name.lower() for name in (rule.node, rule.item)):
        return f"has an id that is not in lower case, or has more than {NAME_CHARS_MAX} characters"
    if len(rule.file) not in (0, SHA256_BYTES):
        return f"has a SHA-256 that is not of {SHA256_BYTES} bytes"
    if rule.generations is not None and not 0 <= rule.generations[0] <= rule.generations[1]:
        return f"has the generations {rule.generations[0]} to {rule.generations[1]}, which are none"
    return None


def with_rules(tables: TrainingTables, key: str, rules: Sequence[Exclusion]) -> dict[RecordId, Any] | Rejected:
    """The records that make ``rules`` the exclusions of a dataset."""
    before = rules_of(tables, key)
    if tuple(rules) == before:
        return {}
    broad = sum(not (one.selection.node or one.selection.item or one.selection.file) for one in rules)
    if len(rules) > RULES_MAX or broad > BROAD_RULES_MAX:
        limit = f"{RULES_MAX} exclusions, and {BROAD_RULES_MAX} of generations or versions"
        return Rejected("queue_full", f"{key} can have {limit}: undo some with 'ringraft dataset include' first")
    return {("exclusions", key): ExclusionsRecord(key, tuple(rules)) if rules else None}


def after_failure(tables: TrainingTables, item: Item) -> dict[RecordId, Any]:
    """Make a campaign wait for new games if its training had only excluded ones. The next would fail at once too."""
    window, campaign = fixed_window(item.spec.new), item.spec.campaign
    if window is None or window.left_out is None or campaign is None or window.totals.items:
        return {}
    tally = tables.tallies.get(campaign.name)
    return {} if tally is None else {("tally", campaign.name): replace(tally, fresh=0, taken=0)}
