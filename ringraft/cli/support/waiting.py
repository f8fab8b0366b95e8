"""Says on stderr what a command is waiting for, so that a long wait does not look like a hang."""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

from ringraft.base.byte_sizes import format_bytes
from ringraft.cli.support.output import can_draw_bar, echo_err, transfer_bar, wants_document
from ringraft.cli.support.reasons import readable
from ringraft.client.errors import ApiError, needs_upgrade

if TYPE_CHECKING:
    from ringraft.client.waits import Wait

NOTICE_AFTER_S: Final = 5.0
"""A wait is reported once it has lasted this long, which an election rarely does. Reports are as far apart."""
LOOK_S: Final = 0.25
PROGRESS_LINES_MAX: Final = 20
"""For one step of an upload, so that a slow one does not fill a log."""


def _may_be_parsed() -> bool:
    """With ``--json`` a script may parse stderr, where errors are JSON too. Then only a terminal is told."""
    return wants_document() and not sys.stderr.isatty()


@contextmanager
def show_progress(step: str) -> Iterator[Callable[[int, int], None]]:
    """Show a step of an upload as a bar. Where none can be drawn, a long step prints lines."""
    if can_draw_bar():
        with transfer_bar(step) as bar:
            yield bar
        return
    is_silent = _may_be_parsed()
    next_line_s, next_line_bytes = time.monotonic() + NOTICE_AFTER_S, 0

    def print_line(done_bytes: int, total_bytes: int) -> None:
        nonlocal next_line_s, next_line_bytes
        if not is_silent and done_bytes >= next_line_bytes and time.monotonic() >= next_line_s:
            echo_err(f"{step}: {format_bytes(done_bytes)} of {format_bytes(total_bytes)}")
            next_line_s = time.monotonic() + NOTICE_AFTER_S
            next_line_bytes = done_bytes + total_bytes // PROGRESS_LINES_MAX

    yield print_line


def show_outage(line: str) -> None:
    if not _may_be_parsed():
        echo_err(readable(line))


async def report_waits(open_waits: Callable[[], Sequence[Wait]]) -> None:
    """Print each long wait and its cause once, until cancelled."""
    if _may_be_parsed():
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
