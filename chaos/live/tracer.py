"""Injects faults into the system calls of a running or stopped process, using strace.

strace counts ``when`` per system call and per thread. A call that fails or kills the process is not executed.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import time
from pathlib import Path

ATTACH_S = 10.0
DETACH_S = 3.0
POLL_S = 0.002
"""The polling interval. strace does not report when it has attached."""
INJECTION_MARKS = ("(INJECTED)", "(DELAYED)")


class TraceError(Exception):
    """strace cannot be used here; the message says why."""


def missing() -> str | None:
    """Return the reason that strace is unavailable, or None."""
    if shutil.which("strace") is None:
        return "system call faults need the command strace (package strace)"
    if os.geteuid() != 0:
        return "system call faults need root, to attach strace to a running process"
    return None


def attach(pid: int, injection: str, out: Path | None = None) -> subprocess.Popen[bytes]:
    """Attach strace to ``pid`` with an injection such as ``fsync:signal=KILL:when=3``, and wait until it is attached.

    With ``out``, the traced calls and their file paths are written to that file.
    """
    call = injection.partition(":")[0]
    command = ["strace", "-f", "-qq", "-y", "-p", str(pid), "-e", f"trace={call}", "-e", f"inject={injection}"]
    tracer = subprocess.Popen(
        [*command, "-o", str(out or os.devnull)], stdin=subprocess.DEVNULL, stderr=subprocess.DEVNULL
    )
    end_s = time.monotonic() + ATTACH_S
    while tracer_of(pid) == 0:
        if tracer.poll() is not None or time.monotonic() > end_s:
            tracer.kill()
            tracer.wait()
            raise TraceError(f"strace did not attach to process {pid}")
        time.sleep(POLL_S)
    return tracer


def detach(tracer: subprocess.Popen[bytes]) -> None:
    """Detach strace, unless it has exited."""
    if tracer.poll() is None:
        tracer.send_signal(signal.SIGTERM)
    try:
        tracer.wait(DETACH_S)
    except subprocess.TimeoutExpired:
        # strace hangs if its process was killed while traced.
        tracer.kill()
        tracer.wait()


def tracer_of(pid: int) -> int:
    """Return the pid that traces ``pid``, or 0. Raises TraceError if the process is gone."""
    try:
        status = Path(f"/proc/{pid}/status").read_text()
    except (FileNotFoundError, ProcessLookupError):
        raise TraceError(f"process {pid} has exited") from None
    return int(next(line.split()[1] for line in status.splitlines() if line.startswith("TracerPid:")))


def is_stopped(pid: int) -> bool:
    """Return whether a signal has stopped the process."""
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "T"


def injected_calls(out: Path) -> list[str]:
    """Return the calls that strace failed or delayed."""
    return [
        line for line in out.read_text("utf-8", "replace").splitlines() if any(word in line for word in INJECTION_MARKS)
    ]
