"""Health checks that gate claims: free disk space, memory use, and GPU errors and temperature.

An unhealthy machine fails items quickly and would therefore claim more of them than any other. A failed check stops new
claims only. Running items continue, and claims resume when the checks pass again.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final, Protocol

import psutil

from ringraft.base.clock import Clock
from ringraft.worker.machine import container
from ringraft.worker.machine.gpu_detection import Detection, detect
from ringraft.worker.machine.nvml import Gpu
from ringraft.worker.machine.pod_disk import PodDisk
from ringraft.worker.machine.resources import GIB

logger = logging.getLogger(__name__)

HYSTERESIS: Final = 3.0
"""A percentage or temperature must fall this far below its limit to count as healthy again."""

HEALTHY_CACHE_S: Final = 2.0
"""A passed check is cached for this long, because short items are claimed many times a second."""


class HealthConfig(Protocol):
    """The health thresholds. None disables a check."""

    @property
    def disk_free_min_gb(self) -> float | None: ...
    @property
    def memory_percent_max(self) -> float | None: ...
    @property
    def gpu_celsius_max(self) -> float | None: ...
    @property
    def gpu_errors_max(self) -> int | None: ...
    @property
    def capabilities(self) -> Mapping[str, Any]: ...
    @property
    def all_gpus(self) -> bool: ...


class Health:
    """Runs the health checks and tracks their results."""

    def __init__(self, config: HealthConfig, data_dir: Path, clock: Clock, pod_disk: PodDisk | None = None) -> None:
        self._pod_disk = pod_disk
        self._config = config
        self._data_dir = data_dir
        self._clock = clock
        self._healthy_until_s = clock.monotonic_s()
        self._gpus: dict[str, Gpu] = {}
        """The GPUs seen so far, by id."""
        self._faults: dict[str, str] = {}
        self.detection = Detection()
        """The result of the latest GPU detection."""

    @property
    def faults(self) -> list[str]:
        """A message for each failing check. Empty while the machine is healthy."""
        return list(self._faults.values())

    @property
    def is_cached(self) -> bool:
        """Whether the last check passed so recently that ``check`` would not repeat it."""
        return self._clock.monotonic_s() < self._healthy_until_s

    def check(self) -> bool:
        """Whether the machine is healthy. Logs each new fault once. Queries the driver, so call it in a thread."""
        if self.is_cached:
            return True
        faults = dict(self._find_faults())
        for what in faults.keys() - self._faults.keys():
            logger.error("claims are paused: %s action=unhealthy what=%s", faults[what], what)
        if self._faults and not faults:
            logger.info("the machine is healthy again; claims resume action=healthy")
        self._faults = faults
        if not faults:
            self._healthy_until_s = self._clock.monotonic_s() + HEALTHY_CACHE_S
        return not faults

    def detect_gpus(self) -> None:
        """Refresh ``detection`` and log its new messages. Queries the driver, so call it in a thread."""
        old, new = self.detection, detect(self._config.capabilities, all_gpus=self._config.all_gpus)
        for level, action, before, now in (
            (logging.ERROR, "gpu_failed", old.failures, new.failures),
            (logging.WARNING, "gpu_mismatch", old.differences, new.differences),
            (logging.WARNING, "gpu_note", old.notes, new.notes),
        ):
            for message in now:
                if message not in before:
                    logger.log(level, "%s action=%s", message, action)
        self._gpus = self._gpus | new.gpus
        self.detection = new

    def _find_faults(self) -> Iterator[tuple[str, str]]:
        free_gb = psutil.disk_usage(str(self._data_dir)).free / GIB
        if self._pod_disk is not None:
            free_gb = self._pod_disk.free_bytes() / GIB
        least_gb = self._config.disk_free_min_gb
        # Require a margin to recover, or freeing just enough space would trip the check again at once.
        if least_gb is not None and free_gb < least_gb * (1.1 if "disk" in self._faults else 1):
            yield "disk", f"{self._data_dir} has {free_gb:.2f} GiB free (worker.disk_free_min_gb is {least_gb:g})"
        used_percent, most = container.memory().percent, self._config.memory_percent_max
        if self._is_over("memory", used_percent, most):
            yield "memory", f"{used_percent:g} % of the memory is used (worker.memory_percent_max is {most:g})"
        yield from self._find_gpu_faults()

    def _find_gpu_faults(self) -> Iterator[tuple[str, str]]:
        self.detect_gpus()
        gpus = self.detection.gpus
        gone = {uuid: gpu for uuid, gpu in self._gpus.items() if uuid not in gpus}
        for uuid, gpu in gone.items():
            cause = "".join(f": {failure}" for failure in self.detection.failures[:1])
            yield f"gone:{uuid}", f"the GPU {gpu.name} ({uuid}) no longer responds{cause}"
        if self.detection.lacks_declared and self.detection.failures and not gone:
            yield "declared", f"a declared GPU is missing: {'; '.join(self.detection.failures)}"
        hottest, most = self._config.gpu_celsius_max, self._config.gpu_errors_max
        for uuid, gpu in gpus.items():
            name = f"{gpu.name} ({uuid})"
            if self._is_over(f"heat:{uuid}", gpu.celsius, hottest):
                yield f"heat:{uuid}", f"{name} is at {gpu.celsius} °C (worker.gpu_celsius_max is {hottest:g})"
            if gpu.errors is not None and most is not None and gpu.errors > most:
                message = f"{name} has had {gpu.errors} uncorrectable memory errors"
                yield f"errors:{uuid}", f"{message} (worker.gpu_errors_max is {most}): reset it"

    def _is_over(self, what: str, value: float | None, most: float | None) -> bool:
        return value is not None and most is not None and value > most - (HYSTERESIS if what in self._faults else 0)
