"""The keys under the store's prefix. Each cluster has one folder::

    FOLDER/files/ab/abcd…           a file, or the first part of a large one; it is written last and deleted first
    FOLDER/files/ab/abcd….1         the further parts; the last is the first that is shorter than ``PART_BYTES``
    FOLDER/files/ab/abcd….used      written when the file is uploaded again; holds its new name, if it got one
    FOLDER/files/ab/abcd….checkpoint    marks a checkpoint's file, which may be deleted before it expires
    FOLDER/incoming/                uploads that are not committed yet
    FOLDER/backups/TIME.backup      the list of a backup's parts; TIME.files lists the files that it refers to
    FOLDER/parts/TIME-abcd…         a part of that backup, and of any later ones
    FOLDER/owner, FOLDER/shared     show whether a copy of the cluster uses the folder (``duties.store_owner``)
    FOLDER/location-DATA_ID         where a voter's data directory is, to tell it from its copies
    FOLDER/probe-NODE               written by each voter to test the store, like FOLDER/trial-NODE/; has its interval
    FOLDER/clock                    written for a moment by ``backup remove``, to read the store's time
    probe-versions                  the version of a deleted object, while the bucket keeps versions

Parts are objects of their own, because the parts of a multipart upload cannot be presigned with obstore.
"""

from __future__ import annotations

import asyncio
import hashlib
import re
from collections.abc import Iterable
from typing import Final

from ringraft.client import presigned
from ringraft.data.objects.bucket import Bucket, Object
from ringraft.state.commands import founding_id
from ringraft.state.tables import Tables

FOLDER: Final = re.compile(r"([0-9a-f]{12})-([0-9a-f]{12})\Z")
FILE_KEY: Final = re.compile(r"/([0-9a-f]{64})(?:\.(\d+|used|checkpoint))?\Z")
USED: Final = "used"
CHECKPOINT: Final = "checkpoint"


def folder_of(cluster_id: str, formation_id: str) -> str:
    """A cluster's folder. Its first half is the same for all clusters that were restored from one another."""
    halves = founding_id(formation_id), f"{cluster_id} {formation_id}"
    return "-".join(hashlib.sha256(half.encode()).hexdigest()[:12] for half in halves)


def current_folder(first_folder: str, tables: Tables) -> str:
    """The folder from ``folder_of``, unless the cluster has left that to a copy of itself."""
    record = tables.store_folders.get("")
    return record.folder if record is not None and record.first_folder == first_folder else first_folder


def family_of(folder: str) -> str:
    return folder.partition("-")[0]


def relatives_of(folder: str, names: Iterable[str]) -> list[str]:
    """The folders of the clusters that descend from the same original as the one that owns ``folder``."""
    return sorted(
        name for name in names if FOLDER.match(name) and family_of(name) == family_of(folder) != name != folder
    )


def file_key(folder: str, sha256: str, suffix: int | str = 0) -> str:
    """The key of one of a file's parts, or of a note on it."""
    return f"{folder}/files/{sha256[:2]}/{sha256}" + (f".{suffix}" if suffix else "")


def incoming_key(folder: str, upload: str, part: int) -> str:
    return f"{folder}/incoming/{upload}.{part}"


async def parts_of(bucket: Bucket, folder: str, sha256: str) -> list[Object] | None:
    """Ask the store for a file's parts. Returns None if the folder lacks any of them."""
    parts: list[Object] = []
    while not parts or parts[-1].size_bytes == presigned.PART_BYTES:
        if (part := await bucket.head(file_key(folder, sha256, len(parts)))) is None:
            return None
        parts.append(part)
    return parts


async def is_intact(bucket: Bucket, parts: Iterable[Object], sha256: str) -> bool:
    """Read a whole file, and return whether it matches its hash."""
    digest = hashlib.sha256()
    for part in parts:
        async for chunk in bucket.chunks(part.key):
            await asyncio.to_thread(digest.update, chunk)
    return digest.hexdigest() == sha256
