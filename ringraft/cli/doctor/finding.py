"""What an examination found: what was looked at, what was seen, and what to do about it."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum


class Level(StrEnum):
    """How bad it is; ``fail`` ends the command with 1."""

    OK = "ok"
    WARN = "warn"
    FAIL = "fail"


@dataclass(frozen=True, slots=True)
class Finding:
    """One line of ``ringraft doctor``. ``mend`` says what to type or change; empty where nothing is wrong."""

    check: str
    subject: str
    level: Level
    saw: str
    mend: str = ""

    def view(self) -> dict[str, str]:
        """As JSON shows it."""
        return {
            "check": self.check,
            "subject": self.subject,
            "level": self.level.value,
            "saw": self.saw,
            "mend": self.mend,
        }


def ok(check: str, subject: str, saw: str) -> Finding:
    """Nothing to do."""
    return Finding(check, subject, Level.OK, saw)


def warn(check: str, subject: str, saw: str, mend: str) -> Finding:
    """Works, and will not for ever."""
    return Finding(check, subject, Level.WARN, saw, mend)


def fail(check: str, subject: str, saw: str, mend: str) -> Finding:
    """Broken, or about to be."""
    return Finding(check, subject, Level.FAIL, saw, mend)
