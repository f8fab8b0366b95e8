"""Runs ``ringraft`` on Linux as if on a Mac, as far as Python can tell.

``python -m tests.cli.laptop.like_macos WORDS`` runs one command. Without words, it imports all of ringraft, and then
forks a command for each JSON list on stdin. It answers each with a JSON list of the exit code, stdout and stderr.

This finds a use of what only Linux has. It cannot show what the kernel or the file systems of macOS do differently.
"""

import ctypes.util  # On "darwin", it would look for functions of the real macOS.
import errno
import importlib
import json
import os
import pkgutil
import re
import resource
import selectors
import shutil
import signal
import sys
import tempfile
import traceback
from pathlib import Path

LINUX_NAMES = {
    "os": r"fdatasync|posix_fa.*|POSIX_FADV_.*|O_(TMPFILE|PATH|DIRECT|NOATIME|RSYNC)|sched_(.et|rr_|param).*|pidfd_open"
    r"|P_PIDFD|waitid|pipe2|.*xattr|XATTR_.*|memfd_create|MFD_.*|eventfd.*|splice|copy_file_range|getrandom|[gs]etres.id"
    r"|unshare|setns|timerfd_.*|RWF_.*",
    "time": r"CLOCK_(BOOTTIME|TAI)|pthread_getcpuclockid",
    "socket": r"TCP_(KEEPIDLE|USER_TIMEOUT|INFO|CORK|DEFER_ACCEPT|QUICKACK|CONGESTION)|SO_(PEERCRED|PASSCRED|MARK)"
    r"|SOCK_(CLOEXEC|NONBLOCK)|AF_(NETLINK|PACKET)|MSG_(MORE|CMSG_CLOEXEC)|SCM_CREDENTIALS",
    "signal": r"SIGRTM..|SIGPWR|SIGPOLL|SIGCLD|sigwaitinfo|sigtimedwait|pidfd_send_signal",
    "select": r"epoll|EPOLL.*",
    "fcntl": r"F_[GS]ETPIPE_SZ|FICLONE.*|F_.*SEAL.*",
    "resource": r"prlimit|RUSAGE_THREAD",
}  # fmt: skip
"""The names of the standard library that macOS lacks with Python 3.11."""
LINUX_FUNCTIONS = re.compile(r"prctl|fallocate|syncfs|inotify_.*|malloc_trim|setfs.id|unshare|mount")
LINUX_METHODS = ("cpu_affinity", "cpu_num", "io_counters", "ionice", "memory_maps", "rlimit")
"""Those of ``psutil.Process``."""
HIDDEN = ("/proc", "/sys", "/dev/shm")
OPEN_FILES = 256
CLONE_NEWNS, MS_BIND, MS_REC, MS_PRIVATE = 0x20000, 1 << 12, 1 << 14, 1 << 18


def hide_directories(place_for_proc):
    """Hide ``HIDDEN``. Return where ``/proc`` can still be read, because psutil needs no such directory on a Mac."""
    libc = ctypes.CDLL(None)
    if libc.unshare(CLONE_NEWNS) == 0 and libc.mount(None, b"/", None, MS_REC | MS_PRIVATE, None) == 0:
        assert libc.mount(b"/proc", os.fsencode(place_for_proc), None, MS_BIND | MS_REC, None) == 0
        for directory in filter(os.path.isdir, HIDDEN):
            assert libc.mount(b"none", directory.encode(), b"tmpfs", 0, b"size=4k,nr_inodes=1") == 0
        return str(place_for_proc)

    def refuse(event, arguments):
        is_read = event in ("open", "os.listdir", "os.scandir")
        if is_read and f"{arguments[0]}/".startswith(tuple(f"{directory}/" for directory in HIDDEN)):
            raise FileNotFoundError(errno.ENOENT, "No such file or directory", arguments[0])

    sys.addaudithook(refuse)
    return "/./proc"


def remove_linux_names():
    for module_name, pattern in LINUX_NAMES.items():
        module = importlib.import_module(module_name)
        for name in dir(module):
            if re.fullmatch(pattern, name):
                delattr(module, name)

    def refuse(event, arguments):
        if event == "ctypes.dlsym" and LINUX_FUNCTIONS.fullmatch(str(arguments[1])):
            raise AttributeError(f"symbol not found: {arguments[1]}")
        if event == "ctypes.dlopen" and ".so." in str(arguments[0]):
            raise OSError(f"no such file: {arguments[0]}")
        if event in ("socket.bind", "socket.connect") and re.match(
            r"b?'\\x00|\('127\.0\.0\.(?!1')", repr(arguments[1])
        ):
            raise OSError(errno.EADDRNOTAVAIL, "macOS has no abstract sockets, and only one loopback address")

    sys.addaudithook(refuse)
    sys.platform = "darwin"


def imitate():
    # These choose compiled code by the system's name when they are imported.
    for name in ("psutil", "numpy", "urllib.request", "uuid", "zoneinfo"):
        importlib.import_module(name)
    psutil = sys.modules["psutil"]
    for name in LINUX_METHODS:
        delattr(psutil.Process, name)
    place_for_proc = Path.home() / "proc"
    place_for_proc.mkdir(exist_ok=True)
    psutil.PROCFS_PATH = hide_directories(place_for_proc)
    remove_linux_names()
    # What the standard library has concluded from those names at its import.
    tempfile._O_TMPFILE_WORKS = shutil._USE_CP_SENDFILE = False
    shutil._copyxattr = lambda *_, **__: None
    os.process_cpu_count = os.cpu_count
    selectors.DefaultSelector = selectors.PollSelector
    resource.setrlimit(resource.RLIMIT_NOFILE, (OPEN_FILES, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))

    from ringraft.worker.process import fork_server

    # The launcher is a new interpreter, which then starts in this file.
    fork_server.__file__ = __file__


def be_launcher():
    remove_linux_names()
    path = Path(__file__).parents[3] / "ringraft/worker/process/fork_server.py"
    exec(compile(path.read_text(), path, "exec"), {"__name__": "__main__"})


def run_forked(words, timeout_s):
    from ringraft.cli.main import _run, ringraft

    with tempfile.TemporaryFile("w+") as out, tempfile.TemporaryFile("w+") as errors:
        if not (pid := os.fork()):
            code = 1
            try:
                for descriptor, source in enumerate((os.open(os.devnull, os.O_RDONLY), out.fileno(), errors.fileno())):
                    os.dup2(source, descriptor)
                signal.alarm(timeout_s)
                sys.argv = ["ringraft", *words]
                code = _run(ringraft, "ringraft")
            except BaseException:  # noqa: BLE001
                traceback.print_exc()
            finally:
                sys.stdout.flush()
                os._exit(code)
        code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        out.seek(0)
        errors.seek(0)
        return code, out.read(), errors.read()


def serve():
    import ringraft
    from tests.waiting import HANG_S

    for module in pkgutil.walk_packages(ringraft.__path__, "ringraft."):
        if not re.search(r"__main__|\.builtin\.", module.name):
            importlib.import_module(module.name)
    for line in sys.stdin:
        print(json.dumps(run_forked(json.loads(line), round(HANG_S))), flush=True)


if __name__ == "__main__":
    if sys.flags.isolated:
        be_launcher()
    else:
        imitate()
        if sys.argv[1:]:
            importlib.import_module("ringraft.cli.main").main()
        serve()
