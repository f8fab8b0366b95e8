"""Runs one ``WalWorkload`` in a forked process, which starts in milliseconds."""

from __future__ import annotations

import contextlib
import os
import random
import select
import signal
import sys
import time
import traceback
import warnings
from collections.abc import Callable
from pathlib import Path

from chaos.disk.wal_workload import WalWorkload, pipe_emitter
from ringraft.consensus.storage.disk import LOCAL_DISK, Disk, DiskFailed

STEPS = 1_000
"""The default number of operations, which is more than a process performs before it is killed."""
EXIT_DISK_FAILED = 3
"""The exit code after a disk error."""
EXIT_EXCEPTION = 4
"""The exit code after an unexpected exception. The traceback is on stderr."""


class WalProcess:
    """A child process that runs random WAL operations until it is killed or has done ``steps`` of them."""

    def __init__(
        self,
        directory: Path,
        seed: int,
        *,
        steps: int = STEPS,
        disk: Disk = LOCAL_DISK,
        prepare: Callable[[], object] | None = None,
    ) -> None:
        """``prepare`` runs in the child before its first step."""
        self._reads, writes = os.pipe()
        self.output = bytearray()
        sys.stdout.flush()
        sys.stderr.flush()
        with warnings.catch_warnings():
            # A test's process has other threads. The child only writes a WAL of its own, and takes none of their locks.
            warnings.filterwarnings("ignore", r"This process .* is multi-threaded", DeprecationWarning)
            self.pid = os.fork()
        if self.pid == 0:
            os.close(self._reads)
            self._run_child(directory, seed, steps, writes, disk, prepare)
        os.close(writes)

    @staticmethod
    def _run_child(
        directory: Path, seed: int, steps: int, writes: int, disk: Disk, prepare: Callable[[], object] | None
    ) -> None:
        """Run the operations in the child process. Never returns."""
        code = EXIT_EXCEPTION
        workload = None
        try:
            if prepare is not None:
                prepare()
            workload = WalWorkload(directory, random.Random(seed), pipe_emitter(writes), disk)
            workload.steps(steps)
            code = 0
        except DiskFailed:
            if workload is not None:
                workload.assert_stays_failed()
            code = EXIT_DISK_FAILED
        except BaseException:
            traceback.print_exc()
            raise
        finally:
            sys.stderr.flush()
            os._exit(code)

    def read_output(self, until_s: float) -> bool:
        """Collect the output until the monotonic time ``until_s``. Returns True if the process has exited."""
        while (left_s := until_s - time.monotonic()) > 0:
            if select.select([self._reads], [], [], left_s)[0]:
                part = os.read(self._reads, 65536)
                if not part:
                    return True
                self.output += part
        return False

    def kill(self) -> None:
        """Send SIGKILL, unless the process is gone."""
        with contextlib.suppress(ProcessLookupError):
            os.kill(self.pid, signal.SIGKILL)

    def wait(self) -> int:
        """Collect the remaining output and return the exit code, which is negative for a signal."""
        while part := os.read(self._reads, 65536):
            self.output += part
        os.close(self._reads)
        return os.waitstatus_to_exitcode(os.waitpid(self.pid, 0)[1])
