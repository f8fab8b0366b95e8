"""Samples the machine's load and the event loop's lag in the background."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Collection, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict
from pathlib import Path
from typing import Any

import psutil

from ringraft.base.disk_use import inodes_percent
from ringraft.gpu_models import with_memory
from ringraft.membership.machines import WORK_IDS_MAX, is_idle
from ringraft.responses.cluster import Loads, MachineLoad
from ringraft.worker.machine import container, nvml_process
from ringraft.worker.machine.gpu_detection import detect
from ringraft.worker.machine.nvml import Gpu

SAMPLE_S = 2.0

GAP_S = 60.0
"""Programs that follow each other within this time count as one that does not use its GPU."""

LAG_S = 0.25
"""Interval between measurements of the event loop's lag."""

LAG_DECAY = 0.9
"""Decay factor of the peak lag per ``LAG_S``."""


class Load:
    """Samples the machine's CPU, memory, disk and GPU load, and holds the latest sample for cheap reads."""

    def __init__(
        self,
        data_dir: Path,
        capabilities: Mapping[str, Any],
        *,
        all_gpus: bool = False,
        holders: Callable[[], Mapping[str, list[str]]] = dict,
        with_programs: Callable[[], Collection[str]] = set,
        pace_s: Callable[[], float] = lambda: 0.0,
    ) -> None:
        """``capabilities`` and ``all_gpus`` are the worker's settings.

        Only the GPUs that the worker offers are shown. ``holders`` returns the ids of the items on each GPU, and
        ``with_programs`` the GPUs whose items' programs are running. ``pace_s`` returns the interval of this node's
        reports in a large cluster. Only the GPUs are sampled more often than that, to tell how long they are idle.
        """
        self._pace_s = pace_s
        self._figures: Loads = {"cpu_percent": 0.0, "memory_percent": 0.0, "disk_percent": 0.0}
        self._figures_due_s = 0.0
        self._data_dir = data_dir
        self._capabilities = capabilities
        self._all_gpus = all_gpus
        self._cpu = container.CpuMeter()
        self._thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="ringraft-load")
        # Until the first sample, the GPUs are shown as they are declared.
        gpus = [asdict(Gpu(gpu["name"])) | with_memory(gpu) for gpu in capabilities.get("gpus") or ()]
        self._resources: MachineLoad = {**self._figures, "gpus": gpus}
        self._holders = holders
        self._with_programs = with_programs
        self._unused: dict[str, tuple[float, float]] = {}
        """The first and the last time at which a program was seen to leave each GPU idle."""
        self._busy_s: dict[str, float] = {}
        """The time at which each GPU was last busy, or first seen."""
        self.gpu_use: list[dict[str, Any]] = gpus
        """The GPUs of ``resources``, each with its ``work_ids``, ``idle_s`` and ``unused_s``."""
        self.lag_s = 0.0
        """The recent peak lag of the event loop, decaying over time."""

    def resources(self) -> MachineLoad:
        """Return the latest sample."""
        return self._resources

    async def sample(self) -> None:
        """Take a sample in a separate thread, because a GPU driver can block."""
        figures, gpus = await asyncio.get_running_loop().run_in_executor(self._thread, self._measure, self._pace_s())
        self._resources = {**figures, "gpus": [asdict(gpu) for gpu in gpus.values()]}
        now_s, holders = time.monotonic(), self._holders()
        self._busy_s = {
            name: self._busy_s.get(name, now_s) if is_idle(gpu.percent, is_held=name in holders) else now_s
            for name, gpu in gpus.items()
        }
        unused_s = self._count_unused(gpus, now_s)
        self.gpu_use = [
            asdict(gpu)
            | {"work_ids": holders.get(name, [])[:WORK_IDS_MAX], "idle_s": round(now_s - self._busy_s[name])}
            | {"unused_s": unused_s.get(name, 0)}
            for name, gpu in gpus.items()
        ]

    def _count_unused(self, gpus: Mapping[str, Gpu], now_s: float) -> dict[str, int]:
        """For how long programs have had each GPU without using it."""
        idle = {name for name, gpu in gpus.items() if is_idle(gpu.percent, is_held=True)}
        self._unused = {name: seen for name, seen in self._unused.items() if name in idle and now_s - seen[1] <= GAP_S}
        for name in idle.intersection(self._with_programs()):
            self._unused[name] = (self._unused[name][0] if name in self._unused else now_s), now_s
        return {name: round(last_s - first_s) for name, (first_s, last_s) in self._unused.items()}

    def _measure(self, pace_s: float) -> tuple[Loads, dict[str, Gpu]]:
        if (now_s := time.monotonic()) >= self._figures_due_s:
            self._figures = {
                "cpu_percent": self._cpu.percent(),
                "memory_percent": container.memory().percent,
                "disk_percent": max(psutil.disk_usage(str(self._data_dir)).percent, inodes_percent(self._data_dir)),
            }
            self._figures_due_s = now_s + pace_s
        return self._figures, detect(self._capabilities, all_gpus=self._all_gpus).gpus

    async def watch_lag(self) -> None:
        """Measure the event loop's lag until cancelled."""
        loop = asyncio.get_running_loop()
        while True:
            interval_s = SAMPLE_S if self._pace_s() else LAG_S
            expected_s = loop.time() + interval_s
            await asyncio.sleep(interval_s)
            self.lag_s = max(loop.time() - expected_s, self.lag_s * LAG_DECAY ** (interval_s / LAG_S))

    def close(self) -> None:
        nvml_process.SHARED.interrupt()
        self._thread.shutdown(wait=False, cancel_futures=True)
