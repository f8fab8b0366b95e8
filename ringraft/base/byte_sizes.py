"""Words numbers of bytes, and bounds the setting ``data.file_bytes_max``."""

from __future__ import annotations

from typing import Final

UNITS: Final = ("B", "KiB", "MiB", "GiB", "TiB")
LOWEST_FILE_LIMIT_BYTES: Final = 1 << 20
"""Every cluster takes a file of this size, so a client need not ask."""
HIGHEST_FILE_LIMIT_BYTES: Final = 1 << 40
"""No cluster takes a larger file, which bounds the parts of an upload to the object store."""


def format_bytes(count: float) -> str:
    """Format a number of bytes: ``12 KiB``."""
    for unit in UNITS[:-1]:
        if count < 1024:
            return f"{count:.3g} {unit}" if count < 100 else f"{count:.0f} {unit}"
        count /= 1024
    return f"{count:.3g} {UNITS[-1]}"
