"""The memory that a program's processes hold, as a container's limit counts it.

The resident and the proportional set size (RSS, PSS) both count a mapped dataset, which the kernel can drop. They miss
the pages of shared memory that a process has not touched, such as the batches that a data loader has prepared.
"""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Final

import psutil

BLOCK_BYTES: Final = 512
SIZE_LINE: Final = re.compile(r"^(\w+):\s+(\d+) kB$", re.MULTILINE)


def held_bytes(processes: Sequence[psutil.Process]) -> int:
    """Pages that several of the processes share count once. Blocks."""
    private_bytes = shared_bytes = 0
    for process in processes:
        with contextlib.suppress(psutil.Error):
            private, shared = _resident_bytes(process, may_share=len(processes) > 1)
            private_bytes, shared_bytes = private_bytes + private, shared_bytes + shared
    return private_bytes + max(shared_bytes, shared_file_bytes(processes))


def shared_file_bytes(processes: Sequence[psutil.Process]) -> int:
    """The size of the files in memory that the processes have open or mapped. Blocks."""
    mounts = {f"{mount.mountpoint}/": mount.fstype for mount in psutil.disk_partitions(all=True)} | {"/memfd:": "tmpfs"}
    prefixes = tuple(prefix for prefix, kind in mounts.items() if kind == "tmpfs")

    def is_in_memory(path: str) -> bool:
        """A disk may be mounted below a tmpfs."""
        return path.startswith(prefixes) and mounts[max(filter(path.startswith, mounts), key=len)] == "tmpfs"

    blocks = {}
    for process in processes:
        with contextlib.suppress(OSError):
            for path in _files(process.pid, is_in_memory):
                with contextlib.suppress(OSError):
                    status = os.stat(path)
                    blocks[status.st_dev, status.st_ino] = status.st_blocks
    return BLOCK_BYTES * sum(blocks.values())


def _files(pid: int, is_wanted: Callable[[str], bool]) -> Iterator[str]:
    for descriptor in os.listdir(f"/proc/{pid}/fd"):
        link = f"/proc/{pid}/fd/{descriptor}"
        with contextlib.suppress(OSError):
            if is_wanted(os.readlink(link)):
                yield link
    mappings = os.fsdecode(Path(f"/proc/{pid}/maps").read_bytes()).splitlines()
    yield from filter(is_wanted, {line.split(maxsplit=5)[-1] for line in mappings})


def _resident_bytes(process: psutil.Process, *, may_share: bool) -> tuple[int, int]:
    """A process's part of anonymous memory, with swap, and of shared memory. Only Linux tells them from files.

    The proportional sizes are slow to read, and a lone process does not need them.
    """
    file, names = "status", ("RssAnon", "VmSwap", "RssShmem")
    if may_share:
        file, names = "smaps_rollup", ("Pss_Anon", "SwapPss", "Pss_Shmem")
    try:
        sizes = dict(SIZE_LINE.findall(Path(f"/proc/{process.pid}/{file}").read_text(errors="replace")))
        anonymous, swapped, shared = (1024 * int(sizes[name]) for name in names)
    except (OSError, KeyError):
        return process.memory_info().rss, 0
    return anonymous + swapped, shared
