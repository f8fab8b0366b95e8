"""The log's entries as people look at them."""

from __future__ import annotations

import asyncio
from typing import Final

from ringraft.consensus.base import Logged
from ringraft.consensus.core.log import CHANGE, ENTRY, RaftLog
from ringraft.state.encoding.codec import decode_entry

READ_BYTES_MAX: Final = 4 * 1024 * 1024
"""The most bytes of entries that one call decodes. The first entry is always returned."""
ON_LOOP_BYTES_MAX: Final = 32 * 1024
"""Larger entries are decoded in a thread, because a full entry takes longer than a heartbeat interval."""


async def read_log(log: RaftLog, first: int, limit: int) -> list[Logged]:
    """Decode up to ``limit`` entries from ``first`` on, within ``READ_BYTES_MAX``."""
    found: list[Logged] = []
    size = 0
    for command, index, term in log.entries(first, limit):
        size += len(command)
        if found and size > READ_BYTES_MAX:
            break
        entry = None
        if command[:1] in (ENTRY, CHANGE):
            if len(command) > ON_LOOP_BYTES_MAX:
                entry = await asyncio.to_thread(decode_entry, command[1:])
            else:
                entry = decode_entry(command[1:])
                await asyncio.sleep(0)
        found.append(Logged(index, term, len(command), entry))
    return found
