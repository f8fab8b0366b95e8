"""Runs real voters under load, injects disk faults and crashes, and checks the cluster after each fault.

Each voter has its own volume. After a fault all voters are restarted, and before the load resumes:

- every acknowledged add is present exactly once, and every acknowledged completion counts once;
- all voters have the same index and digest;
- no voter's term is lower than one that it reported before, and no term had two leaders.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import Callable
from pathlib import Path
from typing import Any, Protocol

from chaos.disk.load import Ledger, Load
from chaos.disk.record import Results
from chaos.disk.votes import Votes
from chaos.live.processes import Nodes
from chaos.live.starters import ForkServer, NotReady
from chaos.live.volume import Volume
from ringraft.client import Client, ClientError
from ringraft.consensus.storage.segment import Unreadable

SETTINGS = {"raft.snapshot_entries": "60", "raft.segment_bytes": "65536"}
"""Small values, so that most faults hit during a snapshot, a compaction or a segment rollover."""
FAULTS_PER_CLUSTER = 25
"""After this many faults, a new cluster starts with empty disks."""
LOAD_S_MAX = 1.0
SETTLE_S = 30.0
POLL_S = 0.02
VIEW = ("node_id", "role", "leader_id", "term", "commit_index", "applied_index", "last_index")
AGREEMENT_FIELDS = ("leader_id", "applied_index", "commit_index", "last_index")
PAGE_ITEMS = 1000
Show = Callable[[Results], None]


class ClusterFault(Protocol):
    """A fault that is injected into a cluster."""

    async def inject(self, cluster: Cluster) -> None:
        """Inject the fault under load, then restart the affected voters."""
        ...


class Cluster:
    """One cluster from its first start to its last check."""

    def __init__(self, folder: Path, fork_server: ForkServer, count: int, rng: random.Random, results: Results) -> None:
        self.rng = rng
        self.results = results
        self.voters = Nodes.plan(folder, count, fork_server, SETTINGS)
        self.volumes = {name: Volume(folder, name) for name in self.voters.nodes}
        self.votes = Votes()
        self.ledger = Ledger()

    @property
    def names(self) -> list[str]:
        return list(self.voters.nodes)

    async def run(self, nemesis: ClusterFault, faults: int, show: Show) -> None:
        """Inject ``faults`` faults, stopping at the first violation."""
        for volume in self.volumes.values():
            volume.make()
        try:
            await self.voters.start()
            async with Client(self.voters.urls, rng=self.rng) as client:
                load = Load(client, self.ledger, self.rng)
                try:
                    await self._run(client, load, nemesis, faults, show)
                finally:
                    await load.stop()
        except (NotReady, TimeoutError, ClientError, Unreadable) as error:
            self.report([f"{type(error).__name__}: {error}"])
        finally:
            await self.voters.kill()
            for volume in self.volumes.values():
                volume.unmount()
            self.results.acknowledged += self.ledger.acknowledged

    def report(self, violations: list[str]) -> None:
        """Record these violations, if there are any."""
        self.results.violations += [f"fault {self.results.faults}: {violation}" for violation in violations]

    async def _run(self, client: Client, load: Load, nemesis: ClusterFault, faults: int, show: Show) -> None:
        await self.voters.ready()
        load.go()
        for _ in range(faults):
            await asyncio.sleep(self.rng.uniform(0, LOAD_S_MAX))
            await nemesis.inject(self)
            await self.voters.ready()
            await self._check(client, load)
            show(self.results)
            if self.results.violations:
                return
            load.go()

    async def _check(self, client: Client, load: Load) -> None:
        for name, node in self.voters.nodes.items():
            self.report(self.votes.read_log(name, node.log))
        try:
            await load.hold(SETTLE_S)
        except TimeoutError:
            raise NotReady(
                f"client requests got no response within {SETTLE_S:g} s: {await self._views(client)}"
            ) from None
        statuses = await self._settled(client)
        for status in statuses:
            self.report(self.votes.check_reported_term(status["node_id"], status["term"]))
        digests = await self._digests(client)
        if len({digest["sha256"] for digest in digests}) != 1:
            self.report([f"digests differ: {digests}"])
        url = self.rng.choice(self.voters.urls)
        held = await self._held(client, url)
        violations = self.ledger.violations(held)
        self.results.lost += sum("is lost" in violation or "not_found" in violation for violation in violations)
        self.report(violations)
        completed = sum(item["state"] == "COMPLETED" for item in held)
        counted = (await client.get("/work/status", address=url))["by_status"].get("COMPLETED", 0)
        if counted != completed:
            self.report([f"{completed} items are listed as completed, but /work/status counts {counted}"])

    async def _settled(self, client: Client) -> list[dict[str, Any]]:
        """Return the voters' statuses once all have the same index and leader. Raises NotReady."""
        try:
            async with asyncio.timeout(SETTLE_S):
                while True:
                    statuses = await self._views(client)
                    distinct = {tuple(status[key] for key in AGREEMENT_FIELDS) for status in statuses}
                    if len(statuses) == len(self.names) and len(distinct) == 1:
                        leader, applied, commit, last = distinct.pop()
                        if leader is not None and applied == commit == last:
                            return statuses
                    await asyncio.sleep(POLL_S)
        except TimeoutError:
            views = await self._views(client)
            raise NotReady(f"the voters did not agree on a leader and index within {SETTLE_S:g} s: {views}") from None

    async def _digests(self, client: Client) -> list[dict[str, Any]]:
        """Return the voters' digests at one index, which may still advance. Raises TimeoutError."""
        async with asyncio.timeout(SETTLE_S):
            while True:
                digests = [await client.get("/raft/digest", address=url) for url in self.voters.urls]
                if len({digest["index"] for digest in digests}) == 1:
                    return digests
                await asyncio.sleep(POLL_S)

    async def _views(self, client: Client) -> list[dict[str, Any]]:
        """Return the Raft status of each voter that responds."""
        found = []
        for url in self.voters.urls:
            with contextlib.suppress(ClientError):
                found.append(await client.get("/raft/status", address=url, deadline_s=1.0))
        return [{key: status[key] for key in VIEW} for status in found]

    async def _held(self, client: Client, url: str) -> list[dict[str, Any]]:
        found: list[dict[str, Any]] = []
        cursor = None
        while True:
            params = {"limit": PAGE_ITEMS} | ({"cursor": cursor} if cursor else {})
            page = await client.get("/work/items", params=params, address=url)
            found += page["items"]
            cursor = page["next_cursor"]
            if cursor is None:
                return found


async def run_clusters(
    folder: Path,
    nemesis: ClusterFault,
    *,
    nodes: int,
    faults: int,
    seed: int,
    show: Show,
    mutant: str | None = None,
) -> Results:
    """Inject at least ``faults`` faults, over as many clusters as needed. Stops at the first violation."""
    results = Results()
    rng = random.Random(seed)
    async with ForkServer(mutant) as fork_server:
        while results.faults < faults and not results.violations:
            place = folder / f"cluster-{results.faults}"
            place.mkdir()
            cluster = Cluster(place, fork_server, nodes, rng, results)
            await cluster.run(nemesis, min(FAULTS_PER_CLUSTER, faults - results.faults), show)
    return results
