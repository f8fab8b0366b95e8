"""The original name of a stored file, and how it travels in a ``Content-Disposition`` header."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Final
from urllib.parse import quote, unquote

HEADER: Final = "Content-Disposition"
NAME_BYTES_MAX: Final = 255
"""The longest file name that Linux file systems allow."""
OVERFLOW_NAME: Final = "ringraft-artifacts.tar"
"""The artifact that holds the files for which the item's list has no room."""
_ENCODED: Final = re.compile(r"filename\*=UTF-8''([^;\s]+)", re.IGNORECASE)
_PLAIN: Final = re.compile(r'filename=(?:"([^"]*)"|([^;\s]+))', re.IGNORECASE)
_RENAMES: Final = "; rename=true"


@dataclass(frozen=True, slots=True)
class FileName:
    """A name without a directory. A file keeps its first name unless a later one has ``renames``."""

    text: str
    renames: bool = False

    @classmethod
    def of(cls, path: str, *, renames: bool = False) -> FileName | None:
        """The last part of ``path``, made safe to create; None when it has none."""
        text = safe_name(path.rpartition("/")[2])
        return cls(text, renames) if text else None

    @classmethod
    def parse(cls, header: str | None) -> FileName | None:
        """The name in a header's value, if it has one."""
        header = header or ""
        if encoded := _ENCODED.search(header):
            return cls.of(unquote(encoded[1]), renames=header.endswith(_RENAMES))
        plain = _PLAIN.search(header)
        return cls.of(plain[1] or plain[2] or "", renames=header.endswith(_RENAMES)) if plain else None


def name_header(name: FileName | None) -> dict[str, str]:
    """The header that carries ``name``; empty without one."""
    if name is None:
        return {}
    return {HEADER: f"attachment; filename*=UTF-8''{quote(name.text, safe='')}{_RENAMES * name.renames}"}


def safe_name(part: str) -> str:
    """One part of a path as a file name; empty for ``.`` and ``..``. A long name keeps its end, with the extension."""
    text = re.sub("[\x00-\x1f\x7f\ud800-\udfff]", "_", part)
    return "" if text in (".", "..") else text.encode()[-NAME_BYTES_MAX:].decode(errors="ignore")
