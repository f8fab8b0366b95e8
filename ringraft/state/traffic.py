"""Adds the bytes of files that a node has transferred to the sums of the node, its machine and its loops."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from ringraft.state.cluster.commands import NoteTraffic
from ringraft.state.cluster.records import TrafficRecord
from ringraft.state.model import NO_TRAFFIC, Done, Rejected, Traffic, traffic_sum
from ringraft.state.queue.decision import Decision, EntryContext, RecordId, decides
from ringraft.state.tables import Tables

LOOPS_MAX = 32
"""The most loops in one report."""
PRICED_BYTES_PER_MS_MAX = 125_000
"""A machine with a price counts at most 1 Gbit/s each way over its life, so that a false report cannot end a budget."""


@decides(NoteTraffic)
def note(tables: Tables, op: NoteTraffic, at: EntryContext) -> Decision | Rejected:
    name = op.node_id.lower()
    if name not in tables.nodes:
        return Rejected("not_found", f"there is no node {op.node_id}: register it first")
    if len(op.loops) > LOOPS_MAX or min(op.in_bytes, op.out_bytes, *(min(one[1:]) for one in op.loops)) < 0:
        return Rejected("invalid_field", f"a report has at most {LOOPS_MAX} loops, and no count below 0")
    before = tables.traffic.get(name)
    if before is not None and op.report <= before.report:
        return Decision(Done({"status": "exists"}))
    machine, in_bytes, out_bytes = tables.machines.get(name), op.in_bytes, op.out_bytes
    prices = None if machine is None else machine.traffic_prices
    if machine is not None and prices is not None:
        most = PRICED_BYTES_PER_MS_MAX * (at.wall_ms - machine.requested_wall_ms)
        in_bytes = max(0, min(in_bytes, most - machine.traffic.in_bytes))
        out_bytes = max(0, min(out_bytes, most - machine.traffic.out_bytes))
    more = _priced(in_bytes, out_bytes, prices)
    total = traffic_sum(NO_TRAFFIC if before is None else before.traffic, more)
    records: dict[RecordId, Any] = {("traffic", name): TrafficRecord(name, op.report, total)}
    if machine is not None:
        records["machine", name] = replace(machine, traffic=traffic_sum(machine.traffic, more))
    for loop_id, loop_in, loop_out in op.loops:
        if (usage := records.get(("usage", loop_id)) or tables.loop_usage.get(loop_id)) is not None:
            share = _priced(min(loop_in, in_bytes), min(loop_out, out_bytes), prices)
            in_bytes, out_bytes = in_bytes - share.in_bytes, out_bytes - share.out_bytes
            records["usage", loop_id] = replace(usage, traffic=traffic_sum(usage.traffic, share))
    return Decision(Done({"status": "added"}), records=records)


def _priced(in_bytes: int, out_bytes: int, prices: tuple[int, int] | None) -> Traffic:
    if prices is None:
        return Traffic(in_bytes, out_bytes)
    in_price, out_price = prices
    # Millionths of a dollar per GB, times bytes, over a million are billionths of a dollar.
    billionths = -(-(in_bytes * in_price + out_bytes * out_price) // 10**6)
    return Traffic(in_bytes, out_bytes, billionths, priced_bytes=in_bytes + out_bytes)
