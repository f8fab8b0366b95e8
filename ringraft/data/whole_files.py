"""Small files that a voter writes and reads itself, whole and in memory. The functions raise one of ``FAULTS``."""

from __future__ import annotations

from functools import partial
from typing import Final

from ringraft.base.filenames import FileName
from ringraft.data.objects.bucket import StoreFault
from ringraft.data.objects.service import ObjectStore
from ringraft.data.store import StoreError
from ringraft.data.transfer import TransferFailed, Transfers

FAULTS: Final = (StoreFault, TransferFailed, StoreError, OSError)


async def write(
    transfers: Transfers, content: bytes, name: FileName, *, needs_other: bool, frees_space: bool = False
) -> str:
    """Store ``content`` as durably as a user's upload, and return its SHA-256."""
    files = transfers.files
    stored = await files.on_disk(
        partial(files.store.put, may_use_reserve=frees_space), [content], len(content), name.text
    )
    await transfers.replicate(stored.sha256, name, needs_other=needs_other)
    return stored.sha256


async def read(transfers: Transfers, objects: ObjectStore | None, sha256: str, bytes_max: int | None = None) -> bytes:
    """A file, or its first ``bytes_max`` bytes, from this node, the object store or another node."""
    files = transfers.files
    if not await files.has(sha256):
        if objects is not None and (file := await objects.locate(sha256)) is not None:
            return await objects.read(file, 0, min(file.size_bytes, bytes_max or file.size_bytes))
        await transfers.fetch(sha256)
    with await files.open(sha256) as opened:
        return await files.on_disk(opened.read, bytes_max)
