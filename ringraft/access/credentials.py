"""Reads secrets and tokens: one credential per line. Comments and blank lines are skipped.

This module uses only the standard library, because it is copied to hosts as part of the fleet's on-host program.
"""

from __future__ import annotations

import re
from pathlib import Path

CREDENTIAL_CHARS_MAX = 4096
FILE_BYTES_MAX = 64 * 1024
BOM = "\ufeff"

COMMENT = re.compile(r"#|(//|/\*|--|<!--|;|%|::|REM\b)(.*\s|\W*$)|[-=*_~]{3,}$")
"""Matches a line that starts with ``#``, a comment in another common syntax, or a separator such as ``-----``.

A marker other than ``#`` counts only if the rest of the line has white space, or has no letter or digit. The reason is
that a random base64 secret may start with ``//``.
"""
ANNOTATED = re.compile(r"((?:rrt|whsec)_\S+)\s+#.*")
"""Matches a token or webhook secret followed by a comment. A cluster secret may contain `` #``, so it is never cut."""


class CredentialError(ValueError):
    """There is no usable credential. The message is written to follow a file name, and never quotes the content."""


def parse_credentials(text: str) -> list[str]:
    """Return the credentials in a file's text, in order. Raises CredentialError if there is none or one is invalid."""
    credentials = []
    has_comment = False
    for number, raw in enumerate(re.split(r"\r\n|\r|\n", text), 1):
        # Concatenated files have a byte order mark at the start of later lines too.
        line = raw.strip().lstrip(BOM).strip()
        if COMMENT.match(line):
            has_comment = True
        elif line:
            annotated = ANNOTATED.fullmatch(line)
            credentials.append(_checked(annotated[1] if annotated else line, number))
    if not credentials and has_comment:
        raise CredentialError(
            "holds no credential, only comments (a line that starts with # is a comment); "
            "put the secret or token on a line of its own"
        )
    if not credentials:
        raise CredentialError("holds no credential, it is empty; put the secret or token on a line of its own")
    return credentials


def _checked(line: str, number: int) -> str:
    if len(line) > CREDENTIAL_CHARS_MAX:
        raise CredentialError(f"has {len(line)} characters in line {number}; the limit is {CREDENTIAL_CHARS_MAX}")
    if not line.isprintable():
        raise CredentialError(f"has a character in line {number} that is not printable UTF-8; type that line again")
    return line


def parse_value(value: str) -> list[str]:
    """Return the credentials in a flag, variable or argument. The value may be a whole file: ``$(cat secret)``.

    A single word is always a credential, even if it starts with a comment marker. Raises CredentialError.
    """
    words = value.lstrip(BOM).split()
    return [_checked(words[0], 1)] if len(words) == 1 else parse_credentials(value)


def read_credentials(path: Path) -> list[str]:
    """Return the credentials in a file, in order. Raises CredentialError if there is none or one is invalid."""
    try:
        with path.open("rb") as file:
            raw = file.read(FILE_BYTES_MAX + 1)
    except FileNotFoundError:
        raise CredentialError("is missing: no such file") from None
    except OSError as error:
        raise CredentialError(f"cannot be read: {error.strerror or error}") from None
    if len(raw) > FILE_BYTES_MAX:
        raise CredentialError(f"is larger than {FILE_BYTES_MAX} bytes; name the file that holds the secret or token")
    try:
        return parse_credentials(raw.decode("utf-8-sig"))
    except UnicodeDecodeError:
        raise CredentialError("is not UTF-8; save it as UTF-8") from None
