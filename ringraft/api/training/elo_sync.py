"""Bringing results here that other voters have: parts of the log are compared by digest, those that differ are read.

A voter that was away while items retired lacks them in its archive, and so their results. What is read is
checked as any result is, and put in once; nothing is ever taken out.
"""

from __future__ import annotations

import asyncio
import logging
import sqlite3
from typing import Any, Final

import aiohttp
from aiohttp import web

from ringraft.api.server.peer_call import PeerError, ask_voter
from ringraft.api.server.service import Service
from ringraft.archive.results import Bucket, Results, digest_of
from ringraft.archive.store import ArchiveBusy
from ringraft.state.view import rfc3339
from ringraft.training.results import BUCKETS, GameResult

log = logging.getLogger(__name__)

ELO_SYNC_S: Final = 300.0
"""How often the others are asked; between two voters that agree it costs one request."""
ELO_SYNC_DEADLINE_S: Final = 900.0
"""A voter that is new reads all results of years; what it has read stays when it is broken off."""
PAGE_RESULTS: Final = 500
PAGES_MAX: Final = 10_000
"""Pages of one part: a node that always has one more is not believed."""


class EloSync:
    """Of one node. ``last`` is what came of the newest comparison, by voter."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._lock = asyncio.Lock()
        self.pulled = 0
        self.last: dict[str, dict[str, Any]] = {}

    async def run(self) -> None:
        """Compare with every other voter, one after the other, and read what is lacking here."""
        results = self._service.node.results
        if results is None:
            return
        async with self._lock:
            others = sorted(voter.node_id for voter in self._service.status().voters)
            self.last = {node_id: reported for node_id, reported in self.last.items() if node_id in others}
            for node_id in others:
                if node_id != self._service.node_id:
                    self.last[node_id] = await self._sync_with(results, node_id)

    async def _sync_with(self, results: Results, node_id: str) -> dict[str, Any]:
        reported: dict[str, Any] = {
            "node_id": node_id,
            "at": rfc3339(self._service.node.clock.wall_ms()),
            "results": None,
            "is_same": None,
            "pulled": 0,
            "error": None,
        }
        try:
            theirs = _buckets(await ask_voter(self._service, node_id, "/elo/sync/buckets", {}))
            reported["results"] = sum(each.count for each in theirs.values())
            ours = await results.buckets()
            for number in sorted(theirs):
                if theirs[number] != ours.get(number):
                    reported["pulled"] += await self._pull(results, node_id, number)
            reported["is_same"] = digest_of(theirs) == digest_of(await results.buckets())
        except (PeerError, ArchiveBusy, TimeoutError, aiohttp.ClientError, OSError, sqlite3.Error) as fault:
            reported["error"] = str(fault) or type(fault).__name__
        self.pulled += reported["pulled"]
        if reported["pulled"]:
            log.info("took in results action=elo_pulled from=%s count=%d", node_id, reported["pulled"])
        return reported

    async def _pull(self, results: Results, node_id: str, bucket: int) -> int:
        """Read a part; how many of its results were new here."""
        after, new = "", 0
        for _ in range(PAGES_MAX):
            query = {"bucket": bucket, "limit": PAGE_RESULTS} | ({"after": after} if after else {})
            rows = (await ask_voter(self._service, node_id, "/elo/sync/results", query)).get("items")
            if not isinstance(rows, list):
                raise PeerError(f"{node_id} sends no list of results")
            found = [GameResult.of_map(row) for row in rows[:PAGE_RESULTS]]
            good = [one for one in found if one is not None and one.bucket == bucket and one.key > after]
            if good:
                new += await results.add(good)
            # A row that is not read here, of another version for one, hides none behind it.
            keys = [row["key"] for row in rows if isinstance(row, dict) and isinstance(row.get("key"), str)]
            if len(rows) < PAGE_RESULTS or max(keys, default="") <= after:
                return new
            after = max(keys)
        raise PeerError(f"{node_id} sends more than {PAGES_MAX} pages of results")


def _buckets(reported: dict[str, Any]) -> dict[int, Bucket]:
    rows = reported.get("buckets")
    if not isinstance(rows, list) or len(rows) > BUCKETS:
        raise PeerError("the parts of its log are no list")
    found = {}
    for row in rows:
        match row:
            case {"bucket": int(number), "count": int(count), "digest": str(digest)} if 0 <= number < BUCKETS:
                found[number] = Bucket(count, digest)
            case _:
                raise PeerError("a part of its log is not one")
    return found


ELO_SYNC = web.AppKey("elo_sync", EloSync)
