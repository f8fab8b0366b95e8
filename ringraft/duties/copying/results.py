"""Anti-entropy for the log of game results: voters compare digests of hash buckets and fetch the buckets that differ.

A voter that was down while items were moved to the archive lacks their results. Fetched results are validated like any
other and added once. Nothing is ever removed.
"""

from __future__ import annotations

import asyncio
import logging
import sqlite3
from typing import Any, Final

import aiohttp

from ringraft.archive.store import ArchiveBusy
from ringraft.duties.copying.peers import Ask, PeerError
from ringraft.duties.voter_node import VoterNode
from ringraft.responses.ratings import VoterSync
from ringraft.state.view import rfc3339
from ringraft.training.history.result_table import Bucket, digest_of
from ringraft.training.history.results import Results
from ringraft.training.ratings.results import BUCKETS, GameResult

log = logging.getLogger(__name__)

ELO_SYNC_S: Final = 300.0
"""The sync interval. If two voters agree, a sync costs one request."""
ELO_SYNC_DEADLINE_S: Final = 900.0
"""The time limit of one sync. A new voter may have to read years of results; it keeps what it has read so far."""
PAGE_RESULTS: Final = 500
PAGES_MAX: Final = 10_000
"""The maximum number of pages per bucket, in case a peer never stops paging."""


class ResultSync:
    """Syncs one node's result log. ``last`` holds the latest comparison with each voter."""

    def __init__(self, node: VoterNode, ask: Ask) -> None:
        self._node = node
        self._ask = ask
        self._lock = asyncio.Lock()
        self.pulled = 0
        self.share = 0.0
        """How far the current comparison has come."""
        self.last: dict[str, VoterSync] = {}

    async def run(self) -> None:
        """Compare with each other voter in turn, and fetch the missing results."""
        results = self._node.results
        if results is None:
            return
        async with self._lock:
            others = sorted(voter.node_id for voter in self._node.replica.status().voters)
            self.last = {node_id: report for node_id, report in self.last.items() if node_id in others}
            for node_id in others:
                if node_id != self._node.settings.node.node_id:
                    self.last[node_id] = await self._sync_with(results, node_id)

    async def copy_from(self, node_id: str) -> None:
        """Fetch all results that one voter has and this one lacks. Raises PeerError."""
        results = self._node.results
        assert results is not None, "only voters have results"
        report = await self._sync_with(results, node_id)
        if report["error"] is not None:
            raise PeerError(report["error"])

    async def _sync_with(self, results: Results, node_id: str) -> VoterSync:
        report: VoterSync = {
            "node_id": node_id,
            "at": rfc3339(self._node.clock.wall_ms()),
            "results": None,
            "is_same": None,
            "pulled": 0,
            "error": None,
        }
        try:
            theirs = _buckets(await self._ask(node_id, "/elo/sync/buckets", {}))
            report["results"] = sum(each.count for each in theirs.values())
            ours = await results.buckets()
            for number in sorted(theirs):
                self.share = number / BUCKETS
                if theirs[number].may_add_to(ours.get(number)):
                    report["pulled"] += await self._pull(results, node_id, number)
            report["is_same"] = digest_of(theirs) == digest_of(await results.buckets())
        except (PeerError, ArchiveBusy, TimeoutError, aiohttp.ClientError, OSError, sqlite3.Error) as fault:
            report["error"] = str(fault) or type(fault).__name__
        self.pulled += report["pulled"]
        if report["pulled"]:
            log.info("fetched results action=elo_pulled from=%s count=%d", node_id, report["pulled"])
        return report

    async def _pull(self, results: Results, node_id: str, bucket: int) -> int:
        """Fetch one bucket and return the number of new results."""
        after, new = "", 0
        for _ in range(PAGES_MAX):
            query = {"bucket": bucket, "limit": PAGE_RESULTS} | ({"after": after} if after else {})
            rows = (await self._ask(node_id, "/elo/sync/results", query)).get("items")
            if not isinstance(rows, list):
                raise PeerError(f"{node_id} did not return a list of results")
            found = [GameResult.of_map(row) for row in rows[:PAGE_RESULTS]]
            good = [one for one in found if one is not None and one.bucket == bucket and one.key > after]
            if good:
                new += await results.add(good)
            # Page by all keys, so that an unreadable row (from another version, say) does not hide later rows.
            keys = [row["key"] for row in rows if isinstance(row, dict) and isinstance(row.get("key"), str)]
            if len(rows) < PAGE_RESULTS or max(keys, default="") <= after:
                return new
            after = max(keys)
        raise PeerError(f"{node_id} returned more than {PAGES_MAX} pages of results")


def _buckets(report: dict[str, Any]) -> dict[int, Bucket]:
    rows = report.get("buckets")
    if not isinstance(rows, list) or len(rows) > BUCKETS:
        raise PeerError("another voter sent a malformed list of digests of its game results")
    buckets = {}
    for row in rows:
        match row:
            case {"bucket": int(number), "count": int(count), "digest": str(digest), "nodes_digest": str(of_nodes)} if (
                0 <= number < BUCKETS
            ):
                buckets[number] = Bucket(count, digest, of_nodes)
            case _:
                raise PeerError("another voter sent a malformed digest of its game results")
    return buckets
