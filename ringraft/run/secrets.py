"""``worker.secrets``: files on a worker whose contents become environment variables of a command."""

from __future__ import annotations

import codecs
import logging
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from ringraft.worker.executors import SecretMissing

logger = logging.getLogger(__name__)

BYTES_MAX: Final = 64 << 10


def read(name: str, path: Path) -> str:
    """Return the text of a secret's file, without a byte order mark and surrounding whitespace. Raises SecretMissing.

    Unlike a token file, this file has no comments and may have several lines, as a PEM key or a JSON credential does.
    """
    where = f"worker.secrets.{name}: {path}"
    try:
        with path.open("rb") as file:
            data = file.read(BYTES_MAX + 1)
    except OSError as error:
        raise SecretMissing(f"{where} cannot be read: {error.strerror}") from None
    if len(data) > BYTES_MAX:
        raise SecretMissing(f"{where} is larger than {BYTES_MAX} bytes, the limit of a secret")
    is_utf16 = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    try:
        value = data.decode("utf-16" if is_utf16 else "utf-8-sig").replace("\r\n", "\n").strip()
    except UnicodeDecodeError:
        value = "\0"
    if "\0" in value:
        raise SecretMissing(f"{where} is not text; save it as UTF-8, or encode a binary secret with base64")
    if not value:
        raise SecretMissing(f"{where} is empty; write the secret into it")
    return value


def usable(files: Mapping[str, Path]) -> dict[str, Path]:
    """Return the secrets whose files can be read now, and log a warning for each of the others.

    The worker advertises only the readable ones, so it gets no item that needs another.
    """
    found = {}
    for name, path in files.items():
        try:
            read(name, path)
        except SecretMissing as error:
            logger.warning(
                "items that need this secret will not run on this worker: %s action=secret_not_offered name=%s",
                error,
                name,
            )
        else:
            found[name] = path
    return found
