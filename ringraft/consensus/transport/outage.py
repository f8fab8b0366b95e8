"""Notices the end of a network outage sooner than a pending TCP connection does.

TCP repeats a lost connection request only after a second. A voter that waited for that would be missing from the
majority if another one failed meanwhile.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress

ATTEMPT_EVERY_S = 0.2


async def has_recovered(host: str, port: int) -> bool:
    """Start a connection attempt every ``ATTEMPT_EVERY_S`` until one ends. Return whether it overtook the first.

    ``host`` is an IP address, so that an outage does not fill the resolver's threads. The caller limits the time.
    """
    attempts: list[asyncio.Task[None]] = []
    try:
        while not any(attempt.done() for attempt in attempts):
            attempts.append(asyncio.create_task(_try_port(host, port)))
            await asyncio.wait(attempts, timeout=ATTEMPT_EVERY_S, return_when=asyncio.FIRST_COMPLETED)
        return not attempts[0].done()
    finally:
        for attempt in attempts:
            attempt.cancel()


async def _try_port(host: str, port: int) -> None:
    """Return when the port accepts or refuses a connection."""
    with suppress(OSError):
        transport, _ = await asyncio.get_running_loop().create_connection(asyncio.Protocol, host, port)
        transport.close()
