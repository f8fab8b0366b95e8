"""The route that shows each machine's GPUs, their idle time and their cost."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import islice
from typing import Any

from ringraft.api.server.responses import (
    AT,
    COUNT,
    FLAG,
    NUMBER,
    NUMBER_OR_NULL,
    TEXT,
    TEXT_OR_NULL,
    TIME_OR_NULL,
    WORK_ID,
    array,
    enum,
    shape,
)
from ringraft.api.server.route import Answer, Call, Consistency, Reply, Route
from ringraft.archive.progress import SPAN_MAX_S
from ringraft.archive.store import ArchiveBusy
from ringraft.archive.usage import NO_GPU, SUMS, Report
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem
from ringraft.base.schema import Field, Integer
from ringraft.membership.base import HEALTH_FAULT_KEY, Member, MemberState
from ringraft.membership.machines import IDLE_PERCENT, MEASURES, WORK_IDS_MAX, Machine, figure
from ringraft.state.pools import is_given_back
from ringraft.state.scheduling.explain import out_of_service
from ringraft.state.tables import Tables
from ringraft.state.view import rfc3339

SPAN_S = 86_400
LOADS = ("cpu_percent", "memory_percent", "disk_percent")


async def machines(call: Call) -> Reply:
    usage = call.node.usage
    assert usage is not None, "only voters serve this route"
    try:
        report = await usage.report(call.query.get("span_s", SPAN_S))
    except ArchiveBusy as error:
        raise Problem("rate_limited", str(error)) from None
    found = usage.machines()
    return Reply(
        {
            "items": [_machine(call, machine, report.sums.get(machine.member.node_id, {})) for machine in found],
            "totals": _totals([machine for machine in found if machine.is_up], report),
            "since": rfc3339(report.since_wall_ms),
            "series": [{"at_s": at_s, "gpus": gpus, "busy": busy} for at_s, gpus, busy in report.series],
        }
    )


def _added(rows: Iterable[Mapping[str, float]]) -> dict[str, float]:
    listed_rows = list(rows)
    return {name: round(sum(row[name] for row in listed_rows), 6) for name in SUMS}


def shown_state(tables: Tables, member: Member) -> str:
    """A provider ends a machine without warning, so one that was given back could not announce that it left."""
    has_left = member.state is MemberState.DEAD and is_given_back(tables, member.node_id)
    return (MemberState.LEFT if has_left else member.state).value


def _machine(call: Call, machine: Machine, sums: Mapping[int, Mapping[str, float]]) -> dict[str, Any]:
    member, tables = machine.member, call.node.replica.machine.tables
    leases = tables.indexes.leases.get(member.node_id.lower(), ())
    return {
        "node_id": member.node_id,
        "state": shown_state(tables, member),
        "roles": list(member.roles),
        "version": member.version,
        "last_seen_s": member.last_seen_s,
        "drained": call.node.replica.is_drained(member.node_id),
        "out_of_service": out_of_service(tables, member.node_id),
        "unhealthy": str(member.resources[HEALTH_FAULT_KEY]) if member.resources.get(HEALTH_FAULT_KEY) else None,
        **{name: figure(member.resources.get(name)) for name in LOADS},
        "leases": machine.lease_count,
        "work_ids": [tables.items[key].spec.work_id for key in islice(leases, WORK_IDS_MAX)],
        "cost_per_hour": machine.cost_per_hour,
        "usage": _added(sums.values()),
        "gpus": [
            {
                "index": gpu.index,
                "name": gpu.name,
                **gpu.measures,
                "is_idle": gpu.is_idle,
                "work_ids": gpu.work_ids,
                "usage": _added([sums[gpu.index]] if gpu.index in sums else []),
            }
            for gpu in machine.gpus
        ],
    }


def _totals(running: list[Machine], report: Report) -> dict[str, Any]:
    """Sum GPU time and cost over the cluster. The sums include machines that no longer run."""
    rows = [(index, row) for by_gpu in report.sums.values() for index, row in by_gpu.items()]
    money, time = _added(row for _, row in rows), _added(row for index, row in rows if index != NO_GPU)
    costs = [machine.cost_per_hour for machine in running if machine.cost_per_hour is not None]
    spend, has_cost = money["spend"], bool(costs) or money["spend"] > 0
    gpus = [gpu for machine in running for gpu in machine.gpus]
    return {
        "gpus": len(gpus),
        "busy_gpus": sum(not gpu.is_idle for gpu in gpus),
        "gpu_s": time["up_s"],
        "idle_gpu_s": time["idle_s"],
        "games": report.games,
        "cost_per_hour": round(sum(costs), 6) if has_cost else None,
        "spend": spend if has_cost else None,
        "idle_spend": money["idle_spend"] if has_cost else None,
        "cost_per_thousand_games": round(1000 * spend / report.games, 6) if has_cost and report.games else None,
    }


USAGE = shape(dict.fromkeys(SUMS, NUMBER))
GPU = shape(
    {
        "index": COUNT, "name": TEXT, **dict.fromkeys(MEASURES, NUMBER_OR_NULL), "is_idle": FLAG,
        "work_ids": array(TEXT), "usage": USAGE,
    }
)  # fmt: skip
MACHINE = shape(
    {
        "node_id": TEXT, "state": enum(*MemberState), "roles": array(TEXT), "version": TEXT, "drained": FLAG,
        "unhealthy": TEXT_OR_NULL, **dict.fromkeys(("last_seen_s", *LOADS, "cost_per_hour"), NUMBER_OR_NULL),
        "leases": COUNT, "work_ids": array(TEXT), "usage": USAGE, "gpus": array(GPU),
        "out_of_service": {"type": "array"},
    }
)  # fmt: skip
TOTALS = shape(
    {
        "gpus": COUNT, "busy_gpus": COUNT, "gpu_s": NUMBER, "idle_gpu_s": NUMBER, "games": COUNT,
        **dict.fromkeys(("cost_per_hour", "spend", "idle_spend", "cost_per_thousand_games"), NUMBER_OR_NULL),
    }
)  # fmt: skip


def routes() -> list[Route]:
    usage = {"up_s": 3600, "idle_s": 900, "spend": 0.4, "idle_spend": 0.1}
    gpu = {
        "index": 0, "name": "NVIDIA GeForce RTX 4090", "percent": 97, "vram_gb": 24, "vram_used_gb": 11.5,
        "celsius": 71, "errors": None, "idle_s": 0, "is_idle": False, "work_ids": [WORK_ID], "usage": usage,
    }  # fmt: skip
    machine = {
        "node_id": "w1", "state": "alive", "roles": ["worker"], "version": "0.1.0", "drained": False,
        "unhealthy": None, "last_seen_s": 0.4, **dict.fromkeys(LOADS, 40), "cost_per_hour": 0.4, "leases": 1,
        "work_ids": [WORK_ID], "usage": usage, "gpus": [gpu], "out_of_service": [],
    }  # fmt: skip
    totals = {
        "gpus": 1, "busy_gpus": 1, "gpu_s": 3600, "idle_gpu_s": 900, "games": 2000, "cost_per_hour": 0.4,
        "spend": 0.4, "idle_spend": 0.1, "cost_per_thousand_games": 0.2,
    }  # fmt: skip
    point = shape({"at_s": COUNT, "gpus": NUMBER, "busy": NUMBER})
    body = shape({"items": array(MACHINE), "totals": TOTALS, "since": TIME_OR_NULL, "series": array(point)})
    example = {
        "items": [machine],
        "totals": totals,
        "since": AT,
        "series": [{"at_s": 1767225600, "gpus": 1, "busy": 0.75}],
    }
    span = Field(
        Integer(1, SPAN_MAX_S), f"Seconds of usage to sum; the start is rounded down to a full hour. Default: {SPAN_S}."
    )
    return [
        Route("GET", "/machines", machines, (Role.READER,), "List machines with their GPU usage and cost", "nodes",
              doc=f"A GPU is idle below {IDLE_PERCENT} % load or, where the driver reports no load, while no item "
                  "holds it. Its `idle_s` is the time since it was last busy. `usage` and `totals` are the sums of "
                  "the answering voter's samples from `since` on; a machine's times add up those of its GPUs. "
                  "The costs in `totals` are null unless a node sets `node.cost_per_hour`.",
              answers=[Answer(200, "The machines, running workers first.", body, example)], query={"span_s": span},
              problems=("rate_limited",), consistency=Consistency.STALE),
    ]  # fmt: skip
