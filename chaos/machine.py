"""The machine and commit on which a run is recorded."""

from __future__ import annotations

import os
import platform
import subprocess
from pathlib import Path

import psutil


def commit() -> str:
    """The checkout's commit, marked when the work tree differs from it in more than results."""
    root = Path(__file__).parent.parent

    def git(*words: str) -> str:
        return subprocess.run(["git", *words], cwd=root, capture_output=True, text=True, check=False).stdout.strip()

    name = git("describe", "--always")
    changed = git("status", "--porcelain", "--untracked-files=no", "--", ":!bench/results", ":!chaos/results")
    return f"{name}-dirty" if name and changed else name or "unknown"


def machine_line() -> str:
    """Cores, memory, kernel, interpreter, commit."""
    memory_gib = psutil.virtual_memory().total / 2**30
    ours, all_of_them = len(os.sched_getaffinity(0)), os.cpu_count()
    cores = f"{ours} cores" if ours == all_of_them else f"{ours} of {all_of_them} cores"
    return (
        f"{cores}, {memory_gib:.0f} GiB, Linux {platform.release()}, "
        f"Python {platform.python_version()}, commit {commit()}"
    )
