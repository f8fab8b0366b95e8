"""A batch of small files, as nodes upload and download it. ``client/small_files.py`` has the reason and the limits.

Each file is still stored by itself, under its own hash. What a batch does not deliver is sent as single files.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterable
from typing import Annotated, Final

import msgspec

from ringraft.base.filenames import FileName
from ringraft.bounds import BATCH_FILES_MAX
from ringraft.client.slow_links import PIECE_BYTES_MAX
from ringraft.client.small_files import SMALL_FILE_BYTES_MAX
from ringraft.data.store import NoSuchFile, SmallFile, Store

ANSWER_BYTES_MAX: Final = PIECE_BYTES_MAX + 1024 * BATCH_FILES_MAX
"""With each file's hash and name."""
STORED_TOGETHER: Final = 64
"""This many files from an object store are written to the disk as one batch, so that they share its syncs."""


Batch = Annotated[list[SmallFile], msgspec.Meta(max_length=BATCH_FILES_MAX)]
decode_batch: Final = msgspec.msgpack.Decoder(Batch).decode


def small_sizes(store: Store, names: Iterable[str]) -> dict[str, int]:
    """Return the sizes of those of the files that are small. Blocks on the disk. Raises NoSuchFile."""
    return {sha256: size for sha256 in names if (size := store.size(sha256)) <= SMALL_FILE_BYTES_MAX}


def with_their_names(store: Store, files: Iterable[SmallFile]) -> list[str]:
    """Return the hashes of those that the store does not know under an earlier name. Blocks on the disk."""
    return [file.sha256 for file in files if store.name(file.sha256) == FileName.of(file.name)]


def encode_batch(store: Store, names: Iterable[str]) -> bytes:
    """Return those of the files that the store has, that are small, and that fit one piece. Blocks on the disk."""
    files, room_bytes = [], PIECE_BYTES_MAX
    for sha256 in names:
        limit_bytes = min(room_bytes, SMALL_FILE_BYTES_MAX)
        with contextlib.suppress(NoSuchFile), store.open(sha256) as file:
            if os.fstat(file.fileno()).st_size <= limit_bytes:
                name = store.name(sha256)
                files.append(SmallFile(sha256, "" if name is None else name.text, file.read()))
                room_bytes -= len(files[-1].data)
    return msgspec.msgpack.encode(files)
