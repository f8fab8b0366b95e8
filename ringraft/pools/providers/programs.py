"""Runs a provider's own command-line client on the leader."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import tempfile
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from ringraft.pools.providers.base import ProviderError


class NotDone(ProviderError):
    """It is certain that the command changed nothing."""


class Finished(NamedTuple):
    code: int
    output: str
    errors: str


async def run_program(words: Sequence[str], given: str, environment: Mapping[str, str], timeout_s: float) -> Finished:
    """Run a program with ``given`` as its input. Raises TimeoutError, and another OSError if it cannot be started."""
    pipe = asyncio.subprocess.PIPE
    # Not a pipe, because uvloop raises on a write to one whose reader has already exited.
    with tempfile.TemporaryFile() as file:
        file.write(given.encode())
        file.seek(0)
        process = await asyncio.create_subprocess_exec(
            *words, stdin=file, stdout=pipe, stderr=pipe, env=environment, cwd="/", start_new_session=True
        )
    try:
        async with asyncio.timeout(timeout_s):
            output, errors = await process.communicate()
    finally:
        if process.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            await process.wait()
    return Finished(process.returncode or 0, output.decode("utf-8", "replace"), errors.decode("utf-8", "replace"))
