"""Installs the packages of the hash-pinned locks with pip, into an environment that need not have pip."""

from __future__ import annotations

import os
import shutil
from collections.abc import Sequence
from pathlib import Path

from ringraft.fleet.onhost.prefix import OUTPUT_CHARS, Refused, free_bytes, run

PIP_S = 1800
FROM_SOURCE = "pysyncobj"
"""The locked packages without a wheel. They need no compiler. ``bin/environment.py`` has the same."""
LOCKS: dict[str, tuple[str, ...]] = {"build.txt": (), "run.txt": ("--no-binary", FROM_SOURCE, "--no-build-isolation")}
"""The locks in order, with pip's options. Packages without a wheel are built with the tools of the first."""


def install_lock(python: Path, pip: Path, lock: Path, options: Sequence[str], *, remedy: str) -> None:
    """Install a lock with the package ``pip``. ``remedy`` is for a host without an index. Raises Refused."""
    command = [str(python), "-I", str(pip), "install", "--quiet", "--disable-pip-version-check", "--no-input"]
    command += ["--no-cache-dir", "--require-hashes", "--no-deps", "--only-binary", ":all:"]
    code, output = run([*command, *options, "--requirement", str(lock)], PIP_S)
    if code:
        full = "No space left" in output or free_bytes(python.parent)[0] < 1024 * 1024
        raise Refused("disk_full" if full else "install", pip_fault(output, remedy))


def pip_fault(output: str, remedy: str) -> str:
    """Return pip's errors without its warnings, with ``remedy`` if it reached no package index."""
    errors = output[max(0, output.find("ERROR: ")) :].replace("ERROR: ", "").strip()[-OUTPUT_CHARS:]
    # pip prints this for each failed connection.
    is_cut_off = "Retrying (" in output
    return f"pip: {errors}" + (f"; the host reaches no package index: {remedy}" if is_cut_off else "")


def link_or_copy(source: str, target: str) -> None:
    """Hard-link a file, or else copy it. pip replaces files and never writes into them, so sharing is safe."""
    try:
        os.link(source, target)
    except OSError:
        shutil.copy2(source, target)
