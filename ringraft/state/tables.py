"""The whole state: the tables of all subjects."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, get_args, get_origin, get_type_hints

from ringraft.state.cluster.decide import audit, enrolment
from ringraft.state.encoding.versions import KINDS
from ringraft.state.legacy import kept, takeover
from ringraft.state.notices import decide as notice
from ringraft.state.notices.records import NoticeTables
from ringraft.state.pools import decide as pool
from ringraft.state.pools.machines import LEAVING
from ringraft.state.pools.records import PoolTables
from ringraft.state.queue.decision import EntryContext, RecordId
from ringraft.state.queue.records import DistrustRecord
from ringraft.state.queue.storage.indexes import Indexes
from ringraft.state.training import outliers
from ringraft.state.training.answers import Answers
from ringraft.state.training.campaigns import index_campaign
from ringraft.state.training.generations import index_generation


class Tables(NoticeTables, Answers, PoolTables):
    """The records and their indexes. Only ``machine`` and ``snapshot`` change them.

    A subject declares a table by its annotation, such as ``pools: dict[str, PoolRecord]``.
    """

    # Only for speed: a slot is read faster than an entry of the instance's dictionary.
    __slots__ = tuple(get_type_hints(NoticeTables) | get_type_hints(PoolTables))

    # Only logs of version 8 ask these.
    take_over = takeover.take_over
    check_kept = kept.checked

    def __init__(self, version: int) -> None:
        super().__init__(version)
        self.by_kind = {tag: {} for tag in _TABLE_NAMES}
        for tag, name in _TABLE_NAMES.items():
            setattr(self, name, self.by_kind[tag])

    def after_forgetting(self, node_id: str) -> Mapping[RecordId, Any]:
        return {(kind, node_id): None for kind in ("pace", "traffic") if node_id in self.by_kind[kind]}

    def after_copying(self, formation_id: str, at: EntryContext) -> Mapping[RecordId, Any]:
        return pool.of_copy(self, formation_id, at) | notice.of_copy(self)

    def after_distrust(self, record: DistrustRecord, at: EntryContext) -> Mapping[RecordId, Any]:
        return pool.of_distrust(self, record, at)

    def is_rented(self, node_id: str) -> bool:
        return node_id in self.machines

    def outlier_id(self, name: str) -> str | None:
        return self.outliers[name].node_id if name in self.outliers else None

    def after_trust(self, node_id: str, at: EntryContext) -> Mapping[RecordId, Any]:
        return outliers.after_trust(self, node_id, at)

    def why_stays_drained(self, node_id: str) -> str | None:
        if node_id.lower() in self.distrusts:
            return f"{node_id} is banned: run ringraft node unban {node_id}"
        machine = self.machines.get(node_id.lower())
        if machine is None or machine.state not in LEAVING:
            return None
        return f"pool {machine.pool} is giving {node_id} back: {machine.why}"


def _table_names() -> dict[str, str]:
    """The attribute that holds each kind of record, by tag and in the order of ``KINDS``."""
    names = {get_args(hint)[1]: name for name, hint in get_type_hints(Tables).items() if get_origin(hint) is dict}
    return {tag: names[kind] for tag, kind in KINDS.items() if tag != "limits"}


_TABLE_NAMES = _table_names()

MATCHED_KINDS = ("drained", "game", "outlier", "secret")
"""The records besides nodes that decide which workers can run an item. A change clears the cached matches."""


def reindex(indexes: Indexes, tag: str, name: Any, old: Any, new: Any) -> None:
    """Update the indexes for one changed record. Most kinds have none."""
    if tag == "key":
        indexes.replace_key(old, new)
    elif tag == "node":
        indexes.replace_node(name, new)
    elif tag == "lock":
        indexes.replace_lock(name, new)
    elif tag == "copy":
        indexes.replace_copy(old, new)
    elif tag == "audit":
        audit.index_entry(indexes, old, new)
    elif tag == "token":
        enrolment.index_token(indexes, old, new)
    elif tag == "campaign":
        index_campaign(indexes, name, old, new)
    elif tag == "generation":
        index_generation(indexes, old, new)
