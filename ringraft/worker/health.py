"""Whether this machine is well enough to take more work: its disk, its memory, the errors and the heat of its GPUs.

A sick machine fails items fast, and so gets more of them than any other. It is looked at before each claim. What runs
goes on, and when the machine is well again, so does the worker.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final, Protocol

import psutil

from ringraft.base.clock import Clock
from ringraft.worker import container
from ringraft.worker.gpu_detection import Detection, detect
from ringraft.worker.nvml import Gpu
from ringraft.worker.resources import GIB

logger = logging.getLogger(__name__)

EASE: Final = 3.0
"""So much of a percentage or temperature below its limit is well again, so that it does not flicker."""

WELL_S: Final = 2.0
"""How long a look that found nothing holds: short items are claimed many times a second."""


class HealthConfig(Protocol):
    """What is still well; None: it is not looked at."""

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
    """The gate before each claim."""

    def __init__(self, config: HealthConfig, data_dir: Path, clock: Clock) -> None:
        self._config = config
        self._data_dir = data_dir
        self._clock = clock
        self._well_until_s = clock.monotonic_s()
        self._gpus: dict[str, Gpu] = {}
        """Those that have answered before, by their id."""
        self._faults: dict[str, str] = {}
        self.detection = Detection()
        """The GPUs as they were found last."""

    @property
    def faults(self) -> list[str]:
        """What is wrong, in words; empty while the machine is well."""
        return list(self._faults.values())

    def look(self) -> bool:
        """Whether the machine is well now; what is wrong is logged once. Asks the driver: call it in a thread."""
        if self._clock.monotonic_s() < self._well_until_s:
            return True
        faults = dict(self._found())
        for what in faults.keys() - self._faults.keys():
            logger.error("nothing is claimed here: %s action=unhealthy what=%s", faults[what], what)
        if self._faults and not faults:
            logger.info("this machine is well again, and claims action=healthy")
        self._faults = faults
        if not faults:
            self._well_until_s = self._clock.monotonic_s() + WELL_S
        return not faults

    def detect_gpus(self) -> None:
        """Renew ``detection``, and log what is new in it. Asks the driver: call it in a thread."""
        old, new = self.detection, detect(self._config.capabilities, all_gpus=self._config.all_gpus)
        for level, action, before, now in (
            (logging.ERROR, "gpu_failed", old.failures, new.failures),
            (logging.WARNING, "gpu_mismatch", old.differences, new.differences),
            (logging.WARNING, "gpu_note", old.notes, new.notes),
        ):
            for told in now:
                if told not in before:
                    logger.log(level, "%s action=%s", told, action)
        self.detection = new

    def _found(self) -> Iterator[tuple[str, str]]:
        free_gb = psutil.disk_usage(str(self._data_dir)).free / GIB
        least_gb = self._config.disk_free_min_gb
        # Somebody who frees a little only to get past the limit would be stopped again at once.
        if least_gb is not None and free_gb < least_gb * (1.1 if "disk" in self._faults else 1):
            yield "disk", f"{self._data_dir} has {free_gb:.2f} GiB free (worker.disk_free_min_gb is {least_gb:g})"
        used_percent, most = container.memory().percent, self._config.memory_percent_max
        if self._is_over("memory", used_percent, most):
            yield "memory", f"{used_percent:g} % of the memory is used (worker.memory_percent_max is {most:g})"
        yield from self._found_of_gpus()

    def _found_of_gpus(self) -> Iterator[tuple[str, str]]:
        self._gpus |= self.detection.gpus
        self.detect_gpus()
        gpus = self.detection.gpus
        gone = {uuid: gpu for uuid, gpu in self._gpus.items() if uuid not in gpus}
        for uuid, gpu in gone.items():
            yield f"gone:{uuid}", f"the GPU {gpu.name} ({uuid}) does not answer any more"
        if self.detection.lacks_declared and self.detection.failures and not gone:
            yield "declared", f"a declared GPU is missing: {'; '.join(self.detection.failures)}"
        hottest, most = self._config.gpu_celsius_max, self._config.gpu_errors_max
        for uuid, gpu in gpus.items():
            name = f"{gpu.name} ({uuid})"
            if self._is_over(f"heat:{uuid}", gpu.celsius, hottest):
                yield f"heat:{uuid}", f"{name} has {gpu.celsius} °C (worker.gpu_celsius_max is {hottest:g})"
            if gpu.errors is not None and most is not None and gpu.errors > most:
                told = f"{name} has had {gpu.errors} memory errors that it could not correct"
                yield f"errors:{uuid}", f"{told} (worker.gpu_errors_max is {most}): reset it"

    def _is_over(self, what: str, value: float | None, most: float | None) -> bool:
        return value is not None and most is not None and value > most - (EASE if what in self._faults else 0)
