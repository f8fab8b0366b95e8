"""Describes the machine and the commit for recorded results."""

from __future__ import annotations

import os
import platform
import subprocess
from pathlib import Path

import psutil


def commit() -> str:
    """Return the checkout's commit, with ``-dirty`` if tracked files other than results have changed."""
    root = Path(__file__).parent.parent

    def git(*words: str) -> str:
        return subprocess.run(["git", *words], cwd=root, capture_output=True, text=True, check=False).stdout.strip()

    name = git("describe", "--always")
    changed = git("status", "--porcelain", "--untracked-files=no", "--", ":!chaos/results")
    return f"{name}-dirty" if name and changed else name or "unknown"


def machine_line() -> str:
    """Return one line with the machine's cores, memory and kernel, the Python version and the commit."""
    memory_gib = psutil.virtual_memory().total / 2**30
    ours, all_of_them = len(os.sched_getaffinity(0)), os.cpu_count()
    cores = f"{ours} cores" if ours == all_of_them else f"{ours} of {all_of_them} cores"
    return (
        f"{cores}, {memory_gib:.0f} GiB, Linux {platform.release()}, "
        f"Python {platform.python_version()}, commit {commit()}"
    )
