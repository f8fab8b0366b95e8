"""Anonymous network namespaces, held by file descriptors so that they disappear with this process."""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import os
import shutil
import subprocess
import threading
from collections.abc import Callable, Iterable

CLONE_NEWNET = 0x40000000
COMMAND_S = 30.0


class NetworkError(Exception):
    """A network namespace operation failed or is unavailable."""


def missing() -> str:
    """Return the reason that network namespaces are unavailable, or ""."""
    if os.geteuid() != 0:
        return "network namespaces need root"
    for command, package in (("ip", "iproute2"), ("nsenter", "util-linux"), ("nft", "nftables")):
        if shutil.which(command) is None:
            return f"network namespaces need the command {command} (package {package})"
    try:
        Namespace().close()
    except NetworkError as error:
        return str(error)
    return ""


class Namespace:
    """One network namespace."""

    def __init__(self) -> None:
        """Create a namespace with only ``lo``, which is down. Raises NetworkError."""
        made: list[int] = []

        def make() -> None:
            # This runs in a temporary thread, so the rest of the process keeps its namespace.
            if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET) == 0:
                made.append(os.open("/proc/thread-self/ns/net", os.O_RDONLY | os.O_CLOEXEC))

        thread = threading.Thread(target=make)
        thread.start()
        thread.join()
        if not made:
            raise NetworkError("cannot create a network namespace: unshare failed; it needs CAP_SYS_ADMIN")
        self._descriptor = made[0]

    @property
    def path(self) -> str:
        """A path to the namespace, valid while this process runs."""
        return f"/proc/{os.getpid()}/fd/{self._descriptor}"

    @property
    def wrapper(self) -> list[str]:
        """The command prefix that runs a command in this namespace."""
        return ["nsenter", f"--net={self.path}", "--"]

    def run(self, *command: str, given: str | None = None) -> str:
        """Run a command in this namespace and return its stdout. Raises NetworkError with its stderr."""
        done = subprocess.run(
            [*self.wrapper, *command], input=given, capture_output=True, text=True, timeout=COMMAND_S, check=False
        )
        if done.returncode != 0:
            raise NetworkError(f"{' '.join(command)}: {done.stderr.strip() or done.returncode}")
        return done.stdout

    async def call(self, *command: str, given: str | None = None) -> str:
        """Call ``run`` in a thread."""
        return await asyncio.to_thread(self.run, *command, given=given)

    def ip(self, lines: Iterable[str]) -> None:
        """Run ``ip -batch`` with these lines."""
        self.run("ip", "-batch", "-", given="\n".join(lines) + "\n")

    def enter(self) -> None:
        """Move this thread, and the threads and processes that it starts later, into this namespace."""
        set_namespace(self._descriptor)

    def do(self, act: Callable[[], None]) -> None:
        """Call ``act`` in a temporary thread in this namespace, and re-raise its OS and namespace errors."""
        failed: list[Exception] = []

        def run() -> None:
            try:
                self.enter()
                act()
            except (OSError, NetworkError) as error:
                failed.append(error)

        thread = threading.Thread(target=run)
        thread.start()
        thread.join()
        for error in failed:
            raise error

    def close(self) -> None:
        """Close the descriptor. The namespace disappears with its last process."""
        with contextlib.suppress(OSError):
            os.close(self._descriptor)


def set_namespace(descriptor: int) -> None:
    """Move this thread into a namespace. Raises NetworkError."""
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.setns(descriptor, CLONE_NEWNET) != 0:
        raise NetworkError(f"setns: {os.strerror(ctypes.get_errno())}")


def own_namespace() -> int:
    """Open this thread's current namespace, in order to return to it later."""
    return os.open("/proc/thread-self/ns/net", os.O_RDONLY | os.O_CLOEXEC)
