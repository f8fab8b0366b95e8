"""The backup format: the state at one log index and the archive of finished items, as a checksummed stream.

The magic bytes are followed by frames of (kind, length, checksum, payload). Each checksum is chained to the previous
one, so a changed, lost, repeated or moved frame is detected. The last frame has counts and a SHA-256 of all data. A
stream without it is truncated.

Format 1 has the archive's items. Format 2 has all its tables (``archive.blocks``), because the totals, results and
lists of files cannot be derived from the items that are left after folding.

An older client gets its backup inside a *wrapper* (``wrapping``), which the readers here look through.
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass, fields
from itertools import islice
from pathlib import Path
from typing import IO, Any
from zlib import crc32

import msgpack

from ringraft.archive.blocks import BadBlock, inflated, item_rows, items_in
from ringraft.archive.row import ArchiveRow
from ringraft.data.objects.backups import LIST_MAGIC
from ringraft.state.model import COMMAND_VERSION

ITEMS_FORMAT, FORMAT_VERSION = 1, 2
MAGIC = b"ringback"
FRAME = struct.Struct("<BII")
"""Kind, payload length, and the checksum of (kind, length, payload), chained to the previous frame's."""
FRAME_HEAD = struct.Struct("<BI")
END = struct.Struct("<QQQ32s")
"""Number of state chunks, their total size, number of archived items, and the SHA-256 of all earlier payloads."""
KIND_HEAD, KIND_STATE, KIND_ARCHIVE, KIND_END, KIND_SCHEMA, KIND_BLOCK = 1, 2, 3, 4, 5, 6
PAYLOAD_BYTES_MAX = 256 * 1024 * 1024
"""A frame that claims to be longer is damaged."""
ROW_FIELDS = len(ArchiveRow._fields)


class BackupDamaged(Exception):
    """The backup is damaged or incomplete, and none of it may be used."""

    def __init__(self, path: Path, offset: int, detail: str) -> None:
        super().__init__(f"{path}: damaged at offset {offset}: {detail}; create or download the backup again")
        self.path = path
        self.offset = offset


@dataclass(frozen=True, slots=True)
class Head:
    """A backup's header. Times are in milliseconds; ``wall_ms`` is the leader's clock at the last entry."""

    format_version: int
    program_version: str
    cluster_id: str
    node_id: str
    """The node that made the backup."""
    index: int
    log_ms: int
    wall_ms: int
    made_wall_ms: int
    generation: int
    term: int
    digest: str
    items: int
    has_archive: bool

    def packed(self) -> bytes:
        packed: bytes = msgpack.packb(asdict(self))
        return packed


@dataclass(frozen=True, slots=True)
class VerifiedBackup:
    """A backup that has been verified."""

    head: Head
    chunks: int
    state_bytes: int
    archived: int
    sha256: str
    file_bytes: int


class Writer:
    """Encodes a backup. The caller sends the bytes from each call, in order."""

    def __init__(self) -> None:
        self._crc = 0
        self._hash = hashlib.sha256()
        self._chunks = self._bytes = self._rows = 0

    def head(self, head: Head) -> bytes:
        """Encode the magic bytes and the header."""
        return MAGIC + self._frame(KIND_HEAD, head.packed())

    def state(self, chunk: bytes) -> bytes:
        """Encode one chunk of the snapshot."""
        self._chunks += 1
        self._bytes += len(chunk)
        return self._frame(KIND_STATE, chunk)

    def archive(self, rows: Sequence[ArchiveRow]) -> bytes:
        """Encode a batch of archived items."""
        self._rows += len(rows)
        return self._frame(KIND_ARCHIVE, msgpack.packb([list(row) for row in rows]))

    def wrapped(self, rows: Sequence[tuple[int, bytes] | None]) -> bytes:
        """Encode what a wrapper has in place of archived items."""
        self._rows += len(rows)
        return self._frame(KIND_ARCHIVE, msgpack.packb(rows))

    def schema(self, packed: bytes) -> bytes:
        """Encode the definitions of the archive's tables."""
        return self._frame(KIND_SCHEMA, packed)

    def block(self, content: bytes) -> bytes:
        """Encode a block of one of the archive's tables."""
        self._rows += items_in(content)
        return self._frame(KIND_BLOCK, content)

    def part(self, kind: int, sha256: bytes, content: bytes) -> bytes | None:
        """Encode a part of a stored backup. Returns None if it is damaged."""
        try:
            payload = inflated(content) if kind == KIND_STATE else content
        except BadBlock:
            return None
        if hashlib.sha256(payload).digest() != sha256:
            return None
        if kind == KIND_HEAD:
            return MAGIC + self._frame(kind, payload)
        encode = {KIND_STATE: self.state, KIND_BLOCK: self.block}.get(kind)
        return self._frame(kind, payload) if encode is None else encode(payload)

    def end(self) -> bytes:
        """Encode the end frame."""
        return self._frame(KIND_END, END.pack(self._chunks, self._bytes, self._rows, self._hash.digest()))

    def _frame(self, kind: int, payload: bytes) -> bytes:
        self._crc = crc32(payload, crc32(FRAME_HEAD.pack(kind, len(payload)), self._crc))
        if kind != KIND_END:
            self._hash.update(payload)
        return FRAME.pack(kind, len(payload), self._crc) + payload


def check(path: Path) -> VerifiedBackup:
    """Verify a whole backup. Raises BackupDamaged, OSError."""
    head: Head | None = None
    counts: tuple[int, int, int, bytes] = (0, 0, 0, b"")
    for kind, payload, at in _frames(path):
        if kind == KIND_HEAD:
            head = _head(path, at, payload)
        elif kind == KIND_END:
            counts = END.unpack(payload)
    assert head is not None, "the first frame must be the header"
    chunks, state_bytes, archived, digest = counts
    return VerifiedBackup(head, chunks, state_bytes, archived, digest.hex(), path.stat().st_size)


def payloads(path: Path, wanted: int) -> Iterator[bytes]:
    """Yield the frames of one kind, verifying them. After BackupDamaged, discard the earlier ones too."""
    return (payload for kind, payload, _ in _frames(path) if kind == wanted)


def state_chunks(path: Path) -> Iterator[bytes]:
    """Yield the snapshot's chunks, as ``payloads`` does."""
    return payloads(path, KIND_STATE)


def archived_rows(path: Path) -> Iterator[ArchiveRow]:
    """Yield the archived items of format 1, verifying them. Raises BackupDamaged."""
    for kind, payload, offset in _frames(path):
        if kind == KIND_ARCHIVE:
            for row in _unpacked(path, offset, payload):
                if type(row) is not list or len(row) != ROW_FIELDS:
                    raise BackupDamaged(path, offset, "an archived item is malformed")
                yield ArchiveRow(*row)


def archived_items(path: Path) -> Iterator[ArchiveRow]:
    """Yield the archived items of any format, and none of a later release's backup. Raises BackupDamaged."""
    if (wrapped_version(path) or 0) > COMMAND_VERSION:
        return
    yield from archived_rows(path)
    try:
        yield from item_rows(payloads(path, KIND_BLOCK))
    except BadBlock as error:
        raise BackupDamaged(path, 0, str(error)) from error


def head_of(path: Path) -> Head:
    """Read only a backup's header. Raises BackupDamaged."""
    _, payload, offset = next(_frames(path))
    return _head(path, offset, payload)


def head_in(first_frame: bytes) -> Head:
    """The reverse of ``Writer.head``."""
    return Head(**msgpack.unpackb(first_frame[len(MAGIC) + FRAME.size :]))


def wrapped_version(path: Path) -> int | None:
    """The command version of the backup that this file wraps; None if it is no wrapper. Raises BackupDamaged."""
    with path.open("rb") as file:
        _, (kind, payload, offset) = islice(_frames_in(path, file), 2)
    # In any other backup the state follows the header.
    match _unpacked(path, offset, payload) if kind == KIND_ARCHIVE else None:
        case [[int(version), bytes()]]:
            return version
    return None


def _frames(path: Path) -> Iterator[tuple[int, bytes, int]]:
    """The frames of a backup. Of a wrapper, those of the backup in it, unless that is of a later release."""
    version = wrapped_version(path)
    with path.open("rb") as file:
        if version is None or version > COMMAND_VERSION:
            yield from _frames_in(path, file)
        else:
            yield from _frames_in(path, _WrapperReader(path, file))


class _WrapperReader:
    """Reads the backup in a wrapper like a file."""

    def __init__(self, path: Path, file: IO[bytes]) -> None:
        self._path = path
        self._frames = _frames_in(path, file)
        self._unread = bytearray()

    def read(self, size: int) -> bytes:
        while len(self._unread) < size and (frame := next(self._frames, None)) is not None:
            kind, payload, offset = frame
            match _unpacked(self._path, offset, payload) if kind == KIND_ARCHIVE else None:
                case [[int(), bytes(piece)]]:
                    self._unread += piece
        found = bytes(self._unread[:size])
        del self._unread[:size]
        return found


def _frames_in(path: Path, file: IO[bytes] | _WrapperReader) -> Iterator[tuple[int, bytes, int]]:
    """Yield (kind, payload, offset) of each frame, and verify the end frame."""
    if (magic := file.read(len(MAGIC))) == LIST_MAGIC:
        raise BackupDamaged(path, 0, "this only lists the parts of a backup in a store, so give its s3:// address")
    if magic != MAGIC:
        raise BackupDamaged(path, 0, "this is not a ringraft backup")
    digest, crc, kind, offset = hashlib.sha256(), 0, 0, len(MAGIC)
    chunks = size = rows = 0
    while kind != KIND_END:
        kind, payload, crc = _next_frame(path, file, offset, crc)
        if (kind == KIND_HEAD) != (offset == len(MAGIC)) or not KIND_HEAD <= kind <= KIND_BLOCK:
            raise BackupDamaged(path, offset, f"a frame of kind {kind} is out of place")
        if kind == KIND_STATE:
            chunks, size = chunks + 1, size + len(payload)
        elif kind == KIND_ARCHIVE:
            rows += len(_unpacked(path, offset, payload))
        elif kind == KIND_BLOCK:
            rows += items_in(payload)
        if kind == KIND_END:
            if payload != END.pack(chunks, size, rows, digest.digest()):
                raise BackupDamaged(path, offset, "the data does not match its SHA-256")
        else:
            digest.update(payload)
        yield kind, payload, offset
        offset += FRAME.size + len(payload)
    if file.read(1):
        raise BackupDamaged(path, offset, "there are bytes after the end frame")


def _next_frame(path: Path, file: IO[bytes] | _WrapperReader, offset: int, crc: int) -> tuple[int, bytes, int]:
    header = file.read(FRAME.size)
    if len(header) < FRAME.size:
        raise BackupDamaged(path, offset, "the file ends here: the download was cut short")
    kind, length, expected = FRAME.unpack(header)
    if length > PAYLOAD_BYTES_MAX:
        raise BackupDamaged(path, offset, f"a frame claims to have {length} bytes, more than the limit")
    payload = file.read(length)
    if len(payload) < length:
        raise BackupDamaged(path, offset, "the file ends inside a frame: the download was cut short")
    crc = crc32(payload, crc32(FRAME_HEAD.pack(kind, length), crc))
    if crc != expected:
        raise BackupDamaged(path, offset, "a frame's checksum is wrong")
    return kind, payload, crc


def _unpacked(path: Path, offset: int, payload: bytes) -> list[Any]:
    try:
        value = msgpack.unpackb(payload, strict_map_key=True, max_ext_len=0)
    except (ValueError, msgpack.UnpackException) as error:
        raise BackupDamaged(path, offset, f"a frame is not msgpack: {error}") from error
    if type(value) is not list:
        raise BackupDamaged(path, offset, "a frame of archived items is not a list")
    return value


def _head(path: Path, offset: int, payload: bytes) -> Head:
    try:
        head = msgpack.unpackb(payload, strict_map_key=True, max_ext_len=0)
    except (ValueError, msgpack.UnpackException) as error:
        raise BackupDamaged(path, offset, f"the header is not msgpack: {error}") from error
    if type(head) is not dict or type(head.get("format_version")) is not int:
        raise BackupDamaged(path, offset, "this is not the header of a backup")
    if not ITEMS_FORMAT <= (version := head["format_version"]) <= FORMAT_VERSION:
        detail = f"the backup has format {version}, and this program reads {ITEMS_FORMAT} to {FORMAT_VERSION}"
        raise BackupDamaged(path, offset, detail)
    kinds = {"int": int, "str": str, "bool": bool}
    if set(head) != {field.name for field in fields(Head)} or any(
        type(head[field.name]) is not kinds[str(field.type)] for field in fields(Head)
    ):
        raise BackupDamaged(path, offset, "the header has the wrong fields")
    return Head(**head)
