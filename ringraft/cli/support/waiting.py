"""Says on stderr what a command is waiting for, so that a long wait does not look like a hang."""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

from ringraft.cli.support.output import echo_err, wants_document
from ringraft.cli.support.reasons import readable
from ringraft.client.errors import ApiError, needs_upgrade

if TYPE_CHECKING:
    from ringraft.client.waits import Wait

NOTICE_AFTER_S: Final = 5.0
"""A wait is reported once it has lasted this long, which an election rarely does. Reports are as far apart."""
LOOK_S: Final = 0.25


async def report_waits(open_waits: Callable[[], Sequence[Wait]]) -> None:
    """Print each long wait and its cause once, until cancelled.

    With ``--json`` a script may parse stderr, where errors are JSON too. Then only a terminal is told.
    """
    if wants_document() and not sys.stderr.isatty():
        return
    printed: set[str] = set()
    silent_until_s = 0.0
    while True:
        await asyncio.sleep(LOOK_S)
        waits, now_s = open_waits(), time.monotonic()
        if not waits:
            printed.clear()
        notice = next((_notice(wait) for wait in waits if _is_long(wait, now_s)), None)
        if notice is not None and notice not in printed and now_s >= silent_until_s:
            echo_err(notice)
            printed.add(notice)
            silent_until_s = now_s + NOTICE_AFTER_S


def _is_long(wait: Wait, now_s: float) -> bool:
    """A wait for an upgrade is long from its start, because somebody has to act."""
    return needs_upgrade(wait.failure) or now_s - (wait.poll_ends_s or wait.since_s) >= NOTICE_AFTER_S


def _notice(wait: Wait) -> str:
    if wait.failure is None:
        return f"waiting for {wait.subject}"
    cause = wait.failure.detail if isinstance(wait.failure, ApiError) else str(wait.failure)
    return f"waiting, and trying again: {readable(cause)}"
