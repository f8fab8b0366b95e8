"""What the commands do on other systems than Linux.

Nodes, and the commands that write a voter's data directory, are refused. All others must also work on macOS, which
``tests/cli/laptop`` checks.
"""

from __future__ import annotations

import contextlib
import sys

from ringraft.cli.support.exits import CommandFailed, ExitCode

SYSTEM_NAMES = {"darwin": "macOS", "win32": "Windows"}
OPEN_FILES = 10_240
"""macOS gives a shell 256, and lets a process raise that to this many."""


def other_system() -> str | None:
    """Return the name of this system, or None if it is Linux."""
    return None if sys.platform == "linux" else SYSTEM_NAMES.get(sys.platform, sys.platform)


def prepare_system() -> None:
    """Allow enough open files for a connection to each machine of a fleet. Raises CommandFailed on Windows."""
    if other_system() == "Windows":
        raise CommandFailed(ExitCode.USAGE, "Windows is not supported; use the Windows Subsystem for Linux")
    if other_system() is not None:
        import resource

        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        wanted = OPEN_FILES if hard == resource.RLIM_INFINITY else min(hard, OPEN_FILES)
        if soft != resource.RLIM_INFINITY and soft < wanted:
            with contextlib.suppress(OSError, ValueError):
                resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))


def require_linux(subject: str, next_step: str) -> None:
    """Raise CommandFailed unless this is Linux. ``subject`` is what needs it, such as "a node"."""
    if (system := other_system()) is not None:
        raise CommandFailed(ExitCode.USAGE, f"{subject} needs Linux, and this is {system}; {next_step}")


def require_linux_for_local_cluster() -> None:
    require_linux("a local cluster", "run it in a Linux virtual machine, or deploy a cluster: ringraft manual deploy")


def require_linux_for_data_directory(other_way: str = "") -> None:
    next_step = "run this command on the voter's machine"
    require_linux("a voter's data directory", f"{next_step}, or {other_way}" if other_way else next_step)
