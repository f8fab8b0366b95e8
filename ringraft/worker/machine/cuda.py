"""Tries CUDA on a GPU in a new process, as an item's program would. NVML can answer while CUDA does not work."""

from __future__ import annotations

import asyncio
import contextlib
import signal
import subprocess
import sys
from typing import Final

from ringraft.worker.inherited import inherited
from ringraft.worker.machine import cuda_program

ANSWER_S: Final = 60.0
END_S: Final = 1.0
AT_ONCE: Final = 8
REASON_CHARS_MAX: Final = 200
HANGS: Final = "the call hangs"


class Cuda:
    """Runs ``cuda_program``. A GPU gets no further process while an earlier one hangs in the kernel."""

    def __init__(self) -> None:
        self._killed: dict[str, asyncio.subprocess.Process] = {}
        self._turns = asyncio.Semaphore(AT_ONCE)

    async def fault(self, gpu_id: str, *, with_memory: bool, wanted_bytes: int = 0) -> str | None:
        """Why CUDA does not work on the GPU with this id, or None.

        Without ``with_memory`` it takes nothing from a program that runs there, and causes no load. With it,
        it must get ``wanted_bytes``.
        """
        if gpu_id in self._killed and self._killed[gpu_id].returncode is None:
            return HANGS
        arguments = ["-I", "-S", cuda_program.__file__]
        if with_memory:
            arguments += [cuda_program.WITH_MEMORY, str(wanted_bytes)]
        async with self._turns:
            try:
                process = await asyncio.create_subprocess_exec(
                    sys.executable,
                    *arguments,
                    stdin=subprocess.DEVNULL,
                    stdout=subprocess.DEVNULL,
                    stderr=subprocess.PIPE,
                    env=inherited() | {"CUDA_VISIBLE_DEVICES": gpu_id},
                    start_new_session=True,
                )
            except OSError as error:
                return f"the test cannot start: {error.strerror}"
            return await self._outcome(gpu_id, process)

    async def _outcome(self, gpu_id: str, process: asyncio.subprocess.Process) -> str | None:
        try:
            async with asyncio.timeout(ANSWER_S):
                _, said = await process.communicate()
        except TimeoutError:
            return HANGS
        finally:
            if process.returncode is None:
                self._killed[gpu_id] = process
                with contextlib.suppress(ProcessLookupError, TimeoutError):
                    process.kill()
                    await asyncio.wait_for(process.communicate(), END_S)
        code = process.returncode or 0
        if code < 0:
            return f"the test has crashed ({signal.strsignal(-code)})"
        last_line = said.decode(errors="replace").strip().rpartition("\n")[2][:REASON_CHARS_MAX]
        return (last_line or f"the test exits with {code}") if code else None
