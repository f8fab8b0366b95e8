"""The directory in which ``game check`` runs. That of a game's last check stays if the check has failed."""

from __future__ import annotations

import contextlib
import fcntl
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

from ringraft.worker.files.scratch import remove_tree
from ringraft.worker.games.scripts import allow_removal


@contextlib.contextmanager
def check_directory(wanted: Path | None, should_stay: Callable[[], bool]) -> Iterator[tuple[Path, str | None]]:
    """Yield ``wanted``, emptied, or else a temporary directory and the reason why ``wanted`` cannot be used.

    The path has no links, because programs report real paths. Only ``wanted`` can stay afterwards.
    """
    with contextlib.ExitStack() as until:
        why_temporary = None
        if wanted is not None:
            try:
                wanted.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
                lock = until.enter_context(wanted.with_name(f"{wanted.name}.lock").open("a"))
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                remove_tree(wanted)
                wanted.mkdir()
            except BlockingIOError:
                why_temporary = "another check of this game is running"
            except OSError as error:
                why_temporary = f"{error}; set XDG_CACHE_HOME to a directory that you can write to"
        if wanted is None or why_temporary is not None:
            temporary = until.enter_context(tempfile.TemporaryDirectory(prefix="game-", ignore_cleanup_errors=True))
            yield Path(temporary).resolve(), why_temporary
            return
        try:
            yield wanted.resolve(), None
        finally:
            if should_stay():
                allow_removal(wanted)
            else:
                remove_tree(wanted)
