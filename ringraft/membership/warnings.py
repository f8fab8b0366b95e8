"""Deduplicates warnings that would repeat with every heartbeat."""

from __future__ import annotations

import logging
from typing import Any

SUBJECTS_MAX = 4096


class DedupedWarnings:
    """Logs a warning when a subject's message changes, and logs repeats at DEBUG."""

    def __init__(self) -> None:
        self._logged: dict[str, tuple[Any, ...]] = {}

    def log(self, logger: logging.Logger, subject: str, text: str, *arguments: Any) -> None:
        is_new = self._logged.get(subject) != arguments
        if len(self._logged) >= SUBJECTS_MAX:
            self._logged.clear()
        self._logged[subject] = arguments
        logger.log(logging.WARNING if is_new else logging.DEBUG, text, *arguments)

    def forget(self, subject: str) -> None:
        """Forget a subject, so that its next message is a warning again."""
        self._logged.pop(subject, None)
