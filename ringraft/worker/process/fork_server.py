"""The launcher: a small, long-lived process that forks and executes the worker's programs.

Forking this process is ten times cheaper than starting an interpreter for each program, and unlike ``posix_spawn`` it
lets the child join a control group and set its parent-death signal. ``launcher.py`` starts it as ``python -I -S
fork_server.py OPEN_FILES LINK_PREFIX…`` with a Unix socket as standard input. It exits when that socket closes.

For each program that runs at the same time, the launcher forks a *parent*, which has its own session and its own socket
to the worker. It starts one program, waits for it, and takes the next unless that one has left a process behind.

So no two programs share a session. A declared executor or a setup leads a new one. A plan's command runs in its
parent's, because ``setsid()`` and ``setpgrp()`` fail in a leader, and ``setsid COMMAND`` would exit at once. The parent
also keeps the session's id from being reused after the command has left it.

It may run as root, so no executor or bundle may influence it. It imports only the standard library, runs in Python's
isolated mode, and receives each program's variables, such as ``LD_PRELOAD``, as data.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import fcntl
import functools
import json
import os
import pwd
import resource
import select
import signal
import socket
import struct
import sys
import termios
from typing import Final, NoReturn, TypedDict

ITEM_FILE: Final = "item.json"
RESULT_FILE: Final = "result.json"
ERROR_FILE: Final = "error.json"
EXIT_FILE: Final = "exit-code"
"""Holds an entry point's exit code. It overrides the interpreter's, whose shutdown may hang or crash."""
PROCESSES_FILE: Final = "cgroup.procs"
"""A process joins a control group by writing 0 to this file."""
CANNOT_EXECUTE: Final = 126
"""The exit code of a shell for a program that it cannot start."""
CANNOT_START: Final = "cannot start "
"""Begins the line that gives the reason."""
PR_SET_PDEATHSIG: Final = 1
PR_SET_CHILD_SUBREAPER: Final = 36
PR_SET_NO_NEW_PRIVS: Final = 38
PR_SET_PTRACER: Final = 0x59616D61
NICE: Final = 5
"""Programs run at a lower priority than the worker, so that a busy machine still renews its leases."""

REQUEST: Final = struct.Struct("=I")
"""The size of the JSON that follows. The program's descriptors 0, 1 and 2 come with it."""
EVENT: Final = struct.Struct("=Bii")
"""One of the three kinds below, the pid or the exit code, and with a pid that of its parent."""
STARTED: Final = 0
EXITED: Final = 1
EXITED_WITH_ORPHANS: Final = 2
"""The program has exited, but its descendants may still be running. Its parent takes no further request."""

_libc: Final = ctypes.CDLL(None, use_errno=True)
_prctl: Final = _libc.prctl if sys.platform.startswith("linux") else None
_unblock_signals: Final = functools.partial(_libc.sigprocmask, int(signal.SIG_SETMASK), bytes(128), None)
"""``signal.pthread_sigmask`` would turn each signal of the old mask into an enum, which copies many pages."""


class SpawnRequest(TypedDict):
    """A program to start. See ``Launcher.spawn``."""

    command: list[str]
    variables: dict[str, str]
    directory: str
    user: str | None
    groups: list[str]
    is_of_plan: bool
    has_terminal: bool


def serve(channel: socket.socket) -> None:
    """Fork a parent for each socket that the worker sends, until it closes ``channel`` or dies."""
    parents: set[int] = set()
    woken, wake = os.pipe()
    os.set_blocking(wake, False)
    signal.set_wakeup_fd(wake, warn_on_full_buffer=False)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    try:
        while True:
            ready = select.select([channel.fileno(), woken], [], [])[0]
            if woken in ready:
                os.read(woken, 4096)
                parents.difference_update(_reap())
            if channel.fileno() in ready:
                if not (descriptors := socket.recv_fds(channel, 1, 1)[1]):
                    return
                with socket.socket(fileno=descriptors[0]) as theirs:
                    parents.update(_fork_parent(theirs, (woken, wake)))
    except ConnectionError:
        return
    finally:
        for pid in parents:
            # A command may have started a process group of its own, as ``timeout`` does.
            for group in (*_children(pid), pid):
                with contextlib.suppress(OSError):
                    os.killpg(group, signal.SIGKILL)


def _fork_parent(channel: socket.socket, unneeded: tuple[int, ...]) -> list[int]:
    """Return the pid of a new parent that serves ``channel``. Without one, its first request is refused."""
    launcher_pid = os.getpid()
    try:
        if pid := os.fork():
            return [pid]
    except OSError as error:
        with contextlib.suppress(EOFError, ConnectionError):
            _refuse(channel, *_next_request(channel), error)
        return []
    try:
        os.setsid()
        set_death_signal(launcher_pid)
        _set(PR_SET_CHILD_SUBREAPER, 1)
        # A command may signal its whole process group.
        signal.pthread_sigmask(signal.SIG_SETMASK, signal.valid_signals())
        signal.set_wakeup_fd(-1)
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        os.dup2(channel.fileno(), 0)
        for descriptor in (channel.detach(), *unneeded):
            os.close(descriptor)
        _run_programs(socket.socket(fileno=0), launcher_pid)
    finally:
        os._exit(0)


def _run_programs(channel: socket.socket, launcher_pid: int) -> None:
    """Run the requested programs in turn, until one leaves a trace. Raises EOFError when the worker is gone."""
    own_pid, niceness = os.getpid(), os.getpriority(os.PRIO_PROCESS, 0)
    while True:
        request, descriptors = _next_request(channel)
        try:
            if not (pid := _fork_to_execute()):
                _become_program(channel, request, descriptors, own_pid, launcher_pid)
        except OSError as error:
            return _refuse(channel, request, descriptors, error)
        for descriptor in descriptors:
            os.close(descriptor)
        while (ended := os.wait())[0] != pid:
            pass  # An adopted orphan.
        # ``renice -g`` reaches this process too, and the next program would inherit that.
        is_clean = not _may_have_orphans() and os.getpriority(os.PRIO_PROCESS, 0) == niceness
        channel.sendall(EVENT.pack(EXITED if is_clean else EXITED_WITH_ORPHANS, os.waitstatus_to_exitcode(ended[1]), 0))
        if not is_clean:
            return None


def _fork_to_execute() -> int:
    """Like ``os.fork``, in a process with one thread. Raises OSError.

    ``os.fork`` would also reset the interpreter's locks and threads, which copies some eighty pages.
    """
    pid: int = _libc.fork()
    if pid < 0:
        raise OSError(number := ctypes.get_errno(), os.strerror(number))
    return pid


def _next_request(channel: socket.socket) -> tuple[SpawnRequest, list[int]]:
    """Read a request and its descriptors. Raises EOFError at the end of the stream."""
    header, descriptors, _, _ = socket.recv_fds(channel, REQUEST.size, 3)
    if len(header) < REQUEST.size:
        raise EOFError
    (size,), body = REQUEST.unpack(header), b""
    while len(body) < size:
        if not (piece := channel.recv(size - len(body))):
            raise EOFError
        body += piece
    return json.loads(body), descriptors


def _refuse(channel: socket.socket, request: SpawnRequest, descriptors: list[int], error: OSError) -> None:
    """Answer a request for which no process could be forked."""
    with contextlib.suppress(OSError):
        os.write(descriptors[2], f"{CANNOT_START}{request['command'][0]}: {error.strerror}\n".encode(errors="replace"))
    for descriptor in descriptors:
        os.close(descriptor)
    channel.sendall(EVENT.pack(EXITED_WITH_ORPHANS, CANNOT_EXECUTE, 0))


def _become_program(
    channel: socket.socket, request: SpawnRequest, descriptors: list[int], parent_pid: int, launcher_pid: int
) -> NoReturn:
    """Execute the program in the forked child. It does as little as possible, because touched pages are copied."""
    command, errors = request["command"], descriptors[2]
    try:
        if not request["is_of_plan"]:
            os.setsid()
        # Reported only now, so that the worker can signal the process group as soon as it knows the pid.
        channel.send(EVENT.pack(STARTED, os.getpid(), parent_pid))
        for target, descriptor in enumerate(descriptors):
            os.dup2(descriptor, target)
            os.close(descriptor)
        errors = 2
        if request["has_terminal"]:
            fcntl.ioctl(0, termios.TIOCSCTTY, 0)
        for group in request["groups"]:
            with open(f"{group}/{PROCESSES_FILE}", "w") as file:
                file.write("0")
        if request["user"]:
            become(request["user"])
        set_death_signal(parent_pid)
        if _prctl is not None:
            # Yama would keep a debugger of ``work exec`` from attaching. Without Yama the call fails, harmlessly.
            _prctl(PR_SET_PTRACER, launcher_pid, 0, 0, 0)
        os.chdir(request["directory"])
        _unblock_signals()
        _execute(command, request["variables"], may_use_shell=not request["is_of_plan"])
    except (OSError, ValueError, KeyError) as error:
        why = str(error)
        if isinstance(error, OSError) and error.filename == command[0]:
            why = _why_not_started(error, command[0])
        os.write(errors, f"{CANNOT_START}{command[0]}: {why}\n".encode(errors="replace"))
    finally:
        os._exit(CANNOT_EXECUTE)


def _reap() -> list[int]:
    """Collect the children and adopted orphans that have exited, and return their pids."""
    pids = []
    with contextlib.suppress(ChildProcessError):
        while pid := os.waitpid(-1, os.WNOHANG)[0]:
            pids.append(pid)
    return pids


def _may_have_orphans() -> bool:
    """Whether a descendant of this process still runs.

    As a subreaper it adopts all orphans, so the worker need not scan all processes.
    """
    try:
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass
    except ChildProcessError:
        return _prctl is None
    return True


def _children(pid: int) -> set[int]:
    """The children of a process's main thread, as far as the system tells."""
    try:
        with open(f"/proc/{pid}/task/{pid}/children", "rb", buffering=0) as file:
            return set(map(int, file.read().split()))
    except OSError:
        return set()


def become(name: str) -> None:
    """Switch permanently to this user, with its supplementary groups, which give access to devices.

    The switch clears the parent-death signal.
    """
    user = pwd.getpwnam(name)
    os.initgroups(name, user.pw_gid)
    os.setgid(user.pw_gid)
    os.setuid(user.pw_uid)


def set_death_signal(parent_pid: int) -> None:
    """Have the kernel kill this process when its parent dies. Exits if the parent is already dead.

    On systems other than Linux, the worker kills leftover processes at its next start.
    """
    _set(PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != parent_pid:
        raise SystemExit("the worker exited before this process started")


def _set(option: int, value: int) -> None:
    if _prctl is not None and _prctl(option, value, 0, 0, 0) != 0:
        raise OSError(ctypes.get_errno(), f"prctl({option}) failed")


def _execute(command: list[str], variables: dict[str, str], *, may_use_shell: bool) -> None:
    """Replace this process. A name without a directory is looked up in the program's own ``PATH``. Raises OSError."""
    path = command[0]
    try:
        if "/" not in path:
            found = (f"{folder or '.'}/{path}" for folder in variables.get("PATH", os.defpath).split(":"))
            path = next((each for each in found if os.access(each, os.X_OK) and not os.path.isdir(each)), "")
        os.execve(path, command, variables)
    except OSError as error:
        if error.errno == errno.ENOEXEC and may_use_shell:
            with open(path, "rb") as file:
                if b"\0" not in file.read(128):  # Otherwise it is a binary for another kind of machine.
                    os.execve("/bin/sh", ["/bin/sh", path, *command[1:]], variables)
        raise OSError(error.errno, error.strerror, command[0]) from None


def _why_not_started(error: OSError, program: str) -> str:
    if error.errno == errno.ENOENT and os.path.isfile(program):
        if "/" in program:
            return "the interpreter in its #! line is missing, or the line ends in CRLF"
        return f"it is not on PATH; write ./{program} for the file in the working directory"
    if error.errno == errno.ENOENT and " " in program:
        return "there is no such program; in a list, separate the arguments with commas"
    return {
        errno.ENOENT: "there is no such program; install it on the worker, or build it in the setup command (--setup)",
        errno.EACCES: "it is not executable; run chmod +x on it, or put its interpreter before it",
        errno.ENOEXEC: "it has no #! line, or was built for another kind of machine",
        errno.E2BIG: "its arguments are too long; pass a file, or in a game {files_dir} instead of {files}",
    }.get(error.errno or 0, str(error.strerror))


def _remove_links(prefix: str) -> None:
    """Remove the symbolic links whose paths start with ``prefix``."""
    with contextlib.suppress(OSError), os.scandir(os.path.dirname(prefix)) as entries:
        for entry in entries:
            if entry.path.startswith(prefix) and entry.is_symlink():
                with contextlib.suppress(OSError):
                    os.unlink(entry.path)


def main(open_files: int, link_prefixes: list[str]) -> None:
    """Set up the limits and signal handling that programs inherit, then start programs at the worker's request."""
    # A service manager may signal every process of the worker. The launcher must outlive the drain that follows.
    signal.pthread_sigmask(signal.SIG_SETMASK, {signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGPIPE})
    # An ignored signal stays ignored across execve. Python ignores SIGPIPE, and nohup ignores SIGHUP.
    for number in signal.valid_signals():
        if signal.getsignal(number) not in (signal.SIG_DFL, None):
            signal.signal(number, signal.SIG_DFL)
    os.nice(NICE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (open_files, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
    _set(PR_SET_NO_NEW_PRIVS, 1)
    _set(PR_SET_CHILD_SUBREAPER, 1)
    serve(socket.socket(fileno=0))
    for prefix in link_prefixes:
        _remove_links(prefix)


if __name__ == "__main__":
    main(int(sys.argv[1]), sys.argv[2:])
