"""Runs programs as the user named in ``worker.user``.

Such a program can read its item's inputs and write to its own directories. The rest of the data directory is closed to
it. The worker accepts only files that this user owns. Otherwise a link could make the worker read, with its own
privileges, a file that the program may not read.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import pwd
import stat
from collections.abc import Iterable, Iterator
from contextvars import ContextVar
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO, Final

from ringraft.data.store import open_plain

TRAVERSE_ONLY = 0o710
"""The directory's group may traverse it but not list it."""
_LIBC: Final = ctypes.CDLL(None)
_ACTING_UID: Final[ContextVar[int | None]] = ContextVar("acting_uid", default=None)


class NoSuchUser(Exception):
    """Programs cannot run as the configured user. The message gives the reason."""


@dataclass(frozen=True, slots=True)
class User:
    """A user account on this machine."""

    name: str
    uid: int
    gid: int
    home: str

    @classmethod
    def find(cls, name: str) -> User:
        """Look up a user. Raises NoSuchUser if this process cannot or must not start programs as that user."""
        try:
            account = pwd.getpwnam(name)
        except KeyError:
            raise NoSuchUser(
                f"worker.user {name}: this machine has no such user; run useradd --system {name}"
            ) from None
        if account.pw_uid == 0:
            raise NoSuchUser(f"worker.user {name}: this user is root; name another user, or remove the setting")
        if os.geteuid() != 0:
            raise NoSuchUser(f"worker.user {name}: only a worker that runs as root can start programs as another user")
        return cls(name, account.pw_uid, account.pw_gid, account.pw_dir)

    def grant_data_dir(self, data_dir: Path, allowed: Iterable[str]) -> None:
        """Let the user traverse ``data_dir`` and its subdirectories ``allowed``, and close all other entries to it."""
        for path in data_dir.iterdir():
            if path.name in allowed:
                self.grant_traverse(path)
            elif not path.is_symlink():
                path.chmod(stat.S_IMODE(path.stat().st_mode) & 0o700)
        self.grant_traverse(data_dir)

    def grant_traverse(self, folder: Path) -> None:
        """Let the user open known paths inside ``folder``."""
        os.chown(folder, -1, self.gid)
        folder.chmod(TRAVERSE_ONLY)

    def grant_read(self, file: Path) -> None:
        """Let the user read a file in the store. A missing file is ignored."""
        if file.is_file():
            self.grant_traverse(file.parent)
            os.chown(file, -1, self.gid)

    def chown_entries(self, folder: Path) -> None:
        """Make the user the owner of ``folder`` and its direct entries."""
        for path in (*folder.iterdir(), folder):
            os.chown(path, self.uid, self.gid, follow_symlinks=False)


def owner(folder: Path) -> int | None:
    """The uid that must own the files which a program leaves in ``folder``. None if it runs as the worker's user."""
    uid = folder.stat().st_uid
    return None if uid == os.geteuid() else uid


@contextlib.contextmanager
def acting_as(user: User | None) -> Iterator[None]:
    """Give this thread the file permissions of ``user``, so that no link of a program leads further than it may go.

    Other threads keep the worker's permissions. Raises OSError.
    """
    if user is None:
        yield
        return
    if os.getgroups():
        os.setgroups([])  # All threads share these groups. Root needs none, and programs get their user's.
    acting = _ACTING_UID.set(user.uid)
    try:
        _LIBC.setfsgid(user.gid)
        _LIBC.setfsuid(user.uid)
        # These calls report no error. Each returns the previous value.
        if (_LIBC.setfsgid(user.gid) % 2**32, _LIBC.setfsuid(user.uid) % 2**32) != (user.gid, user.uid):
            raise OSError(f"the worker may not act as worker.user {user.name}; give it CAP_SETUID and CAP_SETGID")
        yield
    finally:
        _LIBC.setfsuid(os.geteuid())
        _LIBC.setfsgid(os.getegid())
        _ACTING_UID.reset(acting)


def open_own(path: Path) -> BinaryIO:
    """Open a regular file that a program wrote. Within ``acting_as``, it must be that user's. Raises NoSuchFile."""
    return open_plain(Path(os.path.realpath(path)), _ACTING_UID.get())
