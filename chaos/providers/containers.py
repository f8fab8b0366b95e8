"""Runs a Pod's container as a local process, with its own user, mounts, process ids and address.

The machine's own programs stand for the image. Limits of CPU and memory are not enforced.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import stat
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

import psutil

from chaos.live.namespaces import Namespace
from chaos.providers.control_plane import BRIDGE, ControlPlane, program

ROOT: Final = Path(__file__).resolve().parents[2]
IMAGE_PATHS: Final = ("/usr", "/bin", "/sbin", "/lib", "/lib64", "/sys", sys.base_prefix, sys.prefix, str(ROOT))
IMAGE_FILES: Final = ("/etc/alternatives", "/etc/ld.so.cache", "/etc/nsswitch.conf", "/etc/passwd", "/etc/group")
TOOLS: Final = "/opt/tools"
READ_ANY_FILE: Final = ["--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search"]


def missing() -> str:
    return "" if shutil.which("bwrap") else "bwrap is missing (Debian: bubblewrap)"


def _is_image_public() -> bool:
    """Any user can read a real image, but not a checkout that was made in a private directory or under umask 077."""
    return all(os.stat(path).st_mode & stat.S_IROTH for path in (ROOT, __file__, sys.prefix, sys.base_prefix))


class Container:
    """One run of a command."""

    def __init__(self, plane: ControlPlane, address: str, log: Path) -> None:
        self.address, self.log = address, log
        self._plane, self._network = plane, Namespace()
        self._process: subprocess.Popen[bytes] | None = None
        self._first: list[psutil.Process] = []
        """Its first process, once that was seen. It outlives bwrap, which ends with the thread that started it."""
        number = int(address.rpartition(".")[2])
        self._link = f"pod{number}"
        # The hardware address stays the same after a restart, so that no neighbour has an old one.
        peer = f"name eth0 address 02:00:00:00:00:{number:02x} netns {self._network.path}"
        plane.network.ip([f"link add {self._link} type veth peer {peer}", f"link set {self._link} master {BRIDGE} up"])
        self._network.ip(["link set lo up", f"address add {address}/24 dev eth0", "link set eth0 up"])

    def start(
        self, words: Sequence[str], variables: Mapping[str, str], mounts: Mapping[str, Path], user: int, *,
        is_read_only: bool,
    ) -> None:  # fmt: skip
        """``mounts`` has the directory or file for each path in the container."""
        sandbox = ["bwrap", "--unshare-pid", "--as-pid-1", "--die-with-parent", "--cap-add", "ALL", "--chdir", "/"]
        sandbox += ["--proc", "/proc", "--dev", "/dev", "--perms", "1777", "--dir", "/tmp"]
        for target, source in sorted(mounts.items()):
            sandbox += ["--dir", os.path.dirname(target), "--bind", str(source), target]
        for path in (*IMAGE_PATHS, *IMAGE_FILES):
            sandbox += ["--dir", os.path.dirname(path), "--ro-bind-try", path, path]
        sandbox += ["--dir", TOOLS, "--ro-bind", str(program("kubectl")), f"{TOOLS}/kubectl"]
        sandbox += ["--remount-ro", "/"] if is_read_only else []
        as_user = ["setpriv", f"--reuid={user}", f"--regid={user}", "--clear-groups", "--pdeathsig=keep"]
        as_user += [] if _is_image_public() else READ_ANY_FILE
        search_path = f"{Path(sys.executable).parent}:{TOOLS}:/usr/bin:/bin:/usr/sbin"
        with self.log.open("ab") as log:
            self._process = subprocess.Popen(
                [*self._network.wrapper, *sandbox, *as_user, *words],
                stdin=subprocess.DEVNULL, stdout=log, stderr=log, env={"PATH": search_path, **variables},
            )  # fmt: skip

    @property
    def exit_code(self) -> int | None:
        """None while it runs. A signal gives 128 more than its number."""
        self._first = self._first or self.processes()[:1]
        return None if self._process is None else self._process.poll()

    def processes(self) -> list[psutil.Process]:
        """The first is the container's own first process."""
        with contextlib.suppress(psutil.Error):
            if self._process is not None and self._process.poll() is None:
                return psutil.Process(self._process.pid).children(recursive=True)
        return []

    def signal(self, number: signal.Signals) -> None:
        """Signal the first process. All others end with it."""
        for process in self.processes()[:1] or self._first:
            with contextlib.suppress(psutil.Error):
                process.send_signal(number)

    def close(self) -> None:
        if self._process is not None:
            self.signal(signal.SIGKILL)
            self._process.kill()
            self._process.wait()
        self._plane.network.ip([f"link delete {self._link}"])
        self._network.close()
