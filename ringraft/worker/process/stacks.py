"""Has a program's Python processes print their stacks, before it is ended as hung.

``pythonpath/sitecustomize.py`` handles the signal in C, so this works while native code holds the GIL. A process
without a handler ignores SIGURG.
"""

from __future__ import annotations

import asyncio
import contextlib
import signal
from collections.abc import Callable
from pathlib import Path
from typing import Final

import psutil

from ringraft.worker.process.tree import descendants

PROCESSES_MAX: Final = 8
PRINT_S: Final = 0.1
"""The time for one process, so that two stacks do not mix, and no SIGTERM cuts one off."""
DELIVERY_S: Final = 1.0
"""The further time for all processes together to be scheduled on a busy machine."""
NO_HANDLER: Final = (
    "ringraft: this Python cannot print its stack, as when a job replaces PYTHONPATH; start its code with: "
    "import faulthandler, signal; faulthandler.register(signal.SIGURG)"
)


def printing_processes(pid: int, note: Callable[[str], None]) -> list[psutil.Process]:
    """Return the first processes of a program that handle the signal, parents first. Needs ``/proc``.

    If a Python program has none, ``note`` gets the advice for its next run.
    """
    try:
        program = psutil.Process(pid)
        processes = (program, *descendants(program))
        with_handler = [process for process in processes if _has_signal(process, "SigCgt")]
        if not with_handler and any(process.name().startswith("python") for process in processes):
            note(NO_HANDLER)
        return with_handler[:PROCESSES_MAX]
    except psutil.Error:
        return []


async def print_stacks(processes: list[psutil.Process], note: Callable[[str], None]) -> None:
    spare_s = DELIVERY_S
    for process in processes:
        with contextlib.suppress(psutil.Error):
            note(f"ringraft: the stack of process {process.pid} ({process.name()}) before it is stopped:")
            process.send_signal(signal.SIGURG)
            while spare_s > 0 and _has_signal(process, "ShdPnd"):
                spare_s -= PRINT_S
                await asyncio.sleep(PRINT_S)
            await asyncio.sleep(PRINT_S)


def _has_signal(process: psutil.Process, mask: str) -> bool:
    """Return whether one of the masks in a process's status has the signal."""
    try:
        status = Path(f"/proc/{process.pid}/status").read_text(errors="replace")
        return bool(int(status.partition(f"\n{mask}:")[2].split()[0], 16) >> (signal.SIGURG - 1) & 1)
    except (OSError, ValueError, IndexError):
        return False
