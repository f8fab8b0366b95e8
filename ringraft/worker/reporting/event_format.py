"""The part of TensorBoard's file format that holds scalars: TFRecord framing around ``Event`` protocol buffers.

TensorBoard's own reader would add gRPC and protobuf to every worker, allocates whatever length a record claims, and
stops at the first damaged record.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Iterator
from functools import lru_cache
from typing import Final, NamedTuple

HEADER_BYTES: Final = 12
"""A record's length and the checksum of that length."""
FOOTER_BYTES: Final = 4
_SHORT_LENGTH: Final = re.compile(rb"(?=[^\0]..\0{5})", re.DOTALL)
_VARINT, _FIXED64, _BYTES, _FIXED32 = 0, 1, 2, 5


class Event(NamedTuple):
    wall_s: float
    step: int
    scalars: list[tuple[str, float]]


def _crc_entry(value: int) -> int:
    for _ in range(8):
        value = (value >> 1) ^ (0x82F63B78 if value & 1 else 0)
    return value


_CRC_TABLE: Final = [_crc_entry(byte) for byte in range(256)]


def checksum(data: bytes) -> bytes:
    """The masked CRC-32C, as it is stored."""
    crc = 0xFFFFFFFF
    for byte in data:
        crc = _CRC_TABLE[(crc ^ byte) & 0xFF] ^ (crc >> 8)
    crc ^= 0xFFFFFFFF
    return (((crc >> 15 | crc << 17) + 0xA282EAD8) & 0xFFFFFFFF).to_bytes(4, "little")


@lru_cache(maxsize=1024)
def record_length(header: bytes) -> int | None:
    """The length of the data after a header, or None if the header is damaged."""
    return int.from_bytes(header[:8], "little") if checksum(header[:8]) == header[8:] else None


def find_record(block: bytes) -> int | None:
    """The offset of the first intact header in bytes that start anywhere in a file."""
    starts = (match.start() for match in _SHORT_LENGTH.finditer(block))
    return next((start for start in starts if record_length(block[start : start + HEADER_BYTES]) is not None), None)


def parse_event(data: bytes) -> Event:
    """Decode a record's data. Images, histograms and the like give no scalars. Raises ValueError."""
    wall_s, step, scalars = 0.0, 0, []
    for field in _fields(data):
        match field:
            case 1, bytes(value) if len(value) == 8:
                wall_s = _float(value)
            case 2, int(number):
                step = number - (1 << 64) if number >> 63 else number
            case 5, bytes(summary):
                values = (value for number, value in _fields(summary) if number == 1 and isinstance(value, bytes))
                scalars += [scalar for value in values if (scalar := _scalar(value)) is not None]
    return Event(wall_s, step, scalars)


def _scalar(value: bytes) -> tuple[str, float] | None:
    """PyTorch writes a ``simple_value``; TensorFlow 2, Keras and JAX write a tensor without dimensions."""
    fields = dict(_fields(value))
    tag, number = fields.get(1), fields.get(2)
    if isinstance(tensor := fields.get(8), bytes):
        parts = dict(_fields(tensor))
        is_one_float = parts.get(1) in (1, 2) and not parts.get(2)
        number = (parts.get(4) or parts.get(5) or parts.get(6)) if is_one_float else None
    if isinstance(tag, bytes) and isinstance(number, bytes) and len(number) in (4, 8):
        return tag.decode(errors="replace"), _float(number)
    return None


def _float(data: bytes) -> float:
    """A single-precision number is rounded to the digits that it holds, so 0.1 stays 0.1."""
    if len(data) == 8:
        return float(struct.unpack("<d", data)[0])
    exact = float(struct.unpack("<f", data)[0])
    return exact if exact.is_integer() and abs(exact) <= 1 << 24 else float(f"{exact:.7g}")


def _fields(message: bytes) -> Iterator[tuple[int, int | bytes]]:
    """The number and value of each field. Fixed-width values are bytes. Raises ValueError."""
    at = 0
    while at < len(message):
        key, at = _varint(message, at)
        if (kind := key & 7) == _VARINT:
            number, at = _varint(message, at)
            yield key >> 3, number
            continue
        if kind not in (_BYTES, _FIXED32, _FIXED64):
            raise ValueError("a field has an unknown type")
        size, at = _varint(message, at) if kind == _BYTES else (4 if kind == _FIXED32 else 8, at)
        if (at := at + size) > len(message):
            raise ValueError("a field is cut short")
        yield key >> 3, message[at - size : at]


def _varint(message: bytes, start: int) -> tuple[int, int]:
    value = 0
    for place, byte in enumerate(message[start : start + 10]):
        value |= (byte & 0x7F) << 7 * place
        if byte < 0x80:
            return value & (1 << 64) - 1, start + place + 1
    raise ValueError("a number is cut short")
