"""Authorises code in a cluster that has no secret, such as the one of ``ringraft dev``.

Without a secret no request proves who sent it, and neither does the log. The proof is a file instead: a bundle may be
registered and run only if a directory that just the cluster's owner can write holds a file named by its SHA-256.
"""

from __future__ import annotations

import os
import stat
from pathlib import Path


def approve(directory: Path, sha256: str) -> None:
    """Allow a bundle. Raises OSError."""
    (directory / sha256).touch()


def refusal(directory: Path, sha256: str) -> str | None:
    """Why a bundle may not be used, or None."""
    fault = directory_fault(directory)
    if fault is None and not (directory / sha256).is_file():
        return (
            "this cluster has no secret, so only the user who started it can add code: run `ringraft game add` or "
            f"`ringraft run` as that user, or have that user create the file {directory / sha256}"
        )
    return fault


def directory_fault(directory: Path) -> str | None:
    """Why the files in a directory prove nothing, or None."""
    try:
        found = directory.lstat()
    except OSError as error:
        return f"auth.approved_bundles_dir {directory} cannot be read: {error.strerror}"
    if not stat.S_ISDIR(found.st_mode) or found.st_uid != os.geteuid() or found.st_mode & 0o022:
        return f"auth.approved_bundles_dir {directory} must be a directory of this user that nobody else can write"
    return None
