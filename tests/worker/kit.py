"""Shared helpers of the worker's tests: settings with short timers, a fake file transfer, and polling."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import psutil

from ringraft.data.transfer import TransferFailed
from ringraft.settings.choices import GroupUse
from ringraft.worker.runtime import Worker

HERE = Path(__file__).parent
RENEW_S = 0.1
"""The renewal interval with a real voter. Progress and cancellation travel with renewals."""
ENVIRONMENT = {"PYTHONPATH": f"{HERE.parent.parent}:{HERE}"}


@dataclass(frozen=True)
class Config:
    """The ``worker`` section of the settings, with short timers."""

    executors: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    slots: int | None = 2
    lease_s: float = 0.3
    orphan_s: float = 3600.0
    drain_s: float = 5.0
    warm_idle_s: float = 3600.0
    checkpoint_s: float = 3600.0
    disk_free_min_gb: float | None = None
    memory_percent_max: float | None = None
    gpu_celsius_max: float | None = None
    gpu_errors_max: int | None = None
    gpu_try_cuda: bool = False
    gpu_foreign_percent_max: float | None = None
    user: str | None = None
    groups: GroupUse = GroupUse.NEVER
    item_memory_gb: float | None = None
    item_processes_max: int = 2048
    item_cpus: float | None = None
    pass_environment: tuple[str, ...] = ()
    allow_code: bool = False
    allow_secrets: tuple[str, ...] = ()
    setup_timeout_s: float = 3600.0
    bundle_cache_gb: float = 1.0
    cache_gb: float | None = None
    work_types: tuple[str, ...] | None = None
    capabilities: Mapping[str, Any] = field(default_factory=lambda: {"gpus": []})
    all_gpus: bool = False
    isolate_gpus: bool = False


class FakeTransfer:
    """A file transfer that works, fails (``is_failing``) or hangs (``is_stuck``)."""

    def __init__(self) -> None:
        self.is_failing = False
        self.is_stuck = False
        self.sent: list[str] = []
        self.asked = 0

    async def fetch(self, sha256: str) -> None:
        await self._pass(sha256)

    async def deliver(self, sha256: str) -> object:
        await self._pass(sha256)
        self.sent.append(sha256)
        return ["http://n1"]

    async def deliver_small(self, names):
        return list(names)

    async def _pass(self, sha256: str) -> None:
        self.asked += 1
        if self.is_stuck:
            await asyncio.Event().wait()
        if self.is_failing:
            raise TransferFailed(f"{sha256} cannot be transferred")


def entry(name: str, **more: Any) -> dict[str, Any]:
    """Return the declaration of an executor that runs the function ``name`` of ``workloads``."""
    return {"entry_point": f"workloads:{name}", "environment": {"PYTHONPATH": str(HERE)}, **more}


WORKLOADS = {
    name: entry(name)
    for name in ("answer", "wait", "resume", "family", "keep", "refuse", "crash", "large", "environment")
}


def alive(pid: int) -> bool:
    """Whether the process is running. A zombie is not."""
    try:
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


Start = Callable[..., Worker]
