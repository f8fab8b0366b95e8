"""The result of one check of ``ringraft doctor``."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace
from enum import StrEnum


class Level(StrEnum):
    """The severity of a check's result. Any ``fail`` makes ``ringraft doctor`` exit with 1."""

    OK = "ok"
    WARN = "warn"
    FAIL = "fail"


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of one doctor check. ``fix`` says what to run or change, and is empty if nothing is wrong."""

    check: str
    subject: str
    level: Level
    observed: str
    fix: str = ""

    def view(self) -> dict[str, str]:
        """Return the finding as JSON. For compatibility, ``observed`` has the key ``saw``, and ``fix`` has ``mend``."""
        return {
            "check": self.check,
            "subject": self.subject,
            "level": self.level.value,
            "saw": self.observed,
            "mend": self.fix,
        }


def ok(check: str, subject: str, observed: str) -> Finding:
    return Finding(check, subject, Level.OK, observed)


def warn(check: str, subject: str, observed: str, fix: str) -> Finding:
    """Return a finding about something that works now but needs attention."""
    return Finding(check, subject, Level.WARN, observed, fix)


def fail(check: str, subject: str, observed: str, fix: str) -> Finding:
    """Return a finding about something that is broken, or about to break."""
    return Finding(check, subject, Level.FAIL, observed, fix)


def merged(findings: Iterable[Finding]) -> list[Finding]:
    """Join the problems that differ only in their subject, so that fifty workers with one fault take one line."""
    groups: dict[object, list[Finding]] = {}
    for one in dict.fromkeys(findings):
        groups.setdefault(one if one.level is Level.OK else replace(one, subject=""), []).append(one)
    return [replace(group[0], subject=", ".join(one.subject for one in group)) for group in groups.values()]
