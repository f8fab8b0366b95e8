"""A mock of NVIDIA's driver, which the real pynvml and programs load. Its GPUs can fail at any time."""

from __future__ import annotations

import shutil
import subprocess
import uuid
from enum import StrEnum
from pathlib import Path

COMPILER = shutil.which("cc")
NVML, CUDA = "libnvidia-ml.so.1", "libcuda.so.1"


class GpuFault(StrEnum):
    HANG = "hang"
    """No call of NVML returns, nor of CUDA on this GPU."""
    CUDA = "cuda"
    """``cuInit`` fails. NVML and the programs that already run go on working."""
    CUDA_HANG = "cuda_hang"
    FILLED = "filled"
    """Another process holds nearly all the memory."""
    MISCOUNTED = "miscounted"
    """NVML counts nearly all the memory as used, and programs get it all the same."""
    LOST = "lost"
    CORRUPT = "corrupt"
    """The memory changes what is written to it."""
    OTHER = "other"
    """The GPU is a slower model than the offer said."""


def build(directory: Path) -> Path:
    """Compile both libraries into ``directory`` unless they are there, and return it. Needs ``COMPILER``."""
    if not (directory / CUDA).exists():
        directory.mkdir(parents=True, exist_ok=True)
        source = Path(__file__).with_suffix(".c")
        subprocess.run([str(COMPILER), "-shared", "-fPIC", "-o", directory / NVML, source], check=True)
        shutil.copy(directory / NVML, directory / CUDA)
    return directory


class Driver:
    """The GPUs of one machine. A process sees them if it starts with ``environment``."""

    def __init__(self, libraries: Path, directory: Path, name: str, vram_gb: int, count: int) -> None:
        self.environment = {"LD_LIBRARY_PATH": str(libraries), "CUDA_STAND_IN": str(directory)}
        self.uuids = [f"GPU-{uuid.uuid4()}" for _ in range(count)]
        self._directory, self._name, self._mib = directory, name, vram_gb << 10
        directory.mkdir(parents=True)
        for index in range(count):
            (directory / f"{index}.busy").touch()
            self.set(None, index)

    def set(self, fault: GpuFault | None, index: int = 0) -> None:
        """Give a GPU a fault, or repair it."""
        new = self._directory / "new"
        new.write_text(f"{self.uuids[index]}\n{self._mib}\n{fault or 'none'}\n{self._name}\n")
        new.replace(self._directory / str(index))

    @property
    def opened(self) -> int:
        """How often NVML was opened."""
        return (self._directory / "0.opened").stat().st_size
