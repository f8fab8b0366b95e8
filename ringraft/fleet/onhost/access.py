"""Opens the prefix to the other account that needs it: the systemd unit's dynamic user, or ``worker.user``.

The prefix is created closed to others. They get to pass through it and to read the releases. Logs, uploads and secrets
stay closed, and the node itself opens the parts of ``data`` that programs use.
"""

from __future__ import annotations

import os
import pwd
import stat
from pathlib import Path
from typing import Any

from ringraft.fleet.onhost.prefix import SECRETS, Prefix


def open_prefix(here: Prefix, params: dict[str, Any]) -> dict[str, Any]:
    """Set the modes. ``closed`` lists the directories above the prefix that ``user`` cannot pass through."""
    # Close first, so that nothing is exposed in between. A unit's own user must read the settings in ``etc``.
    modes = {"logs": 0o700, "incoming": 0o700, "fleet": 0o700, "etc": 0o755 if params["has_unit"] else 0o700}
    for name in SECRETS:
        if (here.etc / name).is_file():
            (here.etc / name).chmod(0o600)
    for name, mode in modes.items():
        (here.prefix / name).mkdir(exist_ok=True)
        (here.prefix / name).chmod(mode)
    for directory, _, names in os.walk(here.releases):
        _add_mode(Path(directory), 0o055)
        for path in (Path(directory, name) for name in names):
            _add_mode(path, 0o055 if path.lstat().st_mode & stat.S_IXUSR else 0o044)
    _add_mode(here.prefix, 0o011)
    return {"closed": closed_above(here.prefix, params["user"])}


def closed_above(directory: Path, user: str | None) -> list[str]:
    """Return the directories above ``directory`` that ``user``, or any other user for None, cannot pass through."""
    return [str(path) for path in reversed(directory.resolve().parents) if not _may_pass(path, user)]


def _add_mode(path: Path, bits: int) -> None:
    mode = path.lstat().st_mode
    if not stat.S_ISLNK(mode) and mode & bits != bits:
        path.chmod(stat.S_IMODE(mode) | bits)


def _may_pass(directory: Path, user: str | None) -> bool:
    info, bit = directory.stat(), stat.S_IXOTH
    try:
        account = pwd.getpwnam(user or "")
    except KeyError:
        return bool(info.st_mode & bit)
    if info.st_uid == account.pw_uid:
        bit = stat.S_IXUSR
    elif info.st_gid in os.getgrouplist(account.pw_name, account.pw_gid):
        bit = stat.S_IXGRP
    return bool(info.st_mode & bit)
