"""Where stored files are, and what keeps them. transfer.py uploads and downloads them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from ringraft.client.errors import ApiError, ClientError
from ringraft.client.fields import fields_of, if_given
from ringraft.client.subject import given, or_none, part
from ringraft.client.training import _Deleting

if TYPE_CHECKING:
    from ringraft.requests.files import CheckQuery, NewPin, OfFile, PinsQuery, UsageQuery
    from ringraft.responses import files
    from ringraft.responses.deletion import DataUsage, RunsDeleted

PROBE_S: Final = 10.0
FIRST_BYTE: Final = {"Range": "bytes=0-0"}


class Files(_Deleting):
    """A file is named by its SHA-256."""

    async def all(self) -> list[files.File]:
        """The files of the node that answers."""
        return await self._all("/data/catalog")

    async def where(self, sha256: str) -> files.Whereabouts:
        """The ``nodes`` that have a file."""
        return await self._get(f"/data/where/{part(sha256)}")

    async def exists(self, sha256: str) -> bool:
        """Whether any node, or the object store, has the file."""
        if await or_none(self.where(sha256)):
            return True
        # The leader may not know of a new file on a worker or in the store yet, so the nodes are asked too.
        target = f"/data/file/{part(sha256)}?anywhere=true"
        for address in self.client.addresses:
            try:
                await self.client.send("GET", address, target, None, FIRST_BYTE, PROBE_S)
            except ClientError as error:
                if not (isinstance(error, ApiError) and error.status == 416):
                    continue
            return True
        return False

    async def is_missing(self, sha256: str) -> bool:
        """Whether the node that answers says that no running node has the file."""
        path = f"/data/file/{part(sha256)}"
        try:
            await self.client.download(path, lambda _: None, params={"anywhere": "true"}, headers=FIRST_BYTE)
        except ApiError as error:
            return error.code == "not_found"
        return False

    async def pins(self, *, uploads: bool = False) -> list[files.Pin]:
        """The pinned files, and with ``uploads`` also the files that are kept as uploads."""
        return await self._all("/data/pins", **fields_of(lambda: PinsQuery)(uploads=if_given(uploads or None)))

    async def pin(self, sha256: str, *, note: str | None = None, key: str | None = None) -> files.PinChanged:
        """Protect a file from garbage collection."""
        body = fields_of(lambda: NewPin)(sha256=sha256, note=if_given(note or None))
        return await self._write("/data/pin", body, key)

    async def unpin(self, sha256: str, *, key: str | None = None) -> files.PinChanged:
        return await self._write("/data/unpin", fields_of(lambda: OfFile)(sha256=sha256), key)

    async def note_upload(self, sha256: str) -> None:
        """Mark a file as the user's own, which stays until it is unpinned."""
        await self._write("/data/uploads", fields_of(lambda: OfFile)(sha256=sha256), None, deadline_s=PROBE_S)

    async def keep_upload(self, sha256: str) -> str:
        """``note_upload``, which returns a warning if it fails. An upload itself needs no leader and no submitter."""
        try:
            await self.note_upload(sha256)
        except ClientError as error:
            return f"the file is stored, but counts as unused unless you pin it: {error}"
        return ""

    async def status(self) -> files.SyncStatus:
        """The state of replication, and each node's free space."""
        return await self._get("/sync/status")

    async def usage(self) -> DataUsage:
        """The space of each run's games, models, trainer's states and game records, and of groups, counted now."""
        answer: DataUsage = await self._get("/data/usage", **fields_of(lambda: UsageQuery)(recount=True))
        while answer["is_counting"]:
            answer = await self._get("/data/usage")
        return answer

    async def delete_outputs(
        self,
        *,
        groups: Sequence[str] = (),
        items: Sequence[str] = (),
        submitters: Sequence[str] = (),
        dry_run: bool = False,
        key: str | None = None,
    ) -> RunsDeleted:
        """Delete the files that the finished items of some groups have made, or else those of some items.

        If several submitters have used a group's name, only the files of ``submitters`` go: by default, the caller's.
        """
        body = given(groups=list(groups) or None, items=list(items) or None, submitters=list(submitters) or None)
        return await self._delete(body | {"dry_run": dry_run}, key)

    async def delete_unused(self, *, dry_run: bool = False, key: str | None = None) -> RunsDeleted:
        """Delete the files that belong to no run, job or upload, and that nobody has used for an hour."""
        return await self._delete({"unused": True, "dry_run": dry_run}, key)

    async def plan(self, *, now: bool = False) -> files.SyncPlan:
        """What replication would copy or remove. With ``now`` it begins."""
        return await self._send("/sync/plan", {}) if now else await self._get("/sync/plan")

    async def check(self, *, listed: int | None = None) -> files.DataCheck:
        """Find the files that the state refers to and no node has. ``listed`` limits the files of each reference."""
        query = fields_of(lambda: CheckQuery)
        result: files.DataCheck = await self._get("/data/check", **query(files=if_given(listed)))
        while result["state"] == "running":
            result = await self._get("/data/check", **query(files=if_given(listed), continues=True))
        return result
