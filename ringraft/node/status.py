"""Collects a node's own data for ``/status``, ``/metrics`` and heartbeats."""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from ringraft.base.loops import Loops
from ringraft.data.output_store import OUTPUT_FILE
from ringraft.data.transfer import Transfers
from ringraft.duties.file_replication import FileReplicator
from ringraft.gossip.driver import Gossiper
from ringraft.membership.base import (
    ATTEMPTS_KEY,
    FULL_DISK_KEY,
    GPU_FAULT_KEY,
    HEALTH_FAULT_KEY,
    STOPPING_KEY,
    UNENFORCED_KEY,
    Member,
    MemberState,
    closed_workers,
)
from ringraft.membership.worker import WorkerMembership
from ringraft.node.detection import Detection
from ringraft.node.load import Load
from ringraft.node.network import Network
from ringraft.node.voter import Voter
from ringraft.problems.listing import ProblemList
from ringraft.responses.cluster import NodeFields
from ringraft.settings import exposure
from ringraft.settings.tree import Settings
from ringraft.state.records import ACTIVE
from ringraft.state.tables import Tables
from ringraft.state.training.datasets import unlisted
from ringraft.state.training.decide.promotion import GAMES
from ringraft.state.view import unpacked
from ringraft.state.waiting.explain import out_of_service, pending_by_reason
from ringraft.telemetry.metrics import Snapshot
from ringraft.worker.runtime import Worker

FAULT_CHARS_MAX = 300
"""Maximum length of the health faults in a heartbeat. The node's own ``/status`` has the full text."""


@dataclass(frozen=True, slots=True)
class NodeParts:
    """The parts of a running node that its status is read from."""

    network: Network
    started_s: float
    loops: Loops
    load: Load
    detection: Detection
    gossip: Gossiper
    transfers: Transfers
    voter: Voter | None
    worker: Worker | None
    problems: ProblemList
    connections: Callable[[], int]


def machine_report(load: Load, worker: Worker | None, settings: Settings) -> dict[str, Any]:
    """Return the machine's load for a heartbeat, with the health faults that stop the worker from claiming."""
    faults = [] if worker is None else worker.faults
    report = {**load.resources(), "gpus": load.gpu_use}
    if settings.node.cost_per_hour is not None:
        report["cost_per_hour"] = settings.node.cost_per_hour
    if worker is not None and worker.unenforced_limits is not None:
        report[UNENFORCED_KEY] = worker.unenforced_limits[:FAULT_CHARS_MAX]
    if worker is not None and (gpu_faults := worker.gpu_faults):
        report[GPU_FAULT_KEY] = "; ".join(gpu_faults)[:FAULT_CHARS_MAX]
    if worker is not None and (full_disk := worker.full_disk):
        report[FULL_DISK_KEY] = full_disk[:FAULT_CHARS_MAX]
    if worker is not None and worker.attempt_count:
        report[ATTEMPTS_KEY] = worker.attempt_count
    if worker is not None and worker.is_stopping:
        report[STOPPING_KEY] = True
    if exposure.is_exposed(settings):
        report[exposure.REPORT_KEY] = True
    return report | ({HEALTH_FAULT_KEY: "; ".join(faults)[:FAULT_CHARS_MAX]} if faults else {})


def status_fields(node: NodeParts, members: Mapping[str, Member]) -> NodeFields:
    """The parts of ``/status`` that only the node knows."""
    settings = node.network.settings
    fields: NodeFields = {
        "data_id": node.network.identity().data_id,
        "incarnation": node.network.identity().incarnation,
        "url": node.network.url,
        "background_loops": node.loops.stats(),
        "membership": {
            "mode": (node.detection.mode or settings.membership.mode).value,
            "heartbeat_s": settings.membership.heartbeat_s,
            "peer_timeout_s": settings.membership.peer_timeout_s,
            "pace_s": node.network.membership.pace_s,
            "members": dict(Counter(member.state.value for member in members.values())),
        },
        "uptime_s": round(node.network.clock.monotonic_s() - node.started_s, 3),
        "loop_lag_s": round(node.load.lag_s, 4),
    }
    if node.voter is not None:
        fields["archive"] = {
            "archived_index": node.voter.archive.archived_index,
            "backlog": len(node.voter.backlog),
            "scanning": node.voter.backlog.is_scanning,
        }
        fields["waiting_requests"] = node.voter.replica.waiting
    if isinstance(node.network.membership, WorkerMembership):
        leader = node.network.membership.leader()
        fields |= {"leader_id": leader.node_id, "has_quorum": leader.node_id is not None, "term": leader.term}
    if node.worker is not None:
        fields["worker"] = node.worker.status()
    return fields


def metrics_snapshot(node: NodeParts) -> Snapshot:
    """Return the values of the gauges in ``/metrics``."""
    gauges = {
        "uptime_seconds": node.network.clock.monotonic_s() - node.started_s,
        # Compared with the scrape time, this reveals a wrong clock.
        "time_seconds": node.network.clock.wall_ms() / 1000,
        "loop_lag_seconds": node.load.lag_s,
        "background_loops_failed": float(len(node.loops.faults())),
        **{f"gossip_{name}": float(value) for name, value in node.gossip.figures().items()},
        "http_connections": float(node.connections()),
        "tasks": float(len(asyncio.all_tasks())),
    }
    with contextlib.suppress(OSError):
        gauges["data_room_bytes"] = float(max(0, node.transfers.files.store.room_bytes()))
    if node.worker is not None:
        worker = node.worker.status()
        gauges |= {
            "worker_slots": float(worker["slots"]),
            "worker_running": float(sum(one["has_slot"] for one in worker["running"])),
            "worker_spooled_reports": float(worker["spooled"]),
            "worker_held_reports": float(len(worker["held_reports"])),
        }
    synced = node.transfers.synced_bytes
    if node.detection.swim is not None:
        gauges["local_health_score"] = float(node.detection.swim.status()["counters"].get("local_health", 0))
    none = {state.value: 0 for state in MemberState}
    nodes = node.network.membership.members()
    members, workers = none | _members_by_state(nodes), none | _members_by_state(nodes, role="worker")
    if node.voter is None:
        return Snapshot(None, None, members, workers, gpus=_gpus(nodes), synced_bytes=synced, gauges=gauges)
    replica = node.voter.replica
    gauges["archive_backlog_items"] = float(len(node.voter.backlog))
    gauges["archive_used_bytes"] = float(node.voter.archive.used_bytes)
    gauges["archive_file_bytes"] = float(node.voter.archive.file_bytes)
    with contextlib.suppress(OSError):
        gauges["output_file_bytes"] = float((node.network.settings.node.data_dir / OUTPUT_FILE).stat().st_size)
    gauges["waiting_requests"] = float(replica.waiting)
    gauges["raft_pending_commands"] = float(replica.pending)
    status, work = node.voter.consensus.status(), replica.machine.work_status()
    waiting = pending_by_reason(replica.machine.tables, closed_workers(nodes))
    gauges["training_unpromoted_seconds"] = unpromoted_s(replica.machine.tables)
    out = {row["node_id"] for row in out_of_service(replica.machine.tables) if not row["is_on_trial"]}
    gauges["workers_out_of_service"] = float(len(out))
    gauges["locks"] = float(len(replica.machine.tables.locks))
    if node.voter.replicator.leads():
        gauges["data_files_lacking"] = float(node.voter.replicator.last_plan.lacking)
        gauges["data_files_missing"] = float(len(node.voter.replicator.missing.files))
        gauges["data_disk_full_seconds"] = min(node.voter.replicator.full_in_s.values(), default=math.inf)
    gauges |= _sizes(node.voter.replicator, replica.machine.tables)
    store = node.voter.replicator.objects
    gauges["data_store_failing"] = float(store is not None and store.fault is not None)
    if store is not None:
        gauges["backup_uploaded_bytes"] = float(store.backup_uploaded_bytes)
    gauges["data_selfplay_paused"] = float(GAMES in work["paused_because"])
    gauges["local_adds"] = float(len(node.voter.local_adds))
    wanted = {gpu: one.workers for gpu, one in node.voter.scaler.last.items()}
    problems = Counter((one.kind.value, one.severity.value) for one in node.problems.current())
    return Snapshot(
        status, work, members, workers, replica.failures, _gpus(nodes), waiting, wanted, synced, gauges, problems
    )


def unpromoted_s(tables: Tables) -> float:
    """Return the longest time for which a training campaign has produced models without a promotion.

    It is measured from the variant's last promotion to the campaign's newest training.
    """
    waits_s = [0.0]
    for name, campaign in tables.campaigns.items():
        order, newest_wall_ms = campaign.order, tables.tallies[name].newest_wall_ms
        if not order.is_training or campaign.state != ACTIVE or newest_wall_ms is None:
            continue
        # A campaign with ``judge: null`` never promotes.
        if unpacked(order.config).get("judge", {}) is not None:
            config = tables.configs.get(order.class_key)
            promoted_wall_ms = 0 if config is None else config.promoted_wall_ms or 0
            waits_s.append((newest_wall_ms - max(campaign.created_wall_ms, promoted_wall_ms)) / 1000)
    return max(waits_s)


def _sizes(files: FileReplicator, tables: Tables) -> dict[str, float]:
    """What grows with the number of files."""
    sizes = {
        "dataset_listed_files": sum(one.totals.files - unlisted(tables, one).files for one in tables.datasets.values()),
        "dataset_volumes": len(tables.volumes),
    }
    if files.leads():
        indexes = () if files.objects is None else files.objects.indexes.values()
        sizes |= {
            "data_files_tracked": len(files.catalog),
            "data_store_files": sum(map(len, indexes)),
            "data_index_bytes": sum(one.memory_bytes for one in indexes) + files.retention.games.memory_bytes,
        }
    return {name: float(size) for name, size in sizes.items()}


def _members_by_state(members: Mapping[str, Member], role: str | None = None) -> dict[str, int]:
    return dict(Counter(member.state.value for member in members.values() if role is None or role in member.roles))


def _gpus(members: Mapping[str, Member]) -> dict[tuple[str, str], int]:
    """Count the GPUs by (model, state of their node)."""
    found: Counter[tuple[str, str]] = Counter()
    for member in members.values():
        names = [str(gpu.get("name")) if isinstance(gpu, Mapping) else str(gpu) for gpu in member.gpus]
        found.update((name, member.state.value) for name in names)
    return found
