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
from ringraft.worker.reporting.logs import STACK_HEADING

PROCESSES_MAX: Final = 8
PRINT_S: Final = 0.1
"""The time for one process, so that two stacks do not mix, and no SIGTERM cuts one off."""
DELIVERY_S: Final = 1.0
"""The further time for all processes together to be scheduled on a busy machine."""


def printing_processes(pid: int) -> list[psutil.Process]:
    """Return the first processes of a program that handle the signal, parents first. Needs ``/proc``."""
    try:
        program = psutil.Process(pid)
        with_handler = [process for process in (program, *descendants(program)) if _has_signal(process, "SigCgt")]
        return with_handler[:PROCESSES_MAX]
    except psutil.Error:
        return []


async def print_stacks(processes: list[psutil.Process], note: Callable[[str], None]) -> None:
    spare_s = DELIVERY_S
    for process in processes:
        with contextlib.suppress(psutil.Error):
            note(f"{STACK_HEADING}{process.pid} ({process.name()}) before it is stopped:")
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
