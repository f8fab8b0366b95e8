"""Notices a job that got a checkpoint and has started over: it saves a new state without having read the old one.

Where the kernel does not report reads, nothing is noticed. All calls block.
"""

from __future__ import annotations

import contextlib
import os
import stat
from pathlib import Path
from typing import Final

import psutil

from ringraft.worker.files.checkpoint_choice import state_files
from ringraft.worker.files.checkpoint_files import Tree
from ringraft.worker.files.opened import IN_ACCESS, IN_CLOSE_NOWRITE, OpenedFiles

NAME: Final = "checkpoint"
STATE_SHARE: Final = 0.5
"""A new state has a file of this share of the largest restored one. A program writes its settings before it loads."""


class Resumption:
    """Watches the restored files of a checkpoint, until the program has read one or has saved a new state."""

    def __init__(self, directory: Path, restored: Tree) -> None:
        self._directory = directory
        self._restored = {
            name: entry for name, entry in state_files(restored).items() if stat.S_ISREG(entry.mode) and entry.size
        }
        self._reads: OpenedFiles | None = None

    def watch(self) -> None:
        """Begin to watch. Call it again after the worker has read the files itself."""
        self.close()
        # An open is no read: a program that starts over writes into the old files.
        self._reads = OpenedFiles(IN_ACCESS | IN_CLOSE_NOWRITE)
        paths = [path for name in self._restored if (path := self._directory / name).exists()]
        self._reads.watch({NAME: paths}, None)

    def has_started_over(self, tree: Tree, pid: int | None) -> bool | None:
        """Judge the program by its directory's present ``tree``. None means that it may still load or start over."""
        if self._reads is None or self._reads.verdicts([NAME])[NAME] is not False or self._is_mapped(pid):
            return False
        state_bytes = STATE_SHARE * max(entry.size for entry in self._restored.values())
        for name, entry in state_files(tree).items():
            is_new = name not in self._restored or entry.modified_ns != self._restored[name].modified_ns
            if is_new and entry.size >= state_bytes:
                return True
        return None

    def _is_mapped(self, pid: int | None) -> bool:
        """The kernel reports no read of a file that is mapped into memory, as by safetensors, until it is unmapped."""
        if pid is None:
            return False
        root = os.path.realpath(self._directory) + os.sep
        with contextlib.suppress(psutil.Error):
            leader = psutil.Process(pid)
            for process in (leader, *leader.children(recursive=True)):
                with contextlib.suppress(OSError):
                    if os.fsencode(root) in Path(f"/proc/{process.pid}/maps").read_bytes():
                        return True
        return False

    def close(self) -> None:
        if self._reads is not None:
            self._reads.close()
