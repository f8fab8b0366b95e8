"""``--watch``: repeats a command, and redraws its output in place on a terminal."""

from __future__ import annotations

import io
import shutil
import sys
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import nullcontext, redirect_stderr, redirect_stdout
from functools import partial, wraps
from typing import Any

import click

from ringraft.cli.support.connect import Target
from ringraft.cli.support.output import echo_err, is_terminal, stdout_console, wants_document
from ringraft.client import ClientError

EVERY_S = 2.0
HOME, CLEAR_LINE, CLEAR_BELOW = "\x1b[H", "\x1b[K", "\x1b[J"

Body = Callable[..., Coroutine[Any, Any, int | None]]


def watchable(function: Body) -> Body:
    """Add ``--watch`` to a read-only command. Watching continues through request errors, until Ctrl-C."""

    @wraps(function)
    async def run(*target: Target, watch: bool, every: float, **given: Any) -> int | None:
        refresh = partial(function, *target, **given)
        if not watch:
            return await refresh()
        import asyncio

        in_place = is_terminal() and not wants_document()
        with stdout_console().screen() if in_place else nullcontext():
            while True:
                if in_place:
                    sys.stdout.write(await _frame(refresh))
                    sys.stdout.flush()
                else:
                    await _refresh(refresh)
                await asyncio.sleep(every)

    every = click.option(
        "--every", type=click.FloatRange(0.2, 3600), default=EVERY_S, show_default=True, metavar="S",
        help="Seconds between refreshes with --watch.",
    )  # fmt: skip
    return click.option("--watch", is_flag=True, help="Refresh the output until Ctrl-C.")(every(run))


async def _refresh(refresh: Callable[[], Awaitable[int | None]]) -> None:
    try:
        await refresh()
    except ClientError as error:
        echo_err(str(error))


class _Frame(io.StringIO):
    """Buffers the output of one refresh. ``isatty`` is true, because the buffer is then written to a terminal."""

    def isatty(self) -> bool:
        return True


async def _frame(refresh: Callable[[], Awaitable[int | None]]) -> str:
    frame = _Frame()
    with redirect_stdout(frame), redirect_stderr(frame):
        await _refresh(refresh)
    lines = frame.getvalue().splitlines()[: shutil.get_terminal_size().lines]
    return HOME + "\n".join(line + CLEAR_LINE for line in lines) + CLEAR_BELOW
