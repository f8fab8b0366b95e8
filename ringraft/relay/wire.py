"""Frames of a relay connection: one msgpack array ``[stream, kind, body]`` per binary WebSocket message.

``open`` starts a stream with a request head, and ``head`` carries the response head. ``data`` carries body bytes,
``end`` closes one direction, ``credit`` extends the flow-control window, and ``reset`` aborts a stream with a reason.
Only the end that accepted the connection opens streams.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Final

import msgpack

CHUNK_BYTES: Final = 64 * 1024
"""Maximum body bytes per frame. A small response waits for at most one such chunk of each large response."""
WINDOW_BYTES: Final = 4 * CHUNK_BYTES
"""Flow-control window per stream and direction."""
HEADERS_MAX: Final = 64
TEXT_MAX: Final = 8192
"""Maximum characters of a request's path and query, or of one header."""
HEAD_BYTES_MAX: Final = 32 * 1024
"""Maximum encoded size of a request or response head (start line and headers)."""
FRAME_BYTES_MAX: Final = CHUNK_BYTES + 1024
STREAM_MAX: Final = 2**53


class BadFrame(ValueError):
    """A protocol violation. The connection is closed."""


class Kind(StrEnum):
    """The type of a frame."""

    OPEN = "open"
    HEAD = "head"
    DATA = "data"
    END = "end"
    CREDIT = "credit"
    RESET = "reset"


Head = Mapping[str, Any]
"""``{method, target, headers, principal}`` for a request, or ``{status, headers}`` for a response."""


@dataclass(frozen=True, slots=True)
class Frame:
    """One frame. Depending on its kind, ``body`` is a head, bytes, None, a count or a reason."""

    stream: int
    kind: Kind
    body: Any = None

    def raw(self) -> bytes:
        packed: bytes = msgpack.packb([self.stream, self.kind.value, self.body], use_bin_type=True)
        return packed


def parse(raw: bytes) -> Frame:
    """Read a frame. Raises BadFrame."""
    if len(raw) > FRAME_BYTES_MAX:
        raise BadFrame(f"a frame has {len(raw)} bytes, the limit is {FRAME_BYTES_MAX}")
    try:
        stream, kind, body = msgpack.unpackb(raw, raw=False, strict_map_key=True)
        frame = Frame(stream, Kind(kind), body)
    except (ValueError, TypeError, msgpack.UnpackException) as fault:
        raise BadFrame(f"a relay frame is not a msgpack array [stream, kind, body]: {fault}") from None
    if type(stream) is not int or not 0 < stream < STREAM_MAX:
        raise BadFrame("a relay frame's stream id is not a positive integer")
    if not _fits(frame):
        raise BadFrame(f"a relay frame of kind {kind} has an invalid body")
    return frame


def head_fits(head: object) -> bool:
    """Return True if ``head`` is a valid request or response head within the size limits."""
    if not isinstance(head, dict) or len(msgpack.packb(head, use_bin_type=True)) > HEAD_BYTES_MAX:
        return False
    headers = head.get("headers")
    if not isinstance(headers, dict) or len(headers) > HEADERS_MAX:
        return False
    if not all(_is_text(name) and _is_text(value) for name, value in headers.items()):
        return False
    if "status" in head:
        return set(head) == {"status", "headers"} and type(head["status"]) is int and 200 <= head["status"] <= 599
    if set(head) != {"method", "target", "headers", "principal"}:
        return False
    who = head["principal"]
    is_principal = (
        isinstance(who, list)
        and len(who) == 3
        and all(_is_text(each) for each in who[:2])
        and (who[2] is None or _is_text(who[2]))
    )
    return is_principal and _is_text(head["method"]) and _is_text(head["target"]) and head["target"].startswith("/")


def _fits(frame: Frame) -> bool:
    body = frame.body
    match frame.kind:
        case Kind.OPEN:
            return head_fits(body) and "target" in body
        case Kind.HEAD:
            return head_fits(body) and "status" in body
        case Kind.DATA:
            return isinstance(body, bytes) and 0 < len(body) <= CHUNK_BYTES
        case Kind.END:
            return body is None
        case Kind.CREDIT:
            return type(body) is int and 0 < body <= WINDOW_BYTES
        case Kind.RESET:
            return _is_text(body)


def _is_text(value: object) -> bool:
    return isinstance(value, str) and len(value) <= TEXT_MAX
