"""The part of pynvml that a worker needs, for the GPUs in ``STAND_IN_GPUS``: a JSON list of [name, GB].

Only the worker sees them. A program that calls CUDA finds none.
"""

from __future__ import annotations

import json
import os
from types import SimpleNamespace

NVML_TEMPERATURE_GPU = NVML_VOLATILE_ECC = 0
NVML_MEMORY_ERROR_TYPE_UNCORRECTED = 1
CARDS: list[tuple[str, int]] = json.loads(os.environ.get("STAND_IN_GPUS", "[]"))


class NVMLError(Exception):
    """Never raised."""


def nvmlInit() -> None:
    return None


def nvmlShutdown() -> None:
    return None


def nvmlDeviceGetCount() -> int:
    return len(CARDS)


def nvmlDeviceGetHandleByIndex(index: int) -> int:
    return index


def nvmlDeviceGetName(index: int) -> str:
    return CARDS[index][0]


def nvmlDeviceGetUUID(index: int) -> str:
    return f"GPU-{index:08x}-stand-in"


def nvmlDeviceGetMemoryInfo(index: int) -> SimpleNamespace:
    return SimpleNamespace(total=CARDS[index][1] << 30, used=0)
