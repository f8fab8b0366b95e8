"""Decides whether what a setup made also serves another version of its bundle. All calls block on the disk."""

from __future__ import annotations

import hashlib
import json
import os
import posixpath
import stat
from collections.abc import Mapping
from pathlib import Path
from urllib.parse import unquote, urlsplit

from ringraft.base.bundle import BundleError
from ringraft.worker.executors import Setup
from ringraft.worker.files.workdir import Prepared

Listing = Mapping[str, os.stat_result]


def is_setup_file(name: str, setup: Setup) -> bool:
    return any(f"{name}/".startswith(f"{posixpath.normpath(one)}/") for one in setup.files)


def key_of(setup: Setup, code: Path, unpacked: Listing) -> str | None:
    """A hash of all that the setup depends on. None if it depends on the whole bundle. Raises BundleError."""
    if not setup.files:
        return None
    if missing := [name for name in setup.files if posixpath.normpath(name) not in unpacked]:
        raise BundleError(f"the setup file {missing[0]} is not in the bundle")
    contents = {}
    for name in (name for name in unpacked if is_setup_file(name, setup) and (code / name).is_file()):
        with (code / name).open("rb") as file:
            contents[name] = hashlib.file_digest(file, "sha256").hexdigest(), unpacked[name].st_mode
    described = [setup.command, dict(setup.environment), sorted(setup.secrets), contents]
    return hashlib.sha256(json.dumps(described, sort_keys=True).encode()).hexdigest()


def changed_files(code: Path, unpacked: Listing) -> list[str]:
    """The bundle's files that the setup has changed or removed."""

    def is_same(name: str, before: os.stat_result) -> bool:
        try:
            now = os.lstat(code / name)
        except OSError:
            return False
        return (now.st_ino, now.st_mtime_ns, now.st_mode) == (before.st_ino, before.st_mtime_ns, before.st_mode)

    return [name for name, found in unpacked.items() if not stat.S_ISDIR(found.st_mode) and not is_same(name, found)]


def why_tied(setup: Setup, prepared: Prepared, changed: list[str]) -> str | None:
    """The reason why the setup evidently depends on more than its files, so that reusing it would run old code."""
    if others := [name for name in changed if not is_setup_file(name, setup)]:
        return f"it changed {min(others)}, which is not a setup file"
    root = os.path.realpath(prepared.directory)
    for name in sorted(name for name in prepared.relocated if name.endswith("/direct_url.json")):
        try:
            origin = json.loads((prepared.directory / name).read_bytes())
            source = os.path.relpath(os.path.realpath(unquote(urlsplit(origin["url"]).path)), root)
            is_copy = not origin["dir_info"].get("editable")
        except (OSError, ValueError, KeyError, TypeError, AttributeError):
            continue
        is_made = any(f"{source}/".startswith(f"{top}/") for top in prepared.made)
        if is_copy and not source.startswith("..") and not is_made and not is_setup_file(source, setup):
            return f"it installed a copy of {'the project' if source == '.' else source}; install it as editable (-e)"
    return None
