"""A voter's whole audit log: the newest entries in the state, and the older ones in its archive."""

from __future__ import annotations

import logging
import sqlite3
from collections import defaultdict, deque
from dataclasses import astuple
from functools import partial
from itertools import chain, takewhile
from typing import Any, Final

import msgspec

from ringraft.archive import audit
from ringraft.archive.store import ArchiveBusy
from ringraft.base.schema import INTEGER_MAX
from ringraft.duties.copying.peers import Ask, PeerError
from ringraft.duties.voter_node import VoterNode
from ringraft.state.cluster.decide.audit import role_of
from ringraft.state.model import Applied
from ringraft.state.records import AuditRecord

log = logging.getLogger(__name__)

STORE_S: Final = 1.0
"""How often new entries are written to the archive."""
WAITING_MAX: Final = 10_000
"""The most entries of one role that wait for an archive which cannot be written."""
PEER_PATH: Final = "/admin/audit/archive"
PAGE_ENTRIES: Final = 500
PAGE_BYTES_MAX: Final = 16 << 20


class AuditLog:
    def __init__(self, node: VoterNode, ask: Ask) -> None:
        self._node = node
        self._ask = ask
        self._seen = 0
        """The number of the newest entry that was taken from the state."""
        self._waiting: defaultdict[str, deque[AuditRecord]] = defaultdict(partial(deque, maxlen=WAITING_MAX))

    def take_new(self, _applied: Applied | None = None) -> None:
        """Take the state's new entries. This follows each log entry, so that none leaves the state unseen."""
        entries = self._node.replica.machine.tables.audit
        if next(reversed(entries), 0) <= self._seen:
            return
        new = list(takewhile(lambda entry: entry.number > self._seen, reversed(entries.values())))
        for entry in reversed(new):
            self._waiting[role_of(entry.by)].append(entry)
            self._seen = entry.number

    async def store(self) -> None:
        """Write the waiting entries to the archive. If that fails, they wait for the next call."""
        self.take_new()
        entries, through = list(chain.from_iterable(self._waiting.values())), self._seen
        if not entries:
            return
        try:
            await self._node.archive.write(partial(audit.store, entries=entries))
        except (ArchiveBusy, sqlite3.Error) as error:
            log.debug("cannot archive the audit log yet action=audit_waits error=%s", error)
            return
        for waiting in self._waiting.values():
            while waiting and waiting[0].number <= through:
                waiting.popleft()

    async def newest(self, *, before: int, limit: int, role: str | None) -> list[AuditRecord]:
        """Return the newest entries with a number below ``before``, newest first. Raises ArchiveBusy."""
        self.take_new()
        end = min(before, self._seen + 1)
        by_number = {
            entry.number: entry
            for entry in chain.from_iterable(self._waiting.values())
            if entry.number < end and role in (None, role_of(entry.by))
        }
        for entry in await self._node.archive.read(partial(audit.read, before=end, limit=limit, role=role)):
            by_number.setdefault(entry.number, entry)
        return [by_number[number] for number in sorted(by_number, reverse=True)[:limit]]

    async def page_for_voter(self, before: int) -> list[list[Any]]:
        """Return the entries that this voter has, even if its own archive is incomplete. Raises ArchiveBusy."""
        await self.store()
        entries = await self._node.archive.read_present(partial(audit.read, before=before, limit=PAGE_ENTRIES))
        return [list(astuple(entry)) for entry in entries]

    async def copy_from(self, node_id: str) -> None:
        """Copy another voter's entries, after a snapshot has skipped some. Raises what ``Ask`` and writes do."""
        node = self._node
        before = INTEGER_MAX
        while True:
            answer = await self._ask(node_id, PEER_PATH, {"before": before}, bytes_max=PAGE_BYTES_MAX)
            entries = _entries_of(answer, before)
            if not entries:
                return
            await node.archive.write(partial(audit.store, entries=entries))
            before = min(entry.number for entry in entries)


def _entries_of(answer: dict[str, Any], before: int) -> list[AuditRecord]:
    try:
        rows = msgspec.convert(answer.get("items"), list[tuple[int, int, str, str, str, str, str, tuple[str, ...]]])
    except msgspec.ValidationError as fault:
        raise PeerError(f"another voter sent a malformed page of the audit log: {fault}") from None
    entries = [AuditRecord(*row) for row in rows]
    if any(entry.number >= before for entry in entries):
        raise PeerError("another voter sent the wrong page of the audit log")
    return entries
