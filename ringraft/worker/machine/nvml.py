"""Lists this machine's GPUs through NVIDIA's management library, NVML. A device is a physical GPU, not a MIG slice."""

from __future__ import annotations

import contextlib
import importlib
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from ringraft.base.extras import install_hint

DRIVER_FILE: Final = Path("/proc/driver/nvidia/version")
"""Exists when NVIDIA's kernel driver is loaded, except under WSL and in some sandboxes."""
LIBRARY: Final = "libnvidia-ml.so.1"
NOT_FOUND: Final = f"NVIDIA's library {LIBRARY} is not found"
GIB: Final = 1 << 30


@dataclass(frozen=True, slots=True)
class Gpu:
    """A whole GPU or a MIG slice. A field is None if the driver does not report it."""

    name: str
    uuid: str | None = None
    vram_gb: float | None = None
    vram_used_gb: float | None = None
    percent: int | None = None
    """Utilization: the share of the time in which any kernel ran, however little of the GPU it used."""
    celsius: int | None = None
    errors: int | None = None
    """Uncorrectable memory errors since the driver was loaded."""
    power_percent: int | None = None
    """The power that the GPU draws, as a share of its limit."""


@dataclass(frozen=True, slots=True)
class Device:
    """A physical GPU."""

    index: int
    """The index that ``nvidia-smi`` shows."""
    whole_gpu: Gpu | None = None
    """None if the GPU does not respond."""
    error: str | None = None
    bus: tuple[int, ...] | None = None
    """The PCI address."""
    slices: tuple[Gpu, ...] | None = None
    """None unless MIG is on."""
    old_slice_ids: dict[str, Gpu] = field(default_factory=dict)
    """The slices by ``MIG-<GPU's UUID>/<GPU instance>/<compute instance>``, which CUDA still accepts."""
    is_exclusive: bool = False
    """Whether its compute mode lets only one process use the whole GPU."""


class NoLibrary(Exception):
    """NVML is not available. The message gives the reason."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.has_driver = DRIVER_FILE.exists()


class DriverFailure(Exception):
    """NVML is installed, but the driver does not respond."""

    def __init__(self, reason: str, *, is_loaded: bool = True) -> None:
        super().__init__(f"the NVIDIA driver does not answer ({reason}): see nvidia-smi")
        self.reason = reason
        self.is_loaded = is_loaded


class Session:
    """Keeps NVML open while the GPUs are sound. A GPU cannot be reset, or found again, while it is open."""

    def __init__(self) -> None:
        self._is_open = False

    def devices(self) -> list[Device]:
        """The GPUs that this process may open. It may never return. Raises NoLibrary, DriverFailure."""
        try:
            nvml = importlib.import_module("pynvml")
        except ImportError:
            raise NoLibrary(f"pynvml is not installed, and listing GPUs needs {install_hint('gpu')}") from None
        try:
            if not self._is_open:
                nvml.nvmlInit()
                self._is_open = True
            devices = [one for index in range(nvml.nvmlDeviceGetCount()) if (one := _device(nvml, index)) is not None]
        except nvml.NVMLError as error:
            self._close(nvml)
            if _is(error, "LibraryNotFound"):
                raise NoLibrary(NOT_FOUND) from None
            raise DriverFailure(str(error), is_loaded=not _is(error, "DriverNotLoaded")) from None
        if any(one.whole_gpu is None or one.whole_gpu.errors for one in devices):
            self._close(nvml)
        return devices

    def _close(self, nvml: Any) -> None:
        if self._is_open:
            self._is_open = False
            with contextlib.suppress(nvml.NVMLError):
                nvml.nvmlShutdown()


def _device(nvml: Any, index: int) -> Device | None:
    """Query one GPU. Returns None if a device cgroup denies access, because CUDA does not count such a GPU either."""
    handle = None
    try:
        handle = nvml.nvmlDeviceGetHandleByIndex(index)
        whole_gpu = _gpu(nvml, handle)
        pci = _optional(nvml, "nvmlDeviceGetPciInfo", handle)
        bus = None if pci is None else (pci.domain, pci.bus, pci.device)
        mode = _optional(nvml, "nvmlDeviceGetMigMode", handle)
        if not mode or not mode[0]:
            is_exclusive = (
                _optional(nvml, "nvmlDeviceGetComputeMode", handle) == nvml.NVML_COMPUTEMODE_EXCLUSIVE_PROCESS
            )
            return Device(index, whole_gpu, bus=bus, is_exclusive=is_exclusive)
        slices = list(_slices(nvml, handle, whole_gpu))
        return Device(index, whole_gpu, None, bus, tuple(gpu for _, gpu in slices), dict(slices))
    except nvml.NVMLError as error:
        if handle is None and _is(error, "NoPermission"):
            return None
        return Device(index, error=str(error))


def _slices(nvml: Any, parent: Any, whole_gpu: Gpu) -> Iterator[tuple[str, Gpu]]:
    """Yield each MIG slice with its id in the legacy form ``MIG-<GPU UUID>/<GPU instance>/<compute instance>``.

    A slice reports the temperature and memory errors of its GPU.
    """
    for index in range(_optional(nvml, "nvmlDeviceGetMaxMigDeviceCount", parent) or 0):
        handle = _optional(nvml, "nvmlDeviceGetMigDeviceHandleByIndex", parent, index)
        if handle is None:
            continue
        name = _text(_optional(nvml, "nvmlDeviceGetName", handle) or whole_gpu.name)
        name = name if "MIG" in name else f"{name} MIG"
        instance = _optional(nvml, "nvmlDeviceGetGpuInstanceId", handle)
        compute = _optional(nvml, "nvmlDeviceGetComputeInstanceId", handle)
        uuid = _text(nvml.nvmlDeviceGetUUID(handle))
        gpu = Gpu(name, uuid, *_memory_gb(nvml, handle), None, whole_gpu.celsius, whole_gpu.errors)
        yield f"MIG-{whole_gpu.uuid}/{instance}/{compute}", gpu


def _gpu(nvml: Any, handle: Any) -> Gpu:
    load = _optional(nvml, "nvmlDeviceGetUtilizationRates", handle)
    uncorrected = nvml.NVML_MEMORY_ERROR_TYPE_UNCORRECTED
    return Gpu(
        _text(nvml.nvmlDeviceGetName(handle)),
        _text(nvml.nvmlDeviceGetUUID(handle)),
        *_memory_gb(nvml, handle),
        None if load is None else load.gpu,
        _optional(nvml, "nvmlDeviceGetTemperature", handle, nvml.NVML_TEMPERATURE_GPU),
        _optional(nvml, "nvmlDeviceGetTotalEccErrors", handle, uncorrected, nvml.NVML_VOLATILE_ECC),
        _power_percent(nvml, handle),
    )


def _power_percent(nvml: Any, handle: Any) -> int | None:
    milliwatts = _optional(nvml, "nvmlDeviceGetPowerUsage", handle)
    limit = _optional(nvml, "nvmlDeviceGetEnforcedPowerLimit", handle)
    return None if milliwatts is None or not limit else round(100 * milliwatts / limit)


def _memory_gb(nvml: Any, handle: Any) -> tuple[float | None, float | None]:
    """Return the total and used memory in GiB. Both are None if NVML does not report them.

    That happens for NVIDIA's GB10, which shares the host's memory, and for a whole GPU inside a container that has
    only a MIG slice of it.
    """
    try:
        memory = nvml.nvmlDeviceGetMemoryInfo(handle)
    except nvml.NVMLError as error:
        if _is(error, "NotSupported", "NoPermission"):
            return None, None
        raise
    return round(memory.total / GIB, 1), round(memory.used / GIB, 1)


def _optional(nvml: Any, function: str, *args: Any) -> Any:
    """Call a function that some GPUs, drivers or pynvml versions lack, or return None.

    Raises NVMLError for a lost GPU.
    """
    try:
        return getattr(nvml, function)(*args) if hasattr(nvml, function) else None
    except nvml.NVMLError as error:
        if _is(error, "GpuIsLost", "ResetRequired"):
            raise
        return None


def _is(error: Exception, *kinds: str) -> bool:
    """Whether ``error`` is one of these NVML errors. pynvml has one exception class for each return code."""
    return type(error).__name__.removeprefix("NVMLError_") in kinds


def _text(value: str | bytes) -> str:
    return value.decode("utf-8", "replace") if isinstance(value, bytes) else value
