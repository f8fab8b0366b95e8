"""Texts that are never shown, and those of them that a file holds."""

from __future__ import annotations

import logging
import time
from pathlib import Path

from ringraft.base.credentials import CredentialError, read_credentials

log = logging.getLogger(__name__)

SECRETS_MAX = 2
"""Lines of ``auth.secret_file``: the one in use, and another that is taken too while it is changed."""

LOOK_S = 1.0
"""How often a secret's file is looked at, when the secret is used."""


class Secret:
    """A text that is never shown: not in logs, not in tracebacks, not by ``/admin/config``.

    ``others`` are as good as it when somebody shows them, and never shown themselves: a secret is changed on one
    node after the other.
    """

    __slots__ = ("_others", "_text")

    def __init__(self, text: str, *others: str) -> None:
        self._text = text
        self._others = others

    def reveal(self) -> str:
        """The text itself, for signing and for the Authorization header."""
        return self._text

    def keys(self) -> tuple[str, ...]:
        """What is taken from others; the first is the one to show and to sign with."""
        return (self.reveal(), *self._others)

    def __repr__(self) -> str:
        return "Secret(…)"

    __str__ = __repr__

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Secret) and (other._text, other._others) == (self._text, self._others)

    def __hash__(self) -> int:
        return hash(self._text)


class FileSecret(Secret):
    """One that a file holds: another in its place is used from then on, without a restart."""

    __slots__ = ("_looked_s", "_path", "_refused", "_seen")

    def __init__(self, text: str, path: Path) -> None:
        super().__init__(text)
        self._path = path
        self._seen = self._mark()
        self._refused: tuple[int, int, int] | None = None
        self._looked_s = time.monotonic()

    def reveal(self) -> str:
        """As ``Secret.reveal``. A file that does not hold exactly one credential changes nothing."""
        now_s = time.monotonic()
        if now_s - self._looked_s >= LOOK_S:
            self._looked_s = now_s
            seen = self._mark()
            if seen is not None and seen != self._seen:
                self._take(seen)
        return self._text

    def _mark(self) -> tuple[int, int, int] | None:
        try:
            found = self._path.stat()
        except OSError:
            return None
        return found.st_mtime_ns, found.st_ino, found.st_size

    def _take(self, seen: tuple[int, int, int]) -> None:
        try:
            text = one_token(read_credentials(self._path))
        except CredentialError as error:
            if seen != self._refused:
                log.warning("%s %s; the old token stays in use action=secret_kept", self._path, error)
            self._refused = seen
            return
        self._text, self._seen = text, seen
        log.info("another secret is in the file and used from now on action=secret_read path=%s", self._path)


def cluster_secret(lines: list[str]) -> Secret:
    """The cluster secret that these credentials make. Raises CredentialError."""
    if len(lines) > SECRETS_MAX:
        raise CredentialError(
            f"must hold one line, or {SECRETS_MAX} while it is changed, not {len(lines)}; start comments with #"
        )
    return Secret(*lines)


def one_token(lines: list[str]) -> str:
    """The only one of these credentials. Raises CredentialError."""
    if len(lines) > 1:
        raise CredentialError(f"must hold one line with a token, not {len(lines)}; start comments with #")
    return lines[0]
