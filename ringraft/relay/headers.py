"""The headers and paths that a relay passes on."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final
from urllib.parse import unquote

REQUEST_HEADERS: Final = (
    "Accept", "Content-Disposition", "Content-Type", "Content-Range", "Idempotency-Key", "If-Modified-Since",
    "If-None-Match", "If-Range", "Range", "X-Ringraft-Timeout",
)  # fmt: skip
"""The request headers that are forwarded. Credentials are not: the relay signs the caller's identity instead."""

ANSWER_HEADERS: Final = (
    "Accept-Ranges", "Allow", "Cache-Control", "Content-Disposition", "Content-Length", "Content-Range",
    "Content-Security-Policy", "Content-Type", "ETag", "Last-Modified", "Location", "Retry-After", "X-Content-Sha256",
    "X-Ringraft-Index", "X-Ringraft-Lag", "X-Ringraft-Leader", "X-Ringraft-Node", "X-Ringraft-Served-By",
    "X-Ringraft-Term",
)  # fmt: skip
SEGMENTS_MAX: Final = 16


def only(headers: Mapping[str, str], names: tuple[str, ...]) -> dict[str, str]:
    """Return the listed headers, one value each."""
    return {name: headers[name] for name in names if name in headers}


def segments(path: str) -> list[str] | None:
    """Return the decoded segments of a raw path, or None if the path is ambiguous."""
    if not path.startswith("/") or not path.isascii() or any(each in path for each in "\\;#\0"):
        return None
    parts = [unquote(part) for part in path[1:].split("/")]
    strange = any(part in ("", ".", "..") or "/" in part or "\\" in part or not part.isprintable() for part in parts)
    if len(parts) > SEGMENTS_MAX or (strange and path != "/"):
        return None
    return parts


def path_parameters(pattern: str, path: str) -> dict[str, str]:
    """Return the decoded parameters of a raw path that fits a route pattern."""
    pairs = zip(pattern[1:].split("/"), segments(path) or (), strict=True)
    return {name.strip("{}"): part for name, part in pairs if name.startswith("{")}


def pattern_fits(pattern: str, parts: list[str]) -> bool:
    """Return True if ``parts`` match a route pattern such as ``/work/item/{id}``."""
    wanted = pattern[1:].split("/")
    return len(wanted) == len(parts) and all(
        each.startswith("{") or each == part for each, part in zip(wanted, parts, strict=True)
    )
