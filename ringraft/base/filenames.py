"""Encodes and decodes the original name of a stored file in a ``Content-Disposition`` header."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Final
from urllib.parse import quote, unquote

HEADER: Final = "Content-Disposition"
NAME_BYTES_MAX: Final = 255
"""The longest file name that Linux file systems allow."""
OVERFLOW_NAME: Final = "ringraft-artifacts.tar"
"""The name of the archive that holds an item's remaining output files when its artifact list is full."""
PACK_NAME: Final = re.compile(r"ringraft-artifacts-[0-9a-f]{12}\.tar")
"""A job has several such archives, its *packs*. The names in each start at the folder that its own name has."""
_OVERFLOW_FILE: Final = re.compile(r"overflow-[0-9a-f]{16}\.tar")
"""Its name in an attempt's directory, which stores up to release 0.5 have recorded."""
_ENCODED: Final = re.compile(r"filename\*=UTF-8''([^;\s]+)", re.IGNORECASE)
_PLAIN: Final = re.compile(r'filename=(?:"([^"]*)"|([^;\s]+))', re.IGNORECASE)
_RENAMES: Final = "; rename=true"


@dataclass(frozen=True, slots=True)
class FileName:
    """The original name of an uploaded file, without a directory.

    If the file store already has a name for the same content, this one replaces it only if ``renames`` is True.
    """

    text: str
    renames: bool = False

    @classmethod
    def of(cls, path: str, *, renames: bool = False) -> FileName | None:
        """Return the last component of ``path`` as a safe file name, or None if there is no such component."""
        text = safe_name(path.rpartition("/")[2])
        if _OVERFLOW_FILE.fullmatch(text):
            text = OVERFLOW_NAME
        return cls(text, renames) if text else None

    @classmethod
    def parse(cls, header: str | None) -> FileName | None:
        """Return the file name in a ``Content-Disposition`` value, or None."""
        header = header or ""
        if encoded := _ENCODED.search(header):
            return cls.of(unquote(encoded[1]), renames=header.endswith(_RENAMES))
        plain = _PLAIN.search(header)
        return cls.of(plain[1] or plain[2] or "", renames=header.endswith(_RENAMES)) if plain else None


def name_header(name: FileName | None) -> dict[str, str]:
    """Return the ``Content-Disposition`` header for ``name``, or no header if ``name`` is None."""
    if name is None:
        return {}
    return {HEADER: f"attachment; filename*=UTF-8''{quote(name.text, safe='')}{_RENAMES * name.renames}"}


def safe_name(part: str) -> str:
    """Make a path component safe as a file name.

    ``.`` and ``..`` become empty. A long name is cut at the front, which keeps its extension.
    """
    text = re.sub("[\x00-\x1f\x7f\ud800-\udfff]", "_", part)
    return "" if text in (".", "..") else text.encode()[-NAME_BYTES_MAX:].decode(errors="ignore")
