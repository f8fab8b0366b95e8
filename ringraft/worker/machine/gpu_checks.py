"""Withdraws the GPUs that the driver lists but programs cannot use, and offers them again when they work.

CUDA is tried before a GPU is first offered, after a program has failed on it, and while a program leaves it idle.

In a container NVML names processes by the host's ids, so it cannot tell whose memory fills a GPU. Nor is its count of
used memory the same as what programs cannot get: it includes the driver's reserve, all that Windows manages under WSL,
and the operating system's caches where the GPU is a NUMA node, as in a GH200. So the count only raises a suspicion. A
GPU is withdrawn if, while no program or setup of this worker may be on it, a test cannot get its memory either.
"""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, Protocol

from ringraft.base.clock import Clock
from ringraft.membership.machines import is_idle
from ringraft.worker.machine.cuda import Cuda
from ringraft.worker.machine.gpu_detection import Detection
from ringraft.worker.machine.gpus import Gpus
from ringraft.worker.machine.health import HYSTERESIS, Health
from ringraft.worker.machine.nvml import GIB

logger = logging.getLogger(__name__)

TRY_AGAIN_S: Final = 60.0
SETTLE_S: Final = 3.0
"""The time that the driver gets to free the memory of a program that has ended."""
SHARED_SETTLES: Final = 10
"""After a failure on a full GPU, the programs that share it get this many times ``SETTLE_S`` to fail too."""
STOP_AFTER_S: Final = 30.0
"""An item is stopped when its GPU has been out of order, and has shown no load, for this long."""


class GpuChecksConfig(Protocol):
    @property
    def gpu_try_cuda(self) -> bool: ...
    @property
    def gpu_foreign_percent_max(self) -> float | None: ...


class IdlePrograms(Protocol):
    """The warm processes, which keep their GPU memory between items."""

    def is_on(self, gpu_id: str) -> bool: ...
    def end_idle(self, gpu_id: str | None = None) -> None: ...


@dataclass(slots=True)
class _Condition:
    tried_s: float | None = None
    cuda_fault: str | None = None
    is_filled: bool = False
    is_miscounted: bool = False
    """A test got the memory that NVML counts as used. It is repeated only after a failure, as it could cause one."""
    memory_tried_s: float = 0.0
    useless_since_s: float | None = None
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)


class GpuChecks:
    """The condition of each GPU, by its id. Declared GPUs that no driver lists are not checked."""

    def __init__(self, config: GpuChecksConfig, health: Health, gpus: Gpus, idle: IdlePrograms, clock: Clock) -> None:
        self._config = config
        self._health = health
        self._gpus = gpus
        self._idle = idle
        self._clock = clock
        self._cuda = Cuda()
        self._conditions: defaultdict[str, _Condition] = defaultdict(_Condition)
        self._logged: set[str] = set()

    def usable(self) -> Detection:
        """The GPUs to offer."""
        found = self._health.detection
        return replace(found, gpus={name: gpu for name, gpu in found.gpus.items() if self._is_usable(name, gpu.uuid)})

    @property
    def faults(self) -> list[str]:
        """Why GPUs are not offered."""
        found = self._health.detection
        return [*found.failures, *filter(None, map(self._fault, found.gpus))]

    async def review(self) -> None:
        """Run the checks that are due, on the latest detection."""
        listed = [name for name, gpu in self._health.detection.gpus.items() if gpu.uuid]
        await asyncio.gather(*map(self._review, listed))
        self._log_changes()

    def useless(self) -> dict[str, str]:
        """The GPUs whose items should run elsewhere, each with the reason. Call it regularly.

        A program that started before the fault may still work, and its load shows that.
        """
        faults, now_s = {}, self._clock.monotonic_s()
        for name, condition in self._conditions.items():
            gpu, fault = self._health.detection.gpus.get(name), self._fault(name)
            if fault is None or (gpu is not None and not is_idle(gpu.percent, is_held=True)):
                condition.useless_since_s = None
            elif condition.useless_since_s is None:
                condition.useless_since_s = now_s
            elif now_s - condition.useless_since_s >= STOP_AFTER_S:
                faults[name] = fault
        return faults

    async def blame(self, names: Sequence[str], end_program: Callable[[], None]) -> str | None:
        """Check the GPUs on which a program has just failed, and return the fault of one if there is any.

        ``end_program`` ends that program if it is a warm one, which may be what fills the GPU.
        """
        if not (names := [name for name in names if name in self._conditions]):
            return None
        await asyncio.to_thread(self._health.detect_gpus)
        if any(map(self._is_full, names)):
            end_program()
        await asyncio.gather(*map(self._examine, names))
        self._log_changes()
        return next(filter(None, map(self._fault, names)), None)

    async def _review(self, name: str) -> None:
        condition = self._conditions[name]
        await self._check_memory(name)
        if condition.is_filled or (gpu := self._health.detection.gpus.get(name)) is None:
            return
        is_old = condition.tried_s is None or self._clock.monotonic_s() - condition.tried_s >= TRY_AGAIN_S
        if is_old and not self._is_usable(name, gpu.uuid):
            await self._try_cuda(name, with_memory=True)
        elif is_old and self._gpus.has_program(name) and is_idle(gpu.percent, is_held=False):
            await self._try_cuda(name, with_memory=False)

    async def _examine(self, name: str) -> None:
        for _ in range(SHARED_SETTLES):
            if self._fault(name) or not self._is_full(name) or not self._has_program(name):
                break
            self._idle.end_idle(name)
            await self._settle()
        self._conditions[name].is_miscounted = False
        await self._check_memory(name)
        if self._fault(name) is None:
            await self._try_cuda(name, with_memory=not self._has_program(name))

    async def _check_memory(self, name: str) -> None:
        condition = self._conditions[name]
        if (gpu := self._health.detection.gpus.get(name)) is not None and not self._has_program(name):
            self._gpus.note_foreign_memory(name, gpu.vram_used_gb or 0)
        if not self._is_full(name):
            condition.is_filled = condition.is_miscounted = False
            return
        is_known = condition.is_filled and self._clock.monotonic_s() - condition.memory_tried_s < TRY_AGAIN_S
        if is_known or condition.is_miscounted or self._has_program(name):
            return
        starts = self._gpus.starts_on(name)
        await self._settle()
        async with condition.lock:
            if condition.is_miscounted or not self._is_full(name) or starts != self._gpus.starts_on(name):
                return
            has_memory = await self._can_get_memory(name)
        condition.memory_tried_s = self._clock.monotonic_s()
        if starts == self._gpus.starts_on(name):
            condition.is_miscounted, condition.is_filled = has_memory, not has_memory

    async def _can_get_memory(self, name: str) -> bool:
        """Whether a program gets the part of a full GPU that others may not hold. Without tests, the count decides."""
        vram_gb, most = self._health.detection.gpus[name].vram_gb, self._config.gpu_foreign_percent_max
        if not self._config.gpu_try_cuda or vram_gb is None or most is None:
            return False
        wanted_bytes = int(vram_gb * GIB * (100 - most) / 100)
        return await self._cuda.fault(name, with_memory=True, wanted_bytes=wanted_bytes) is None

    async def _settle(self) -> None:
        await asyncio.sleep(SETTLE_S)
        await asyncio.to_thread(self._health.detect_gpus)

    async def _try_cuda(self, name: str, *, with_memory: bool) -> None:
        condition = self._conditions[name]
        had_fault = condition.cuda_fault is not None
        async with condition.lock:
            # Only the regular test of a withdrawn GPU may clear its fault.
            if self._config.gpu_try_cuda and (had_fault or condition.cuda_fault is None):
                condition.cuda_fault = await self._cuda.fault(name, with_memory=with_memory)
            condition.tried_s = self._clock.monotonic_s()

    def _has_program(self, name: str) -> bool:
        return self._gpus.has_program(name) or self._idle.is_on(name)

    def _is_full(self, name: str) -> bool:
        gpu, most = self._health.detection.gpus.get(name), self._config.gpu_foreign_percent_max
        if gpu is None or most is None or not gpu.vram_gb or gpu.vram_used_gb is None:
            return False
        return 100 * gpu.vram_used_gb / gpu.vram_gb > most - (HYSTERESIS if self._conditions[name].is_filled else 0)

    def _is_usable(self, name: str, uuid: str | None) -> bool:
        condition = self._conditions.get(name)
        return uuid is None or (condition is not None and condition.tried_s is not None and self._fault(name) is None)

    def _fault(self, name: str) -> str | None:
        found, condition = self._health.detection, self._conditions.get(name)
        if condition is None:
            return None
        if (gpu := found.gpus.get(name)) is None:
            return "; ".join(found.failures) or f"the GPU {name} no longer responds"
        if condition.is_filled:
            return f"another process holds {gpu.vram_used_gb} of the {gpu.vram_gb} GB of {gpu.name} ({name})"
        return condition.cuda_fault and f"CUDA fails on {gpu.name} ({name}): {condition.cuda_fault}"

    def _log_changes(self) -> None:
        faults = {name: fault for name in self._conditions if (fault := self._fault(name))}
        for name in faults.keys() - self._logged:
            logger.error("a GPU is withdrawn: %s action=gpu_withdrawn gpu=%s", faults[name], name)
        for name in self._logged - faults.keys():
            logger.info("a GPU works again action=gpu_offered gpu=%s", name)
        self._logged = set(faults)
