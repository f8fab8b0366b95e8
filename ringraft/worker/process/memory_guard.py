"""Kills the program that outgrows the machine, on a worker whose items have no control groups.

The kernel would act a moment later, and in a container on cgroup v2 it would kill the worker and all items too. As in
a kubelet's eviction, the victim is the program that is furthest above what its item has asked for.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import psutil

from ringraft.worker.machine import container
from ringraft.worker.machine.resources import GIB
from ringraft.worker.process.launcher import Child, Launcher
from ringraft.worker.process.memory_use import held_bytes, shared_file_bytes

logger = logging.getLogger(__name__)

RESERVE_SHARE: Final = 0.03
RESERVE_BYTES_MIN, RESERVE_BYTES_MAX = 128 << 20, 2 * GIB
"""The guard acts when less than this share of the memory is available, within these bounds."""
GROWTH_BYTES_PER_S: Final = 4 * GIB
"""The guard looks again before programs that grow this fast could reach the reserve."""
POLL_S_MIN, POLL_S_MAX = 0.02, 2.0
PROGRAMS_SHARE_MIN: Final = 0.25
"""If all programs together hold less of the memory, something else has filled it."""
SHARED_MEMORY: Final = Path("/dev/shm")
EXIT_S: Final = 10.0
"""How long a killed program may take to free its memory, before another is chosen."""


async def guard_memory(launcher: Launcher) -> None:
    """Watch the memory until cancelled."""
    while True:
        memory = container.memory()
        reserve_bytes = min(max(RESERVE_BYTES_MIN, RESERVE_SHARE * memory.total), RESERVE_BYTES_MAX)
        spare_bytes = memory.available - reserve_bytes
        if spare_bytes <= 0:
            spare_bytes += container.free_swap_bytes()
        if spare_bytes > 0:
            await asyncio.sleep(min(max(POLL_S_MIN, spare_bytes / GROWTH_BYTES_PER_S), POLL_S_MAX))
        else:
            await _kill_one(launcher.children(), memory.total)


async def _kill_one(children: Sequence[Child], total_bytes: int) -> None:
    sizes = await asyncio.to_thread(_used_bytes, children)
    if any(child.code is not None and size > RESERVE_BYTES_MIN for child, size in sizes.items()):
        return  # Its exit may have freed enough.
    if sum(sizes.values()) < PROGRAMS_SHARE_MIN * total_bytes:
        return await asyncio.sleep(POLL_S_MAX)
    victim = max(sizes, key=lambda child: sizes[child] - child.requested_gb * GIB)
    victim.oom_message = (
        f"the worker killed the program for lack of memory; it used {sizes[victim] / GIB:.3g} of the machine's "
        f"{total_bytes / GIB:.3g} GiB, so give the item its memory_gb, or use a larger machine"
    )
    victim.kill()
    logger.warning("%s action=out_of_memory pid=%s", victim.oom_message, victim.pid)
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(EXIT_S):
            await victim.exited.wait()
            # Its children, such as the program that a script has started, may free their memory later.
            while container.memory().available < sizes[victim] / 2:  # noqa: ASYNC110
                await asyncio.sleep(POLL_S_MIN)


def _used_bytes(children: Sequence[Child]) -> dict[Child, int]:
    """Closed files in ``/dev/shm`` name no owner, so they count for each program that can have written them."""
    processes = {child: list(child.processes()) for child in children}
    closed_bytes = shutil.disk_usage(SHARED_MEMORY).used if SHARED_MEMORY.is_dir() else 0
    closed_bytes = max(0, closed_bytes - shared_file_bytes([one for own in processes.values() for one in own]))
    return {
        child: held_bytes(own) + (min(closed_bytes, _not_stored_bytes(own)) if closed_bytes else 0)
        for child, own in processes.items()
    }


def _not_stored_bytes(processes: Sequence[psutil.Process]) -> int:
    """What the processes, and those that they have waited for, have written to something other than a disk."""
    total_bytes = 0
    for process in processes:
        with contextlib.suppress(psutil.Error):
            counters = process.io_counters()
            total_bytes += max(0, counters.write_chars - counters.write_bytes)
    return total_bytes
