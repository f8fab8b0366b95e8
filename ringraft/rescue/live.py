"""Makes a backup of a running voter, without blocking its event loop."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncGenerator, Callable

import ringraft
from ringraft.archive.store import Archive
from ringraft.base.clock import SystemClock
from ringraft.base.cluster_id import full_id
from ringraft.rescue.backup import FORMAT_VERSION, Head, Writer
from ringraft.state.commands import founding_id
from ringraft.state.machine import StateMachine

SLICE_S = 0.004
"""The longest time for which a backup may block the event loop without a pause."""
PAUSE_S = 0.004
"""The pause between two time slices."""
PAGE_ROWS = 100


async def backup_frames(
    state: Callable[[], StateMachine], archive: Archive | None, cluster_id: str, node_id: str
) -> AsyncGenerator[bytes, None]:
    """Yield a backup: the state as it is at the first frame, and the items that were archived by then."""
    upto = await archive.newest_row() if archive is not None else 0
    machine = state()
    writer = Writer()
    chunks = machine.snapshot()
    yield writer.head(
        Head(
            format_version=FORMAT_VERSION,
            program_version=ringraft.__version__,
            cluster_id=full_id(cluster_id, founding_id(machine.tables.formation_id)),
            node_id=node_id,
            index=machine.index,
            log_ms=machine.log_ms,
            wall_ms=machine.wall_ms,
            made_wall_ms=SystemClock().wall_ms(),
            generation=machine.epoch.generation,
            term=machine.epoch.number,
            digest=machine.digest(),
            items=len(machine.tables.items),
            has_archive=archive is not None,
        )
    )
    slice_end_s = time.monotonic() + SLICE_S
    for chunk in chunks:
        yield writer.state(chunk)
        if time.monotonic() >= slice_end_s:
            await asyncio.sleep(PAUSE_S)
            slice_end_s = time.monotonic() + SLICE_S
    after = 0
    while archive is not None and after < upto:
        rows, after = await archive.page(after, upto, PAGE_ROWS)
        if rows:
            yield writer.archive(rows)
    yield writer.end()
