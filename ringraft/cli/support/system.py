"""Refuses the commands that need Linux on other systems. The commands that only talk to a cluster need no check."""

from __future__ import annotations

import sys

from ringraft.cli.support.exits import CommandFailed, ExitCode

SYSTEM_NAMES = {"darwin": "macOS", "win32": "Windows"}


def require_linux(subject: str, next_step: str) -> None:
    """Raise CommandFailed unless this is Linux. ``subject`` is what needs it, such as "a node"."""
    system = sys.platform
    if system != "linux":
        message = f"{subject} needs Linux, and this is {SYSTEM_NAMES.get(system, system)}; {next_step}"
        raise CommandFailed(ExitCode.USAGE, message)


def require_linux_for_local_cluster() -> None:
    require_linux("a local cluster", "run it in a Linux virtual machine, or deploy a cluster: ringraft manual deploy")


def require_linux_for_data_directory(other_way: str = "") -> None:
    next_step = "run this command on the voter's machine"
    require_linux("a voter's data directory", f"{next_step}, or {other_way}" if other_way else next_step)
