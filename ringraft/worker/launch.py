"""The first code in an item's process: ``python launch.py [--variables FD] DIRECTORY PARENT_PID USER [GROUP]…``.

It joins the control groups, sets the parent-death signal, resets the state inherited from the worker and from Python,
and executes the declared command. ``entry.py`` starts the same way.

It may start as root, so no executor or bundle may influence it. It imports only the standard library, runs in Python's
isolated mode, and reads the command's variables, such as ``LD_PRELOAD``, as JSON from the descriptor FD.
"""

from __future__ import annotations

import ctypes
import errno
import json
import os
import pwd
import resource
import signal
import sys
from pathlib import Path
from typing import Any, Final

ITEM_FILE: Final = "item.json"
RESULT_FILE: Final = "result.json"
ERROR_FILE: Final = "error.json"
SIGNAL_FILE: Final = "signal"
"""Written by an entry point that runs a command as its child: the number of the signal that ended the command."""
EXIT_FILE: Final = "exit-code"
"""Holds an entry point's exit code. It overrides the interpreter's, whose shutdown may hang or crash."""
PROCESSES_FILE: Final = "cgroup.procs"
"""A process joins a control group by writing 0 to this file."""
VARIABLES_OPTION: Final = "--variables"
CANNOT_EXECUTE: Final = 126
"""The exit code of a shell for a program that it cannot start."""
PR_SET_PDEATHSIG: Final = 1
PR_SET_NO_NEW_PRIVS: Final = 38
NICE: Final = 5
"""Programs run at a lower priority than the worker, so that a busy machine still renews its leases."""


def main(arguments: list[str]) -> int:
    """Execute the item's command. Returns an exit code only if that fails."""
    variables: dict[str, str] | None = None
    if arguments[0] == VARIABLES_OPTION:
        with open(int(arguments[1]), "rb") as file:
            variables = json.load(file)
        arguments = arguments[2:]
    command = enter(arguments)["command"]
    # Python ignores these two at its start, and a signal stays ignored across execve.
    for number in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(number, signal.SIG_DFL)
    try:
        execute(command, variables)
    except OSError as error:
        lacks_interpreter = error.errno == errno.ENOENT and os.path.exists(command[0])
        why = "the interpreter in its #! line is missing, or the line ends in CRLF" if lacks_interpreter else None
        print(f"cannot start {command[0]}: {why or error.strerror}", file=sys.stderr)
    return CANNOT_EXECUTE


def enter(arguments: list[str]) -> dict[str, Any]:
    """Set up this process for an item, as USER unless that is empty. Returns the contents of the item file."""
    directory, parent_pid, name, groups = Path(arguments[0]), int(arguments[1]), arguments[2], arguments[3:]
    for group in groups:
        (Path(group) / PROCESSES_FILE).write_text("0")
    if name:
        # Switch before reading anything, because the user's other programs can modify the directory. Switching also
        # clears the parent-death signal, so it must come first.
        become(name)
    bind_to_worker(parent_pid)
    reset_signals()
    os.nice(NICE)
    item: dict[str, Any] = json.loads((directory / ITEM_FILE).read_bytes())
    if "open_files" in item:
        resource.setrlimit(resource.RLIMIT_NOFILE, (item["open_files"], resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
    return item


def become(name: str) -> None:
    """Switch permanently to this user, with its supplementary groups, which give access to devices."""
    user = pwd.getpwnam(name)
    os.fchown(sys.stdout.fileno(), user.pw_uid, user.pw_gid)  # or the program cannot open /dev/stdout
    os.initgroups(name, user.pw_gid)
    os.setgid(user.pw_gid)
    os.setuid(user.pw_uid)


def bind_to_worker(parent_pid: int) -> None:
    """Have the kernel kill this process when the worker dies, and forbid it to gain privileges.

    Both settings survive execve. The second one disables sudo and other setuid programs. On systems other than Linux,
    the worker kills leftover processes at its next start.
    """
    if not sys.platform.startswith("linux"):
        return
    libc = ctypes.CDLL(None, use_errno=True)
    for option, value in ((PR_SET_PDEATHSIG, int(signal.SIGKILL)), (PR_SET_NO_NEW_PRIVS, 1)):
        if libc.prctl(option, value, 0, 0, 0) != 0:
            raise OSError(ctypes.get_errno(), f"prctl({option}) failed")
    if os.getppid() != parent_pid:
        raise SystemExit("the worker exited before this process started")


def reset_signals() -> None:
    """Handle signals as a Python started from a terminal does.

    A worker under ``nohup`` ignores SIGHUP, and one that a script started with ``&`` ignores SIGINT and SIGQUIT.
    """
    for number in signal.valid_signals() - {signal.SIGPIPE, signal.SIGXFSZ}:
        if signal.getsignal(number) is signal.SIG_IGN:
            signal.signal(number, signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())


def execute(command: list[str], variables: dict[str, str] | None) -> None:
    """Replace this process. A script without a ``#!`` line is given to ``sh``, as a shell does. Raises OSError."""
    try:
        if variables is None:
            os.execv(command[0], command)
        os.execve(command[0], command, variables)
    except OSError as error:
        if error.errno != errno.ENOEXEC:
            raise
        with open(command[0], "rb") as file:
            if b"\0" in file.read(128):  # a binary for another kind of machine
                raise
        execute(["/bin/sh", *command], variables)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
