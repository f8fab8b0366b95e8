"""Records a worker whose match results differ from the other workers'."""

from __future__ import annotations

from ringraft.state.model import Done, Rejected
from ringraft.state.queue.decision import Decision, EntryContext, decides
from ringraft.state.training import commands as ops
from ringraft.state.training.outliers import OUTLIERS_MAX, with_record
from ringraft.state.training.records import OutlierRecord, TrainingTables

CAUSE_CHARS_MAX = 400


@decides(ops.MarkOutlier)
def mark(tables: TrainingTables, op: ops.MarkOutlier, at: EntryContext) -> Decision | Rejected:
    name = op.node_id.lower()
    known, node = tables.outliers.get(name), tables.nodes.get(name)
    if known is not None and (known.since_wall_ms is not None or op.since_wall_ms < known.wall_ms):
        return Rejected("conflict", f"{op.node_id} is an outlier already, or has been trusted since")
    node_id = op.node_id if node is None else node.node_id
    record = OutlierRecord(node_id, at.wall_ms, max(0, op.since_wall_ms), op.cause[:CAUSE_CHARS_MAX])
    if not (records := with_record(tables, record)):
        return Rejected("conflict", f"{OUTLIERS_MAX} workers are outliers, which is the limit")
    return Decision(Done({"status": "marked", "node_id": node_id}), records=dict(records))
