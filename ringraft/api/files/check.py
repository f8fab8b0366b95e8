"""Checks that every file that the state refers to exists, and each upload and archived job's file."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from typing import Final

import aiohttp
from aiohttp import web

from ringraft.api.files.routes import EXAMPLE
from ringraft.api.files.sync import leader_replicator
from ringraft.api.server.peer_call import ask_voter
from ringraft.api.server.route import Answer, Call, Consistency, Route
from ringraft.api.server.service import Service
from ringraft.archive.store import ArchiveBusy
from ringraft.auth.principals import Role
from ringraft.client.fields import fields_of
from ringraft.consensus.base import ProposalError
from ringraft.data.objects.bucket import StoreFault
from ringraft.data.volumes import VolumeFault, VolumeFiles
from ringraft.duties.copying.peers import PeerError
from ringraft.duties.missing_files import Missing, OwnedFiles, Undecided, find_missing, on_no_voter
from ringraft.duties.older_files import listed_games
from ringraft.requests.files import ASKED_AT_ONCE, CheckQuery, LackingRequest
from ringraft.responses.files import DataCheck, Lacking
from ringraft.state.records import GamesPageRecord, VolumeRecord

log = logging.getLogger(__name__)

BARRIER_S: Final = 5.0
CHECK_DEADLINE_S: Final = 900.0
CHECK_POLL_S: Final = 1.0
"""A new leader checks the files this soon after the nodes have announced theirs."""
IDLE_FACTOR: Final = 20
"""The periodic check rests for this many times its duration, so that a large state costs the leader little."""
REFERENCES_SHOWN: Final = 1000


class FileCheck:
    """Looks for missing files while this node leads, and leaves the result in ``FileReplicator.missing``."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._lock = asyncio.Lock()
        self._due_s = 0.0
        self.requested: asyncio.Task[Missing | Undecided] | None = None

    async def run(self) -> None:
        """Check the files that the catalog lacks, if that is due."""
        replicator, clock = self._service.node.replicator, self._service.node.clock
        assert replicator is not None
        began_s = clock.monotonic_s()
        if replicator.leads() and began_s >= self._due_s and replicator.has_settled():
            await self.check(is_thorough=False)
            took_s = min(clock.monotonic_s() - began_s, replicator.every_s)
            self._due_s = clock.monotonic_s() + max(replicator.every_s, IDLE_FACTOR * took_s)

    async def close(self) -> None:
        if self.requested is not None:
            self.requested.cancel()

    async def check(self, *, is_thorough: bool) -> Missing | Undecided:
        """A thorough check asks the voters also for the files that they have announced, and lists the store again."""
        node = self._service.node
        replicator = node.replicator
        assert replicator is not None
        async with self._lock:
            catalog = replicator.catalog
            voters = self._voters()
            asked = {name for name, is_up in voters.items() if is_up and is_thorough}

            def is_cleared(sha256: str) -> bool:
                missing = catalog.holders(sha256)
                return (missing is not None and not missing[1] <= asked) or self._is_stored(sha256)

            try:
                if is_thorough and replicator.objects is not None:
                    await replicator.objects.relist()
                await node.replica.read_barrier(deadline_s=BARRIER_S)
                owned = OwnedFiles(node.archive, node.settings.data)
                missing = await find_missing(lambda: node.replica.machine.tables, owned, voters, is_cleared, self._ask)
                if is_thorough:
                    missing = replace(missing, games_gone=len(await self._games_gone(voters) - missing.files))
            except (Undecided, ProposalError, StoreFault, ArchiveBusy) as fault:
                log.info("cannot check the files now action=check_waits fault=%s", fault)
                return Undecided(str(fault) or type(fault).__name__)
            if missing.files - replicator.missing.files:
                message = "no node has some files action=files_missing count=%d first=%r"
                log.error(message, len(missing.files), missing.references[0].by)
            replicator.missing, replicator.checked_catalog_id = missing, catalog.catalog_id
            return missing

    async def _games_gone(self, voters: Mapping[str, bool]) -> set[str]:
        """The files that datasets list, and that no node has. Raises Undecided."""
        node = self._service.node
        assert node.replicator is not None
        volumes = VolumeFiles(node.transfers, node.objects)

        async def read(volume: VolumeRecord) -> list[GamesPageRecord]:
            try:
                return await volumes.read(volume)
            except VolumeFault:  # The check names such a volume as missing.
                return []

        suspects: set[str] = set()
        async for files in listed_games(node.replica.machine.tables, read):
            sizes = node.replicator.sizes_of(files)
            suspects.update(sha256 for sha256, size_bytes in zip(files, sizes, strict=True) if size_bytes is None)
        return await on_no_voter(list(suspects), voters, self._ask)

    async def gone(self, files: Sequence[str]) -> set[str]:
        """Those of the files that neither a node nor the store has. Call it on the leader. Raises Undecided."""
        replicator, voters = self._service.node.replicator, self._voters()
        assert replicator is not None
        suspects: list[str] = []
        for first in range(0, len(files), ASKED_AT_ONCE):
            for sha256 in files[first : first + ASKED_AT_ONCE]:
                known = replicator.catalog.holders(sha256)
                if (known is None or known[1] <= voters.keys()) and not self._is_stored(sha256):
                    suspects.append(sha256)
            await asyncio.sleep(0)
        gone = await on_no_voter(suspects, voters, self._ask)
        if gone and not all(voters.values()):
            raise Undecided("a voter that is down may have the files")
        return gone

    def _voters(self) -> dict[str, bool]:
        """Whether each voter is up, this one first."""
        voters = {self._service.node_id: True}
        return voters | {
            one.node_id: one.connected for one in self._service.status().voters if one.node_id not in voters
        }

    def _is_stored(self, sha256: str) -> bool:
        """Whether the object store has the file. Raises Undecided."""
        replicator = self._service.node.replicator
        objects = None if replicator is None else replicator.objects
        if objects is not None and not objects.is_listed:
            raise Undecided("the leader has not listed the object store yet")
        return objects is not None and objects.size(sha256) is not None

    async def _ask(self, node_id: str, files: Sequence[str]) -> Collection[str]:
        if node_id == self._service.node_id:
            return await _find_missing(self._service, files)
        body = fields_of(lambda: LackingRequest)(files=files)
        try:
            answer: Lacking = await ask_voter(self._service, node_id, "/data/lacking", {}, body)
        except (PeerError, TimeoutError, aiohttp.ClientError, OSError) as fault:
            raise Undecided(f"{node_id} cannot be asked for its files: {str(fault) or type(fault).__name__}") from None
        return answer["files"]


FILE_CHECK: Final = web.AppKey("file_check", FileCheck)


async def _find_missing(service: Service, files: Sequence[str]) -> list[str]:
    store = service.node.files.store
    return await asyncio.to_thread(lambda: [sha256 for sha256 in files if not store.has(sha256)])


async def lacking(call: Call) -> Lacking:
    """Return those of the files that this node does not have."""
    return {"files": await _find_missing(call.service, call.body_as(LackingRequest).files)}


async def check(call: Call) -> DataCheck:
    """Run a thorough check, or wait for the one that runs."""
    leader_replicator(call)
    checker, query = call.request.app[FILE_CHECK], call.query_as(CheckQuery)
    task = checker.requested
    if task is None or (task.done() and not query.continues):
        task = checker.requested = asyncio.create_task(checker.check(is_thorough=True))
    await asyncio.wait([task], timeout=call.left_s() / 2)
    found = task.result() if task.done() else None
    missing = found if isinstance(found, Missing) else Missing()
    return {
        "state": "running" if found is None else "done" if found is missing else "undecided",
        "why": str(found) if isinstance(found, Undecided) else None,
        "checked": missing.checked,
        "missing": len(missing.files),
        "references": len(missing.references),
        "items": [reference.as_missing(query.files) for reference in missing.references[:REFERENCES_SHOWN]],
        "voters_down": list(missing.down),
        "games_gone": missing.games_gone,
    }


def routes() -> list[Route]:
    return [
        Route("GET", "/data/check", check, (Role.READER,), "Find the files that are referred to and missing", "data",
              answers=[Answer(200, f"`items` has the first {REFERENCES_SHOWN} of the `references` to missing files, "
                                   "each with its first files.", DataCheck)],
              problems=("conflict",), consistency=Consistency.LEADER,
              query=CheckQuery.schema(),
              doc="While `state` is `running`, ask again with `continues`. It is `undecided` if a voter or the object "
                  "store cannot be asked."),
        Route("POST", "/data/lacking", lacking, (Role.READER, Role.PEER), "Ask which files this node lacks", "data",
              answers=[Answer(200, "The files that are not on this node.", Lacking)],
              body=LackingRequest.schema(), body_example={"files": [EXAMPLE]}, is_local=True),
    ]  # fmt: skip
