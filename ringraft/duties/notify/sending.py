"""Runs ``apprise_process``, with a time limit. The URL goes through a pipe, so it is in no process list."""

from __future__ import annotations

import asyncio
import json
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from ringraft.config import inherited_environment

PROGRAM: Final = str(Path(__file__).with_name("apprise_process.py"))
SEND_S: Final = 60.0

Part = tuple[str, str, str]
"""(title, text, link)."""


class NotSent(Exception):
    """The URL cannot be used, or its receiver did not accept the message. The text holds no credential."""


async def check(url: str, limit_s: float) -> str:
    """Return the URL with its credentials masked. Sends nothing. Raises NotSent and TimeoutError."""
    return await _run({"url": url, "parts": []}, limit_s)


async def send(
    url: str, parts: Sequence[Part], kind: str = "info", limit_s: float = SEND_S, *, is_stuck: bool = False
) -> None:
    """Send one message. ``kind`` is ``info``, ``success`` or ``failure``. Raises NotSent.

    A message that the service refuses is sent in shorter forms. With ``is_stuck`` that is so after any failure.
    """
    try:
        await _run({"url": url, "parts": parts, "kind": kind, "is_stuck": is_stuck}, limit_s)
    except TimeoutError:
        raise NotSent("the server did not answer in time") from None


async def _run(request: dict[str, object], limit_s: float) -> str:
    pipe, nowhere = asyncio.subprocess.PIPE, asyncio.subprocess.DEVNULL
    # Like every other client in ringraft, it connects directly.
    direct = {name: value for name, value in inherited_environment().items() if not name.lower().endswith("_proxy")}
    try:
        process = await asyncio.create_subprocess_exec(
            sys.executable,
            "-PWignore",
            PROGRAM,
            stdin=pipe,
            stdout=pipe,
            stderr=nowhere,
            env=direct,
            start_new_session=True,
        )
    except OSError as error:
        raise NotSent(f"the leader cannot start Apprise: {error.strerror}") from None
    assert process.stdin is not None
    assert process.stdout is not None
    try:
        process.stdin.write(json.dumps(request).encode() + b"\n")
        async with asyncio.timeout(limit_s):
            line = await process.stdout.readline()
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        process.stdin.close()
        await process.wait()
    if not line.startswith(b"{"):
        raise NotSent("Apprise failed on the leader: check the URL, and that the package apprise is installed there")
    answer: dict[str, str] = json.loads(line)
    if "error" in answer:
        raise NotSent(answer["error"])
    return answer["masked"]
