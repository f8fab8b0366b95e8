"""Adds up what the voters serve and use, across a change of leader and a restart."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass
from typing import Final

import psutil
from prometheus_client.parser import text_string_to_metric_families

from bench.cluster import Cluster

REQUESTS: Final = "ringraft_http_request_seconds_count"
OWN_ROUTES: Final = ("/metrics", "/status")
"""Only the benchmark calls these."""


@dataclass(frozen=True, slots=True)
class _Reading:
    requests: Counter[tuple[str, str]]
    """By route and status."""
    cpu_s: float


class Meter:
    """Counts from its first ``read`` on. Requests between the voters count too, but Raft's messages do not."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._last: dict[int, _Reading] = {}
        """By pid."""
        self.requests: Counter[str] = Counter()
        self.refused = 0
        self.leader_cpu_s = 0.0
        self.followers_cpu_s = 0.0
        self.leader_bytes: list[int] = []
        """The leader's resident memory at each reading."""

    async def read(self) -> None:
        cluster, is_first = self._cluster, not self._last
        leader = (await cluster.client.get("/health"))["leader_id"]
        for node_id in cluster.voters:
            process = psutil.Process(cluster.pid(node_id))
            now = _Reading(await self._requests(node_id), sum(process.cpu_times()[:2]))
            before = self._last.get(process.pid, now if is_first else _Reading(Counter(), 0.0))
            self._last[process.pid] = now
            for (route, status), count in (now.requests - before.requests).items():
                self.requests[route] += count
                self.refused += count if status in ("429", "503") else 0
            if node_id == leader:
                self.leader_cpu_s += now.cpu_s - before.cpu_s
                self.leader_bytes.append(process.memory_info().rss)
            else:
                self.followers_cpu_s += now.cpu_s - before.cpu_s

    async def _requests(self, node_id: str) -> Counter[tuple[str, str]]:
        text = await self._cluster.client.get("/metrics", address=self._cluster.url(node_id))
        lines = "\n".join(line for line in text.splitlines() if line.startswith(REQUESTS))
        found: Counter[tuple[str, str]] = Counter()
        for family in text_string_to_metric_families(lines):
            for sample in family.samples:
                labels = sample.labels
                if labels["route"] not in OWN_ROUTES:
                    found[f"{labels['method']} {labels['route']}", labels["code"]] += round(sample.value)
        return found


def loopback_bytes() -> int:
    """The bytes that all programs of this machine have sent to each other."""
    return sum(one.bytes_sent for name, one in psutil.net_io_counters(pernic=True).items() if name in ("lo", "lo0"))
