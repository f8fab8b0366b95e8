"""The user that the programs of work run as, where ``worker.user`` names another than the worker's own.

Such a program can read what its item names and write what is its own; the rest of the data directory is closed to it.
And what it hands over must be its own: else a link in its directory would have the worker read, with all the rights
that the worker has, what the program may not.
"""

from __future__ import annotations

import os
import pwd
import stat
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

PASSAGE = 0o710
"""Who is of the folder's group may go through it, and sees nothing in it."""


class NoSuchUser(Exception):
    """Nobody can run work as that user; the message says why."""


@dataclass(frozen=True, slots=True)
class User:
    """Somebody on this machine."""

    name: str
    uid: int
    gid: int
    home: str

    @classmethod
    def find(cls, name: str) -> User:
        """The user ``name``. Raises NoSuchUser for one as whom this process cannot or must not start programs."""
        try:
            found = pwd.getpwnam(name)
        except KeyError:
            raise NoSuchUser(f"worker.user {name}: this machine has no such user; useradd --system {name}") from None
        if found.pw_uid == 0:
            raise NoSuchUser(f"worker.user {name}: this one may everything; name another, or leave it out")
        if os.geteuid() != 0:
            raise NoSuchUser(f"worker.user {name}: only a worker that runs as root can start programs as another user")
        return cls(name, found.pw_uid, found.pw_gid, found.pw_dir)

    def let_in(self, data_dir: Path, ways: Iterable[str]) -> None:
        """Let it pass through the data directory to the folders ``ways`` there; what else lies there is closed."""
        for path in data_dir.iterdir():
            if path.name in ways:
                self.let_through(path)
            elif not path.is_symlink():
                path.chmod(stat.S_IMODE(path.stat().st_mode) & 0o700)
        self.let_through(data_dir)

    def let_through(self, folder: Path) -> None:
        """Let it reach what it knows to lie in there."""
        os.chown(folder, -1, self.gid)
        folder.chmod(PASSAGE)

    def let_read(self, file: Path) -> None:
        """Let it read a file of the store; one that is not there is its program's affair."""
        if file.is_file():
            self.let_through(file.parent)
            os.chown(file, -1, self.gid)

    def give(self, folder: Path) -> None:
        """Make a folder and what lies in it its own."""
        for path in (*folder.iterdir(), folder):
            os.chown(path, self.uid, self.gid, follow_symlinks=False)


def owner(folder: Path) -> int | None:
    """Whose the files are that a program may leave in its own ``folder``; None where it runs as the worker itself."""
    uid = folder.stat().st_uid
    return None if uid == os.geteuid() else uid
