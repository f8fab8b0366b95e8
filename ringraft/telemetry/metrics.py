"""The Prometheus metrics of ``/metrics``, in a private registry.

Gauges are read from their source at each scrape. Counters and histograms are updated as events happen. All labels come
from small, bounded sets.
"""

from __future__ import annotations

import collections
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import accumulate
from math import inf
from typing import Any, Protocol

from prometheus_client import CollectorRegistry, Counter, Histogram, disable_created_metrics
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.exposition import CONTENT_TYPE_LATEST, generate_latest
from prometheus_client.registry import Collector
from prometheus_client.utils import floatToGoString

from ringraft.consensus.base import Role, Status
from ringraft.state.model import Applied, Done, Rejected
from ringraft.state.records import Item

CONTENT_TYPE = CONTENT_TYPE_LATEST

# Drop the ``_created`` series, which would add a line per counter and label set.
disable_created_metrics()  # type: ignore[no-untyped-call]

JOB_BUCKETS_S = (0.01, 0.1, 1.0, 5.0, 15.0, 60.0, 300.0, 900.0, 3600.0, 14_400.0, 86_400.0)

LOG_BUCKETS_S = (0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0)
SNAPSHOT_BUCKETS_S = (0.005, 0.025, 0.1, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 300.0)
REQUEST_BUCKETS_S = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0)

SYNCS_KEPT = 1000
"""Number of recent syncs from which ``sync_p99_ms`` is computed."""

TIMED = ("WORK_CLAIMED", "WORK_COMPLETED")
FINISHED = {"WORK_COMPLETED": "completed", "WORK_FAILED": "failed", "WORK_CANCELLED": "cancelled"}

GAUGE_HELP = {
    "uptime_seconds": "Time since this node started.",
    "time_seconds": "This node's wall clock, as Unix time.",
    "loop_lag_seconds": "Recent peak delay of this node's event loop.",
    "background_loops_failed": "Background loops that are failing.",
    "http_connections": "Open incoming connections.",
    "tasks": "Running asyncio tasks.",
    "local_health_score": "SWIM's local health score. It rises while this node itself seems slow.",
    "archive_backlog_items": "Finished items that are not yet written to the archive.",
    "archive_used_bytes": "Size of the archive's database without its free pages.",
    "archive_file_bytes": "Size of the archive's files, with free pages and the write-ahead log.",
    "output_file_bytes": "Size of the database of items' output and metrics.",
    "backup_uploaded_bytes": "Bytes of backups that this voter has written to the object store since its start.",
    "waiting_requests": "Requests that wait for an item or a log entry, such as long polls.",
    "raft_pending_commands": "Proposed commands that have no result yet.",
    "training_unpromoted_seconds": "Longest time for which a campaign has trained without promoting a model.",
    "workers_out_of_service": "Workers that get no items of some work type, because those fail only there.",
    "locks": "Named locks that are held.",
    "data_store_failing": "1 while the object store fails.",
    "data_store_files": "Files in the object store. Only the leader reports this.",
    "data_files_tracked": "Files on the nodes' disks. Only the leader reports this.",
    "data_index_bytes": "Memory of the index of the object store and of the games. Only the leader reports this.",
    "dataset_listed_files": "Files of games that the state lists.",
    "dataset_volumes": "Files that list the older games of datasets.",
    "data_files_lacking": "Files with too few copies. Only the leader reports this.",
    "data_files_missing": "Files that the state refers to and no node has. Only the leader reports this.",
    "data_disk_full_seconds": "Predicted time until a voter's disk is full. Only the leader reports this.",
    "data_room_bytes": "Free space for files on this node.",
    "data_selfplay_paused": "1 while self-play is paused because the voters' disks are full.",
    "local_adds": "Requests to add items that are stored on this node until there is a quorum.",
    "worker_slots": "Items that this worker can run at the same time.",
    "worker_running": "Items that this worker is running.",
    "worker_spooled_reports": "Results on this worker's disk that the cluster has not acknowledged.",
    "worker_held_reports": "Results that the cluster rejected and that this worker will send again.",
    "gossip_messages_sent": "Gossip messages sent since the start.",
    "gossip_messages_received": "Gossip messages received since the start.",
    "gossip_messages_failed": "Gossip messages that got no valid response, since the start.",
    "gossip_bytes_sent": "Bytes of gossip sent since the start.",
    "gossip_bytes_received": "Bytes of gossip received since the start.",
    "gossip_learned": "Gossip entries that were new to this node.",
    "gossip_repairs": "Gossip entries that rumour spreading missed and anti-entropy repaired.",
    "gossip_refused": "Gossip entries ignored: from an unknown node or incarnation, or too large.",
    "gossip_disputed": "Times that a peer had a newer version of this node's gossip entry than this node.",
    "gossip_circuits_opened": "Times that the circuit breaker of a peer's address opened.",
    "gossip_staleness_s": "Age of the oldest gossip entry, in seconds.",
}
"""The help texts of the values in ``Snapshot.gauges``."""


@dataclass(frozen=True, slots=True)
class Snapshot:
    """The values of all gauges at one instant. A field is None if this node has no such part."""

    status: Status | None
    work: Mapping[str, Any] | None
    """``work_status`` of the state machine."""
    members: Mapping[str, int]
    """Nodes by state."""
    workers: Mapping[str, int]
    """Nodes that run work, by state."""
    failures: Mapping[str, int] = field(default_factory=dict)
    """The number of Raft proposals that were neither applied nor rejected, by reason."""
    gpus: Mapping[tuple[str, str], int] = field(default_factory=dict)
    """Known GPUs by (model, state of their node)."""
    waiting: Mapping[str, int] = field(default_factory=dict)
    """Waiting items by reason."""
    wanted: Mapping[str, int] = field(default_factory=dict)
    """Workers that the queue needs, by GPU model. Empty unless this node is the leader."""
    synced_bytes: Mapping[str, int] = field(default_factory=dict)
    """Bytes of files transferred to and from this node, by purpose."""
    gauges: Mapping[str, float] = field(default_factory=dict)
    """Further gauge values by metric name, without the prefix ``ringraft_``."""
    problems: Mapping[tuple[str, str], int] = field(default_factory=dict)
    """The cluster's problems by (kind, severity). Empty unless this node is the leader."""


class Source(Protocol):
    """Provides the gauges' values at each scrape."""

    def metrics_snapshot(self) -> Snapshot: ...


class Metrics:
    """Counters and histograms, and a collector that reads ``source`` at each scrape."""

    def __init__(self, source: Source, *, version: str, node_id: str) -> None:
        self._registry = CollectorRegistry(auto_describe=False)
        self._registry.register(_Gauges(source, version=version, node_id=node_id))
        self._leases = {
            name: self._counter(f"ringraft_leases_{name}", text)
            for name, text in {
                "granted": "Leases granted to workers.",
                "renewed": "Leases renewed.",
                "expired": "Leases that expired without a result.",
                "fenced": "Commands refused because their fencing token was stale.",
            }.items()
        }
        finished = self._counter("ringraft_jobs_finished", "Items that completed, failed or were cancelled.", "outcome")
        self._refused = self._counter(
            "ringraft_claims_refused", "Claims that got no item although items were pending, by reason.", "reason"
        )
        elections = self._counter("ringraft_raft_leader_changes", "Leader changes.")
        self._by_event = {
            "WORK_CLAIMED": self._leases["granted"],
            "WORK_EXPIRED": self._leases["expired"],
            "LEADER_ELECTED": elections,
            **{kind: finished.labels(outcome) for kind, outcome in FINISHED.items()},
        }
        self._events: collections.defaultdict[str, int] = collections.defaultdict(int)
        """The events since the last scrape, by type. A counter would take a lock for each."""
        self._membership_events = {
            name: self._counter(f"ringraft_membership_{name}", text)
            for name, text in {
                "suspicions": "Nodes that became suspect.",
                "false_suspicions": "Suspect nodes that turned out to be alive.",
                "flaps": "Nodes declared dead that came back without a restart.",
            }.items()
        }
        self._find: Callable[[str], Item | None] | None = None
        self._wait = self._job_times("wait", "Time from adding an item to its first lease.")
        self._run = self._job_times("run", "Time from the start of an attempt to its completion.")
        self._forwarded = self._counter("ringraft_forwarded_requests", "Requests forwarded to the leader.")
        self._closed = self._counter("ringraft_http_connections_closed", "Connections that this node closed.", "reason")
        self._requests = Histogram(
            "ringraft_http_request_seconds",
            "Time to answer a request, waiting included.",
            ["route", "method", "code"],
            buckets=REQUEST_BUCKETS_S,
            registry=self._registry,
        )

        self._newest_syncs: collections.deque[float] = collections.deque(maxlen=SYNCS_KEPT)
        self._syncs = self._log_times("fsync", "Time to write and fsync one batch of the WAL.")
        self._commits = self._log_times("commit", "Time from the leader's append of an entry to its commit.")
        self._applies = self._log_times("apply", "Time to apply one entry.")
        self._snapshots = Histogram(
            "ringraft_raft_snapshot_seconds",
            "Time to create a snapshot in the background.",
            buckets=SNAPSHOT_BUCKETS_S,
            registry=self._registry,
        )

    def _log_times(self, name: str, text: str) -> _Times:
        return _Times(f"ringraft_raft_{name}_seconds", text, LOG_BUCKETS_S, self._registry)

    def synced(self, seconds: float) -> None:
        """Record the duration of one WAL write and fsync."""
        self._syncs.observe(seconds)
        self._newest_syncs.append(seconds)

    def sync_p99_ms(self) -> float | None:
        """Return the 99th percentile of recent syncs in milliseconds, or None before the first sync."""
        if not self._newest_syncs:
            return None
        ordered = sorted(self._newest_syncs)
        return round(1000 * ordered[(len(ordered) * 99 - 1) // 100], 3)

    def committed(self, seconds: float) -> None:
        """Record the time from the leader's append of an entry to its commit."""
        self._commits.observe(seconds)

    def took_apply(self, seconds: float) -> None:
        """Record the time to apply one entry."""
        self._applies.observe(seconds)

    def took_snapshot(self, seconds: float) -> None:
        """Record the time to create one snapshot."""
        self._snapshots.observe(seconds)

    def render(self) -> bytes:
        """The text of ``/metrics``; its type is ``CONTENT_TYPE``."""
        for kind, counter in self._by_event.items():
            counter.inc(self._events.pop(kind, 0))
        return generate_latest(self._registry)

    def observe_request(self, route: str, method: str, code: int, seconds: float) -> None:
        """Record the duration of one request. ``route`` is the route's pattern, never the actual path."""
        self._requests.labels(route, method, str(code)).observe(seconds)

    def forwarded(self) -> None:
        """Count a request that was forwarded to the leader."""
        self._forwarded.inc()

    def connection_closed(self, reason: str) -> None:
        """Count a connection that this node closed.

        ``reason`` is ``full``, ``slow_head``, ``too_much`` or ``handshake``.
        """
        self._closed.labels(reason).inc()

    def suspected(self) -> None:
        """Count a node that the failure detector has started to suspect."""
        self._membership_events["suspicions"].inc()

    def reappeared(self, *, was_dead: bool) -> None:
        """Count a suspect or dead node that returned without having restarted."""
        self._membership_events["flaps" if was_dead else "false_suspicions"].inc()

    def follow_items(self, find: Callable[[str], Item | None]) -> None:
        """Set the item lookup that is needed to measure wait and run times."""
        self._find = find

    def applied(self, applied: Applied) -> None:
        """Count the effects of one entry. Called during apply; does not block or raise."""
        for outcome in applied.outcomes:
            if isinstance(outcome, Rejected):
                if outcome.code == "stale_token":
                    self._leases["fenced"].inc()
            elif isinstance(outcome, Done) and "leases" in outcome.value:
                self._count_renewals(outcome.value["leases"])
            elif isinstance(outcome, Done) and outcome.value.get("claimed") == []:
                for reason in outcome.value["reasons"]:
                    self._refused.labels(reason).inc()
        for event in applied.events:
            self._events[event.type] += 1
            if event.type not in TIMED or self._find is None or (item := self._find(event.data["work_id"])) is None:
                continue
            if event.type == "WORK_CLAIMED":
                if not item.history:
                    self._wait.observe(max(0, event.at_wall_ms - item.spec.created_wall_ms) / 1000)
            elif item.grant is not None and item.grant.started_wall_ms is not None:
                self._run.observe(max(0, event.at_wall_ms - item.grant.started_wall_ms) / 1000)

    def _count_renewals(self, leases: Iterable[Mapping[str, Any]]) -> None:
        for lease in leases:
            if lease["ok"]:
                self._leases["renewed"].inc()
            elif lease.get("code") == "stale_token":
                self._leases["fenced"].inc()

    def _job_times(self, name: str, text: str) -> _Times:
        return _Times(f"ringraft_job_{name}_seconds", text, JOB_BUCKETS_S, self._registry)

    def _counter(self, name: str, text: str, *labels: str) -> Counter:
        return Counter(name, text, labels, registry=self._registry)


class _Times(Collector):
    """A histogram without locks, for values that are observed once per item or log entry.

    prometheus_client's own histogram takes two locks per observation.
    """

    def __init__(self, name: str, text: str, bounds_s: tuple[float, ...], registry: CollectorRegistry) -> None:
        self._name = name
        self._text = text
        self._bounds_s = bounds_s
        self._counts = [0] * (len(bounds_s) + 1)
        self._sum_s = 0.0
        registry.register(self)

    def observe(self, seconds: float) -> None:
        self._counts[bisect_left(self._bounds_s, seconds)] += 1
        self._sum_s += seconds

    def collect(self) -> Iterator[Metric]:
        bounds = map(floatToGoString, (*self._bounds_s, inf))
        buckets = list(zip(bounds, accumulate(self._counts), strict=True))
        yield HistogramMetricFamily(self._name, self._text, buckets=buckets, sum_value=self._sum_s)


class _Gauges(Collector):
    """Reads the current gauge values from the node at each scrape."""

    def __init__(self, source: Source, *, version: str, node_id: str) -> None:
        self._source = source
        self._version = version
        self._node_id = node_id

    def collect(self) -> Iterator[Metric]:
        snapshot = self._source.metrics_snapshot()
        build = GaugeMetricFamily(
            "ringraft_build_info", "The node's version and id. The value is always 1.", labels=["version", "node_id"]
        )
        build.add_metric([self._version, self._node_id], 1)
        yield build
        if snapshot.status is not None:
            yield from _raft(snapshot.status)
        if snapshot.work is not None:
            yield from _work(snapshot.work)
            pending = GaugeMetricFamily("ringraft_jobs_pending", "Waiting items, by reason.", labels=["reason"])
            for reason, count in sorted(snapshot.waiting.items()):
                pending.add_metric([reason], count)
            yield pending
        yield from _nodes(snapshot)
        problems = GaugeMetricFamily(
            "ringraft_problems", "What GET /problems lists. Only the leader reports this.", labels=["kind", "severity"]
        )
        for labels, count in sorted(snapshot.problems.items()):
            problems.add_metric(labels, count)
        yield problems
        failed = CounterMetricFamily(
            "ringraft_raft_proposals_failed", "Raft proposals that failed or timed out, by reason.", labels=["reason"]
        )
        for reason, count in sorted(snapshot.failures.items()):
            failed.add_metric([reason], count)
        yield failed
        synced = CounterMetricFamily(
            "ringraft_data_bytes_synced",
            "Bytes of files downloaded as inputs or replicas, and uploaded as results.",
            labels=["kind"],
        )
        for kind, size_bytes in sorted(snapshot.synced_bytes.items()):
            synced.add_metric([kind], size_bytes)
        yield synced
        for name, value in snapshot.gauges.items():
            family = CounterMetricFamily if name.endswith("_total") else GaugeMetricFamily
            yield family(f"ringraft_{name}", GAUGE_HELP.get(name, name), value=value)


def _nodes(snapshot: Snapshot) -> Iterator[Metric]:
    for name, text, counts in (
        ("members", "Known nodes by state.", snapshot.members),
        ("workers", "Known nodes that run work, by state.", snapshot.workers),
    ):
        family = GaugeMetricFamily(f"ringraft_{name}", text, labels=["state"])
        for state, count in sorted(counts.items()):
            family.add_metric([state], count)
        yield family
    gpus = GaugeMetricFamily("ringraft_gpus", "Known GPUs, by the state of their node.", labels=["model", "state"])
    for (model, state), count in sorted(snapshot.gpus.items()):
        gpus.add_metric([model, state], count)
    yield gpus
    wanted = GaugeMetricFamily("ringraft_workers_wanted", "Workers that the queue needs, by GPU model.", labels=["gpu"])
    for gpu, count in sorted(snapshot.wanted.items()):
        wanted.add_metric([gpu], count)
    yield wanted


def _raft(status: Status) -> Iterator[Metric]:
    values = {
        "is_leader": (status.role is Role.LEADER, "1 if this node is the leader."),
        "has_leader": (
            status.acting_leader_id is not None,
            "1 if this node is in contact with a leader that has a quorum.",
        ),
        "has_quorum": (status.has_quorum, "1 if this node is in contact with a majority of the voters."),
        "term": (status.epoch.number, "The current Raft term."),
        "commit_index": (status.commit_index, "Index of the last committed entry."),
        "applied_index": (status.applied_index, "Index of the last applied entry."),
        "apply_lag_entries": (status.commit_index - status.applied_index, "Committed entries not yet applied."),
        "snapshot_index": (status.snapshot_index, "Index of the newest snapshot."),
        "log_bytes": (status.log_bytes, "Size of the log on disk."),
    }
    for name, (value, text) in values.items():
        yield GaugeMetricFamily(f"ringraft_raft_{name}", text, value=float(value))


def _work(work: Mapping[str, Any]) -> Iterator[Metric]:
    jobs = GaugeMetricFamily("ringraft_jobs", "Items in the queue, by state.", labels=["state"])
    for state, count in sorted(work["by_status"].items()):
        jobs.add_metric([state], count)
    yield jobs
    types = GaugeMetricFamily("ringraft_jobs_by_type", "Items in the queue, by work type.", labels=["work_type"])
    for work_type, count in sorted(work["by_type"].items()):
        types.add_metric([work_type], count)
    yield types
    yield GaugeMetricFamily(
        "ringraft_queue_oldest_age_seconds",
        "Age of the oldest pending item.",
        value=float(work["oldest_pending_age_s"] or 0.0),
    )
