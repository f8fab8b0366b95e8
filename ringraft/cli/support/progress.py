"""Progress bars for bytes. They are drawn on stderr, and only on a terminal."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from rich.progress import BarColumn, DownloadColumn, Progress, TextColumn, TransferSpeedColumn

from ringraft.cli.support.output import chatter_console, plain


def byte_progress() -> Progress:
    """A display with a description, a bar, the bytes done and the speed of each task."""
    columns = (TextColumn("{task.description}", markup=False), BarColumn(), DownloadColumn(), TransferSpeedColumn())
    return Progress(*columns, console=chatter_console(), transient=True, disable=not chatter_console().is_terminal)


@contextmanager
def transfer_bar(description: str) -> Iterator[Callable[[int, int], None]]:
    """One bar, as the ``progress`` argument of the client's file methods."""
    with byte_progress() as progress:
        task = progress.add_task(plain(description), total=None)
        yield lambda done, total: progress.update(task, completed=done, total=total)
