"""The small files next to the segments that hold the term, the vote and the commit index.

``vote`` holds the current term and this node's vote. It is replaced durably before any peer learns of a change. A log
with entries but no readable vote is refused, because the node could vote twice in one term.

``mark`` holds a commit index and a position up to which the segments are synced. It is a hint, overwritten in place
from time to time without a sync. It states only what was already true, so it may reach the disk late or never. A
readable mark distinguishes a torn tail, which lies after the mark, from data that was lost later.

``committed`` is a mark that a leader replaces durably when it commits a membership change (``core/config_changes.py``).
"""

from __future__ import annotations

import struct
from pathlib import Path
from typing import NamedTuple
from zlib import crc32

from ringraft.consensus.storage.disk import Disk, DiskFile, create_durably
from ringraft.consensus.storage.segment import CRC, Unreadable

VOTE_NAME = "vote"
MARK_NAME = "mark"
COMMITTED_NAME = "committed"
FORMAT_VERSION = 1

VOTE = struct.Struct("<8sHHQ")
"""Magic, format version, length of the node id + 1 (0 for no vote), term. The id and a checksum follow."""
VOTE_MAGIC = b"ringvote"
MARK = struct.Struct("<8sQQQ")
"""Magic, commit index, segment sequence number, offset in that segment. A checksum follows."""
MARK_MAGIC = b"ringmark"
MARK_BYTES = MARK.size + CRC.size


class Vote(NamedTuple):
    """The current term and this node's vote in it."""

    term: int
    voted_for: str | None


class Mark(NamedTuple):
    """The contents of the ``mark`` file: a commit index, and a segment position up to which the log is synced.

    Both are lower bounds.
    """

    commit_index: int
    sequence: int
    offset: int


def encode_vote(vote: Vote) -> bytes:
    name = b"" if vote.voted_for is None else vote.voted_for.encode()
    body = VOTE.pack(VOTE_MAGIC, FORMAT_VERSION, 0 if vote.voted_for is None else len(name) + 1, vote.term) + name
    return body + CRC.pack(crc32(body))


def decode_vote(data: bytes) -> Vote:
    """Decode the contents of the ``vote`` file. Raises Unreadable."""
    body, crc = data[: -CRC.size], data[-CRC.size :]
    if len(body) < VOTE.size or crc != CRC.pack(crc32(body)):
        raise Unreadable("the vote file's checksum is wrong")
    magic, version, marker, term = VOTE.unpack_from(body)
    if magic != VOTE_MAGIC or version != FORMAT_VERSION:
        raise Unreadable(f"the vote file has format {version}; this version reads {FORMAT_VERSION}")
    name = body[VOTE.size :]
    if len(name) != max(0, marker - 1):
        raise Unreadable("the vote file's length is wrong")
    return Vote(term, name.decode() if marker else None)


def write_vote(disk: Disk, directory: Path, vote: Vote) -> None:
    """Replace the ``vote`` file atomically and durably. Raises OSError."""
    create_durably(disk, directory / VOTE_NAME, encode_vote(vote)).close()


def decode_mark(data: bytes) -> Mark | None:
    """Decode the commit index and synced position from the ``mark`` or ``committed`` file; None if it is unreadable."""
    body = data[: MARK.size]
    if len(data) != MARK_BYTES or data[MARK.size :] != CRC.pack(crc32(body)):
        return None
    magic, commit_index, sequence, offset = MARK.unpack(body)
    return Mark(commit_index, sequence, offset) if magic == MARK_MAGIC else None


def encode_mark(mark: Mark) -> bytes:
    body = MARK.pack(MARK_MAGIC, *mark)
    return body + CRC.pack(crc32(body))


def write_committed(disk: Disk, directory: Path, mark: Mark) -> None:
    """Store the commit index and synced position in the ``committed`` file, atomically and durably. Raises OSError."""
    create_durably(disk, directory / COMMITTED_NAME, encode_mark(mark)).close()


def write_mark(file: DiskFile, mark: Mark) -> None:
    """Overwrite the commit index and synced position in the ``mark`` file, without a sync. Raises OSError."""
    file.pwrite(encode_mark(mark), 0)
