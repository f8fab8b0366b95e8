"""Keeps the tests, and every process that they start, away from the user's settings and from the machine.

Each pytest process enters a sandbox before it imports a test:

- a new temporary directory, and a new home directory to work in, so that no host list, context or secret is found;
- an environment without the variables of ringraft, AWS, Slurm, Kubernetes and SSH;
- as root, a private mount namespace, in which tests mount and name namespaces without a trace on the machine.

Control groups have no private form. They are read-only unless pytest runs with ``--host``.
"""

from __future__ import annotations

import contextlib
import ctypes
import fnmatch
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from chaos.live.object_store import find_weed
from chaos.providers import control_plane
from ringraft.config import SYSTEM_DIRECTORY, default_files, isolated_environment
from ringraft.worker.files.scratch import remove_tree

ROOT = Path(__file__).resolve().parents[1]
PRIVATE = {"/run": ("netns", "sshd", "mount"), "/opt": ("ringraft*",)}
"""Directories in which root's tests create entries, with the patterns of those entries."""
HIDDEN_VARIABLES = ("SLURM_", "SSH_", "KUBE")
"""Without its variables and its home, kubectl knows neither a kubeconfig nor a service account."""
READ_ONLY = ("/etc", "/var/lib")
CLONE_NEWNS = 0x20000
MS_RDONLY, MS_REMOUNT, MS_BIND, MS_REC, MS_PRIVATE = 1, 32, 1 << 12, 1 << 14, 1 << 18

home = Path()
"""The home directory, which is also the working directory of the tests and their processes."""
may_create_in_run = False
"""True if ``/run`` is private, or the user allows changes to the machine."""

_libc = ctypes.CDLL(None, use_errno=True)


@contextlib.contextmanager
def entered(*, may_change_host: bool) -> Iterator[None]:
    """Enter the sandbox, except for its working directory: pytest still needs its own to find the tests."""
    global home, may_create_in_run
    may_create_in_run = _enter_mount_namespace(may_change_host) or may_change_host
    if found := [str(path) for path in default_files() if path.is_relative_to(SYSTEM_DIRECTORY)]:
        raise pytest.UsageError(
            f"the tests' nodes would read {', '.join(found)}; move it away, or run the tests as root, which hides it"
        )
    # pytest keeps the directories of the last runs there, for a look at a failure.
    os.environ.setdefault("PYTEST_DEBUG_TEMPROOT", tempfile.gettempdir())
    # The name is short, because the path of a Unix socket has at most 107 bytes. Some tests start programs as nobody.
    top = Path(tempfile.mkdtemp(prefix="rr"))
    top.chmod(0o1777)
    home = top / "home"
    try:
        environment = _environment(top)
        os.environ.clear()
        os.environ.update(environment)
        tempfile.tempdir = None
        yield
    finally:
        remove_tree(top)


def _environment(top: Path) -> dict[str, str]:
    found = {name: value for name, value in isolated_environment(home).items() if not name.startswith(HIDDEN_VARIABLES)}
    # Slurm's commands find an empty configuration in place of the machine's own.
    found |= {"TMPDIR": str(top), "PYTHONPATH": str(ROOT), "SLURM_CONF": os.devnull}
    found["PATH"] = _path_without_shim(found.get("PATH", os.defpath), top)
    # These things in the user's home directory are tools: the S3 server, Kubernetes, and the package index's address.
    if not shutil.which("weed") and (weed := find_weed()):
        found["PATH"] += f"{os.pathsep}{Path(weed).parent}"
    if control_plane.INSTALLED.is_dir():
        found["PATH"] = f"{found['PATH']}{os.pathsep}{control_plane.INSTALLED}"
    user_config = Path(os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config"))
    for path in (user_config / "pip/pip.conf", os.path.expanduser("~/.pip/pip.conf")):
        if os.path.isfile(path):
            found.setdefault("PIP_CONFIG_FILE", str(path))
    # The scripts in bin/ need these two to find their environment.
    if python := os.environ.get("RINGRAFT_PYTHON"):
        found["RINGRAFT_PYTHON"] = os.path.abspath(shutil.which(python) or python)
    if venv := os.environ.get("RINGRAFT_VENV"):
        found["RINGRAFT_VENV"] = os.path.abspath(venv)
    return found


def _path_without_shim(path: str, directory: Path) -> str:
    """Return a PATH on which ``python3`` is the interpreter that it would start in this directory.

    The tests run it hundreds of times, and a version manager's script takes five times as long as Python's own start.
    """
    if (command := shutil.which("python3", path=path)) is None:
        return path
    words = [command, "-c", "import sys; print(sys.executable)"]
    interpreter = Path(subprocess.run(words, cwd=directory, capture_output=True, text=True).stdout.strip() or command)
    return path if interpreter.parent == Path(command).parent else f"{interpreter.parent}{os.pathsep}{path}"


def _enter_mount_namespace(may_change_host: bool) -> bool:
    """Return False without the right to do so. The tests then have no right to mount either."""
    if os.geteuid() != 0 or _libc.unshare(CLONE_NEWNS) != 0:
        return False
    _mount("none", "/", MS_REC | MS_PRIVATE)
    for directory, without in PRIVATE.items():
        if os.path.isdir(directory):
            _replace_with_copy(directory, without)
    for directory in READ_ONLY:
        _mount(directory, directory, MS_BIND | MS_REC)
        _make_read_only(directory)
    if SYSTEM_DIRECTORY.is_dir():
        _mount("tmpfs", str(SYSTEM_DIRECTORY), MS_RDONLY, "tmpfs")
    if not may_change_host:
        for _, target, kind, *_ in map(str.split, Path("/proc/self/mounts").read_text().splitlines()):
            if kind in ("cgroup", "cgroup2") and target.startswith("/sys/fs/cgroup"):
                _make_read_only(target)
    return True


def _replace_with_copy(directory: str, without: tuple[str, ...]) -> None:
    """Cover a directory with one in memory that shows the same entries, except for those that match ``without``.

    An empty one would not do: Python may be in ``/opt``, and the resolver's configuration in ``/run``.
    """
    covered = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        _mount("tmpfs", directory, 0, "tmpfs", "mode=755")
        for name in os.listdir(covered):
            source, target = Path(f"/proc/self/fd/{covered}", name), Path(directory, name)
            if any(fnmatch.fnmatch(name, pattern) for pattern in without):
                continue
            with contextlib.suppress(FileNotFoundError):  # A service has just removed it.
                if source.is_symlink():
                    target.symlink_to(source.readlink())
                else:
                    target.mkdir() if source.is_dir() else target.touch()
                    _mount(str(source), str(target), MS_BIND | MS_REC)
    finally:
        os.close(covered)


def _make_read_only(mount_point: str) -> None:
    # A remount resets the other flags, which a container may forbid. statvfs numbers these three as mount does.
    kept = os.statvfs(mount_point).f_flag & (os.ST_NOSUID | os.ST_NODEV | os.ST_NOEXEC)
    _mount("none", mount_point, MS_REMOUNT | MS_BIND | MS_RDONLY | kept)


def _mount(source: str, target: str, flags: int, kind: str = "", options: str = "") -> None:
    if _libc.mount(os.fsencode(source), os.fsencode(target), kind.encode(), ctypes.c_ulong(flags), options.encode()):
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), target)
