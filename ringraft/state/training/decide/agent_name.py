"""Gives models the names under which a variant's ratings and matches show them."""

from __future__ import annotations

from typing import Final

from ringraft.state.model import Done, Rejected
from ringraft.state.queue.decide.control import key_lifetime
from ringraft.state.queue.decision import Decision, EntryContext, decides
from ringraft.state.training import commands as ops
from ringraft.state.training.records import AgentName, AgentNamesRecord, TrainingTables

NAMES_MAX: Final = 1000
"""The most names of one variant. They are part of every snapshot."""
VARIANTS_MAX: Final = 256
CHARS_MAX: Final = 80


def names_of(tables: TrainingTables, variant: str) -> dict[str, str]:
    """Return a variant's names by agent. No two agents have the same."""
    record = tables.agent_names.get(variant)
    return {} if record is None else {entry.agent: entry.name for entry in record.names}


@decides(ops.NameAgents)
def name_agents(tables: TrainingTables, op: ops.NameAgents, at: EntryContext) -> Decision | Rejected:
    texts = [op.variant, *(text for entry in op.names for text in (entry.agent, entry.name))]
    if not op.variant or max(map(len, texts)) > CHARS_MAX:
        return Rejected("invalid_field", f"the variant is empty, or a name has more than {CHARS_MAX} characters")
    names = names_of(tables, op.variant)
    for entry in op.names:
        if not entry.name:
            names.pop(entry.agent, None)
        elif op.replaces or entry.agent not in names:
            names[entry.agent] = entry.name
    if (refusal := _refusal(tables, op.variant, names)) is not None:
        return refusal
    record = None
    if names:
        record = AgentNamesRecord(op.variant, tuple(AgentName(agent, name) for agent, name in names.items()))
    records = {} if record == tables.agent_names.get(op.variant) else {("agent_names", op.variant): record}
    return Decision(Done({"status": "named"}), records={**records}, key_lifetime=key_lifetime(tables, at))


def _refusal(tables: TrainingTables, variant: str, names: dict[str, str]) -> Rejected | None:
    owners: dict[str, str] = {}
    for agent, name in names.items():
        if owners.setdefault(name, agent) != agent:
            return Rejected("conflict", f"two agents of {variant} would be named {name}; choose another name")
    fix = "remove some with 'ringraft elo name GAME AGENT --remove' first"
    if len(names) > NAMES_MAX:
        return Rejected("queue_full", f"{variant} can have {NAMES_MAX} names of models: {fix}")
    if names and variant not in tables.agent_names and len(tables.agent_names) >= VARIANTS_MAX:
        return Rejected("queue_full", f"at most {VARIANTS_MAX} variants can have names of models: {fix}")
    return None
