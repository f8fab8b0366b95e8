"""The file format of one segment of the write-ahead log: a header followed by checksummed records.

    header   magic, version, flags, salt, sequence, base index, size and salt of the previous segment, crc
    record   magic, kind, payload length, index, term, synced, crc of the payload, crc of these 36 bytes; payload

A record's header checksum is seeded with ``salt + offset``. Bytes that were written for another position therefore
never pass as a record: a recycled block, a copied range, or a record that a client embedded in a payload.

``synced`` is the offset up to which the file was durable when the record was written. A power failure may keep any
subset of the unsynced sectors, so readable records may follow an unreadable one. If one of them has ``synced`` beyond
the unreadable record, that record was durable and is corrupt. Otherwise it is a torn tail.

Numbers are little-endian, lengths are in bytes, and offsets count from the start of the file.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from dataclasses import dataclass
from enum import IntEnum
from pathlib import Path
from zlib import crc32

SECTOR_BYTES = 512
"""The smallest unit that a disk writes or loses."""
POLYNOMIAL = 0xEDB88320
"""The CRC-32 polynomial, lowest power first."""


def is_single_bit_flip(data: bytes, offset: int, syndrome: int) -> bool:
    """Whether a single flipped bit explains a checksum mismatch of ``data``, which lies at ``offset`` of its file.

    ``syndrome`` is the XOR of the actual and the expected CRC-32. A crash loses whole sectors, so a mismatch of one bit
    shows that the record was written completely and may have been acknowledged. Random bytes pass with a probability of
    their length in bits divided by 2**32.
    """
    sectors = range(-offset % SECTOR_BYTES, len(data), SECTOR_BYTES)
    if any(not any(data[start : start + SECTOR_BYTES]) for start in sectors):
        return False  # An all-zero sector looks like one that was never written.
    if syndrome.bit_count() == 1:
        return True  # The flipped bit is in the checksum itself.
    # A CRC is linear, so the effect of one bit depends only on its distance from the end.
    of_bit = 1
    for _ in range(8 * len(data)):
        of_bit = (of_bit >> 1) ^ (POLYNOMIAL if of_bit & 1 else 0)
        if of_bit == syndrome:
            return True
    return False


FORMAT_VERSION = 2
PAYLOAD_BYTES_MAX = 64 * 1024 * 1024
"""The limit on a record's payload: several times the largest log entry."""

SEGMENT_HEADER = struct.Struct("<8sHHIQQQII")
RECORD_HEADER = struct.Struct("<2sBBIQQQI")
"""The layout of a record header, without the header's own checksum, which follows it."""
CRC = struct.Struct("<I")
RECORD_BYTES = RECORD_HEADER.size + CRC.size

SEGMENT_MAGIC = b"ringjrnl"
RECORD_MAGIC = b"\xd5\x4a"
FLAG_RESET = 1
UINT32 = 0xFFFFFFFF


class Kind(IntEnum):
    """The type of a record."""

    ENTRY = 1
    """Appends an entry, whose index is the last index plus 1."""
    TRUNCATE = 2
    """Deletes the entries after ``index``."""


Record = tuple[int, int, int, bytes, int]
"""(kind, index, term, payload, offset) of a record that was read."""


@dataclass(frozen=True, slots=True)
class SegmentHeader:
    sequence: int
    """The segment's number in this directory, starting at 1."""
    base: int
    """The index of the next entry at the time the segment was created."""
    reset: bool
    """True if the log restarts with this segment, which makes all earlier segments obsolete."""
    salt: int
    previous_size: int
    previous_salt: int

    def encode(self) -> bytes:
        fields = (
            SEGMENT_MAGIC,
            FORMAT_VERSION,
            FLAG_RESET if self.reset else 0,
            self.salt,
            self.sequence,
            self.base,
            self.previous_size,
            self.previous_salt,
        )
        body = SEGMENT_HEADER.pack(*fields, 0)[: -CRC.size]
        return body + CRC.pack(crc32(body))


class Unreadable(Exception):
    """Stored bytes cannot be decoded. The message gives the reason."""


def decode_header(data: bytes) -> SegmentHeader:
    """Decode the header at the start of a segment. Raises Unreadable."""
    if len(data) < SEGMENT_HEADER.size:
        raise Unreadable(f"the segment header is truncated at {len(data)} of {SEGMENT_HEADER.size} bytes")
    magic, version, flags, salt, sequence, base, previous_size, previous_salt, crc = SEGMENT_HEADER.unpack_from(data)
    if magic != SEGMENT_MAGIC or crc != crc32(data[: SEGMENT_HEADER.size - CRC.size]):
        raise Unreadable("the segment header's checksum is wrong")
    if version != FORMAT_VERSION:
        raise Unreadable(f"the segment has format {version}; this version reads {FORMAT_VERSION}")
    return SegmentHeader(
        sequence=sequence,
        base=base,
        reset=bool(flags & FLAG_RESET),
        salt=salt,
        previous_size=previous_size,
        previous_salt=previous_salt,
    )


def encode_record(kind: Kind, index: int, term: int, payload: bytes, *, salt: int, offset: int, synced: int) -> bytes:
    """Encode a record for position ``offset`` of a file that is durable up to ``synced``."""
    header = RECORD_HEADER.pack(RECORD_MAGIC, kind, 0, len(payload), index, term, synced, crc32(payload))
    return header + CRC.pack(crc32(header, (salt + offset) & UINT32)) + payload


@dataclass(frozen=True, slots=True)
class Scanned:
    """The result of scanning a segment."""

    records: list[Record]
    end: int
    """The offset at which the consecutive readable records end."""
    fault: str | None
    """The reason why the record at ``end`` is unreadable; None if the whole file is readable."""
    synced: int
    """The highest ``synced`` offset in any record, including the records after an unreadable one."""
    stated_at: int
    """The offset of the record that holds the highest ``synced`` offset."""


def scan(data: bytes, salt: int) -> Scanned:
    """Read a segment's records in order, up to the first unreadable one."""
    records: list[Record] = []
    unpack, crc_unpack = RECORD_HEADER.unpack_from, CRC.unpack_from
    view = memoryview(data)
    offset, size = SEGMENT_HEADER.size, len(data)
    synced = stated_at = SEGMENT_HEADER.size
    fault = None
    while offset < size:
        body = offset + RECORD_BYTES
        if body > size:
            fault = "a record's header is truncated"
            break
        checked = view[offset : offset + RECORD_HEADER.size]
        if crc32(checked, (salt + offset) & UINT32) != crc_unpack(data, offset + RECORD_HEADER.size)[0]:
            fault = "a record's header has a wrong checksum"
            break
        _magic, kind, _zero, length, index, term, stated, payload_crc = unpack(data, offset)
        end = body + length
        if end > size:
            fault = f"a record's payload is truncated at {size - body} of {length} bytes"
            break
        payload = data[body:end]
        if crc32(payload) != payload_crc:
            fault = "a record's payload has a wrong checksum"
            break
        records.append((kind, index, term, payload, offset))
        if stated > synced:
            synced, stated_at = stated, offset
        offset = end
    if fault is not None:
        for found, stated in _later_records(data, salt, offset):
            if stated > synced:
                synced, stated_at = stated, found
    return Scanned(records, offset, fault, synced, stated_at)


def has_bit_flip(data: bytes, salt: int, offset: int) -> bool:
    """Whether the unreadable record at ``offset`` was written completely and has a single flipped bit."""
    body = offset + RECORD_BYTES
    if body > len(data):
        return False
    header = data[offset : body - CRC.size]
    if syndrome := crc32(header, (salt + offset) & UINT32) ^ CRC.unpack_from(data, body - CRC.size)[0]:
        return is_single_bit_flip(data[offset:body], offset, syndrome)
    _magic, _kind, _zero, length, _index, _term, _stated, payload_crc = RECORD_HEADER.unpack(header)
    payload = data[body : body + length]
    return len(payload) == length and is_single_bit_flip(payload, body, crc32(payload) ^ payload_crc)


def _later_records(data: bytes, salt: int, start: int) -> Iterator[tuple[int, int]]:
    """Yield (offset, synced) of every valid record header from ``start`` on.

    The header at ``start`` is included, because only its payload may be unreadable.
    """
    offset = data.find(RECORD_MAGIC, start)
    while 0 <= offset <= len(data) - RECORD_BYTES:
        crc = crc32(data[offset : offset + RECORD_HEADER.size], (salt + offset) & UINT32)
        if crc == CRC.unpack_from(data, offset + RECORD_HEADER.size)[0]:
            yield offset, RECORD_HEADER.unpack_from(data, offset)[6]
        offset = data.find(RECORD_MAGIC, offset + 1)


def segment_name(sequence: int) -> str:
    return f"journal-{sequence:012d}.seg"


def segment_sequence(name: str) -> int | None:
    """The sequence number in a segment's file name, or None for any other name."""
    digits = name.removeprefix("journal-").removesuffix(".seg")
    return int(digits) if digits.isdecimal() and name == segment_name(int(digits)) else None


@dataclass(slots=True)
class Segment:
    """A segment file of the open log."""

    path: Path
    header: SegmentHeader
    size: int
    last_index: int
    """An upper bound on the index of any valid entry in this file."""
