"""Runs inside the soak's voters. It lowers the ages and sizes that no setting can, and counts the objects in memory.

A process's resident size changes by megabytes for no lasting reason, which over a few hundred items would hide any
leak. So ``CENSUS`` makes a voter add up the Python objects that it can still reach.
"""

from __future__ import annotations

import asyncio
import functools
import gc
import importlib
import json
import os
import signal
import sys
import time
import traceback
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from types import BuiltinFunctionType, CodeType, FunctionType, ModuleType
from typing import Any, Final

from ringraft.duties.store_upkeep import StoreUpkeep
from ringraft.settings.tree import Range

LOG_FILE_BYTES: Final = 2048
CONSTANTS: Final[dict[str, dict[str, float]]] = {
    "ringraft.duties.store_upkeep": {"IDLE_S": 1.0, "COLLECT_EVERY_S": 1.0, "REPLACED_KEPT_S": 1.0, "ROUND_S": 0.2},
    "ringraft.duties.file_replication": {"COLLECT_EVERY_S": 1.0},
    "ringraft.duties.opener": {"OPEN_MS_MIN": 1000},
    # Output is still forwarded, and fetched at a start. A round in the seconds of folding would bring it back.
    "ringraft.api.app": {"ELO_SYNC_S": 5.0, "OUTPUT_SYNC_S": 86_400.0},
    "ringraft.api.server.visibility.files": {"NOTED_MAX": 16},
    "ringraft.api.server.visibility.receipts": {"REMEMBERED_MAX": 16},
    "ringraft.state.training.exclusions": {"PAGES_SPARE": 0},
    "ringraft.state.cluster.decide.audit": {"AUDIT_MAX": 4},
    "ringraft.archive.blocks": {"RANGE_BITS": 6},
    "ringraft.telemetry.process_log": {"FILE_BYTES_MAX": LOG_FILE_BYTES},
    "ringraft.duties.notify.delivery": {"GATHER_S": 0.2},
    "ringraft.duties.notify.groups": {"QUIET_MS": 1000},
    "ringraft.pools.pacing": {"SEARCH_MS_MIN": 1000, "QUIET_MS": 60_000},
    # The mock answers at once. This is still longer than a request may wait to be sent.
    "ringraft.pools.lifecycle": {"SETTLE_MS": 12_000},
}
REST_S_MAX: Final = 10.0
CENSUS: Final = signal.SIGRTMIN
CENSUS_FILE: Final = "census.json"
"""Beside the data directory: the bytes of the reachable objects, by the class or module that holds them."""
ENTRY_BYTES: Final = {dict: 64, set: 64, list: 8}
"""These keep their capacity when they are emptied, so they are counted by their length."""
CONNECTIONS: Final = (
    "aiohttp.client", "aiohttp.connector", "aiohttp.web_protocol", "aiohttp.web_request", "aiohttp.web_response",
    "aiohttp.web_server", "aiohttp.web_ws", "sqlite3", "uvloop",
)  # fmt: skip
"""The modules whose objects come and go with requests. The run counts open files and tasks instead."""
_CODE: Final = (type, ModuleType, CodeType, BuiltinFunctionType)
_CACHE: Final = type(functools.cache(len))


def prepare() -> None:
    """Called by the fork server."""
    for name, constants in CONSTANTS.items():
        module = importlib.import_module(name)
        for constant, value in constants.items():
            getattr(module, constant)
            setattr(module, constant, value)
    # Ages may be below the least that a user can set.
    convert: Any = importlib.import_module("ringraft.settings.convert")
    schema = convert.number_schema
    convert.number_schema = lambda kind, bounds: schema(kind, bounds and Range(min(0, bounds.least), bounds.most))
    upkeep: Any = StoreUpkeep
    upkeep.run = _with_rests(upkeep.run)
    # Each start of a voter would pack the same release again.
    archives: Any = importlib.import_module("ringraft.release.archives")
    archives.describe = functools.cache(archives.describe)
    archives.describe()
    # As on machines of their own: Ctrl-C reaches only the harness, and Linux gives each session a share of the CPU.
    os.setsid()
    os.register_at_fork(after_in_child=os.setsid)
    signal.signal(CENSUS, lambda *_: _write_census())


def _with_rests(run: Callable[[Any], Awaitable[None]]) -> Callable[[Any], Awaitable[None]]:
    """Backups and collections are due every second, which would leave a slow leader no time for anything else."""

    async def rested(duty: Any) -> None:
        began_s = time.monotonic()
        # The shards of the bucket's index that have changed are listed now, instead of all shards after six hours.
        for index in duty._store.indexes.values():
            index._stale.update(at for at, one in enumerate(index._shards) if one.recent or len(one.rows) != one.count)
        await run(duty)
        await asyncio.sleep(min(REST_S_MAX, time.monotonic() - began_s))

    return rested


def _write_census() -> None:
    """A copy of the process does the counting, so that the voter neither stalls nor changes meanwhile."""
    tasks = [one for one in asyncio.all_tasks() if "RequestHandler" not in getattr(one.get_coro(), "__qualname__", "")]
    if child := os.fork():
        os.waitpid(child, 0)
        return
    try:
        if not os.fork():
            path = Path(sys.argv[sys.argv.index("--data-dir") + 1]).with_name(CENSUS_FILE)
            modules = [vars(one) for name, one in sys.modules.items() if name.partition(".")[0] == "ringraft"]
            found = census([*tasks, *(value for one in modules for value in one.values())])
            path.with_suffix(".new").write_text(json.dumps(found))
            path.with_suffix(".new").rename(path)
    except Exception:  # noqa: BLE001  # the top of a process; the voter's log gets the error
        traceback.print_exc()
    finally:
        os._exit(0)


def census(roots: list[Any]) -> Counter[str]:
    """The bytes that ``roots`` lead to, by the nearest class of ringraft, without bounded caches and connections."""
    gc.disable()
    seen = {id(getattr(one, "__dict__", None)) for one in list(sys.modules.values())}
    found, waiting = Counter[str](), deque((one, "") for one in roots)
    while waiting:
        one, owner = waiting.popleft()
        if id(one) in seen or isinstance(one, _CODE) or _is_bounded(one):
            continue
        seen.add(id(one))
        if str(type(one).__module__).startswith("ringraft."):
            owner = type(one).__name__
        entry_bytes = next((size for kind, size in ENTRY_BYTES.items() if isinstance(one, kind)), None)
        found[owner] += sys.getsizeof(one) if entry_bytes is None else 64 + entry_bytes * len(one)
        waiting.extend((held, owner) for held in _held_by(one))
    gc.enable()
    return found


def _is_bounded(one: Any) -> bool:
    if isinstance(one, _CACHE):
        return one.cache_info().maxsize is not None
    return one.maxlen is not None if isinstance(one, deque) else str(type(one).__module__).startswith(CONNECTIONS)


def _held_by(one: Any) -> Iterator[Any]:
    if isinstance(one, FunctionType):
        yield from one.__closure__ or ()
        return
    yield from gc.get_referents(one)
    if isinstance(one, dict):
        yield from dict.keys(one)  # The collector skips keys that are all strings.
