"""The store workload: the checkpoint workload on a cluster whose object store keeps failing in different ways.

Besides that workload's rules, no voter may still report a failure once the store works again.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections.abc import Iterator, Mapping
from pathlib import Path

import aiohttp

from chaos.checkers.history import Violation
from chaos.live import object_store
from chaos.live.object_store import FAULTS, FaultyProxy
from chaos.workloads.checkpoints import POLL_S, Checkpoints
from chaos.workloads.context import WorkloadContext

FAULT_S = (1.0, 4.0)
HEALTHY_S = (3.0, 6.0)
CLEARED_S = 90.0
"""Longer than a voter shows another node's failed upload."""


class FailingStore(Checkpoints):
    """Breaks and heals the store while the items run."""

    PREFIX = "stored-"

    def __init__(self) -> None:
        super().__init__()
        self._proxy: FaultyProxy | None = None

    @contextlib.contextmanager
    def serving(self, folder: Path) -> Iterator[Mapping[str, str]]:
        """Run the store, and yield the nodes' settings."""
        with object_store.seaweedfs(folder) as endpoint, FaultyProxy(endpoint) as self._proxy:
            access = object_store.access(self._proxy.endpoint, "chaos")
            (keys := folder / "keys").write_text(access.as_file())
            yield {
                "data.store": access.url,
                "data.store_endpoint": self._proxy.endpoint,
                "data.store_credentials_file": str(keys),
                "data.sync_s": "1",
                "backup.every_s": "5",
            }

    async def run(self, context: WorkloadContext) -> None:
        await asyncio.gather(super().run(context), self._fail(context))

    async def _fail(self, context: WorkloadContext) -> None:
        assert self._proxy is not None
        for fault in itertools.cycle(context.rng.sample(FAULTS, len(FAULTS))):
            await context.sleep(context.rng.uniform(*HEALTHY_S))
            if not context.is_submitting:
                break
            self._proxy.fault = fault
            context.count("store faults")
            await context.sleep(context.rng.uniform(*FAULT_S))
            if await _faults(context):
                context.count("store faults shown")
            self._proxy.fault = None
        until_s = asyncio.get_running_loop().time() + CLEARED_S
        while faults := await _faults(context):
            if asyncio.get_running_loop().time() > until_s:
                context.violations.append(Violation("store_fault_stays", f"the store works, but: {faults[0]}"))
                return
            await asyncio.sleep(POLL_S)

    def coverage(self, context: WorkloadContext) -> Mapping[str, int]:
        counted = {name: context.counters.get(name, 0) for name in ("store faults", "store faults shown")}
        return {**super().coverage(context), **counted}


async def _faults(context: WorkloadContext) -> list[str]:
    """What the voters that answer say is wrong with the store."""
    found = []
    for url in [url for name, url in context.urls.items() if not name.startswith("w")]:
        with contextlib.suppress(aiohttp.ClientError, TimeoutError):
            async with asyncio.timeout(1.0), context.session.get(f"{url}/data/store") as answer:
                if answer.status == 200 and (fault := (await answer.json())["store"]["fault"]):
                    found.append(fault)
    return found
