"""A table of GPU models: memory size and speed by name."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from ringraft.state.gpu_names import is_named, parse_gpu_name

__all__ = ["Card", "card", "is_named", "is_other_vendor", "memory_gb", "nominal_gb", "with_memory"]


class Card(NamedTuple):
    """The specification of a GPU model."""

    vram_gb: float
    """The most common memory size."""
    speed: float
    """Approximate TFLOPS in FP16 with FP32 accumulation."""
    other_sizes_gb: tuple[float, ...] = ()
    """Other memory sizes that are sold under the same model name."""


CARDS: Final = {
    # GeForce
    "1080ti": Card(11, 11), "2060": Card(6, 26, (12,)), "2070": Card(8, 30), "2080": Card(8, 40),
    "2080ti": Card(11, 54, (22,)), "titanrtx": Card(24, 130), "titanv": Card(12, 110),
    "3060": Card(12, 26, (8,)), "3060ti": Card(8, 32), "3070": Card(8, 41), "3070ti": Card(8, 43),
    "3080": Card(10, 60, (12, 20)), "3080ti": Card(12, 68), "3090": Card(24, 71), "3090ti": Card(24, 80),
    "4060": Card(8, 30), "4060ti": Card(8, 44, (16,)), "4070": Card(12, 58), "4070super": Card(12, 71),
    "4070ti": Card(12, 80), "4070tisuper": Card(16, 88), "4080": Card(16, 98), "4080super": Card(16, 104),
    "4090d": Card(24, 147, (48,)), "4090": Card(24, 165, (48,)),
    "5060": Card(8, 38), "5060ti": Card(8, 47, (16,)), "5070": Card(12, 62), "5070ti": Card(16, 88),
    "5080": Card(16, 113), "5090": Card(32, 210),
    # Laptops
    "3060laptop": Card(6, 22), "3070laptop": Card(8, 32), "3080laptop": Card(8, 38, (16,)),
    "4050laptop": Card(6, 18), "4060laptop": Card(8, 23), "4070laptop": Card(8, 31), "4080laptop": Card(12, 49),
    "4090laptop": Card(16, 66), "5080laptop": Card(16, 70), "5090laptop": Card(24, 90),
    # Workstations
    "a2000": Card(6, 32, (12,)), "a4000": Card(16, 77), "a4500": Card(20, 95), "a5000": Card(24, 111),
    "a6000": Card(48, 155), "2000ada": Card(16, 48), "4000ada": Card(20, 107), "4500ada": Card(24, 158),
    "5000ada": Card(32, 261), "5880ada": Card(48, 277), "6000ada": Card(48, 364),
    "pro4000": Card(24, 160), "pro4500": Card(32, 210), "pro5000": Card(48, 260, (72,)), "pro6000": Card(96, 500),
    # Data centres
    "p100": Card(16, 19, (12,)), "p40": Card(24, 12), "t4": Card(16, 65), "v100": Card(16, 125), "v100s": Card(32, 130),
    "l4": Card(24, 121), "l20": Card(48, 120), "l40": Card(48, 181), "l40s": Card(48, 362),
    "a2": Card(16, 18), "a10": Card(24, 125), "a10g": Card(24, 70), "a16": Card(16, 18), "a30": Card(24, 165),
    "a40": Card(48, 150), "a100": Card(40, 312), "a800": Card(40, 312),
    "h20": Card(96, 148, (141,)), "h100": Card(80, 989, (94, 96)), "h800": Card(80, 989, (94,)), "h200": Card(141, 989),
    "b200": Card(180, 2250), "b300": Card(288, 2250),
    # Modules with a Grace CPU. The GB10 shares its memory with the CPU.
    "gh200": Card(96, 989, (144,)), "gb200": Card(186, 2500), "gb300": Card(288, 2500), "gb10": Card(128, 125),
    # AMD
    "mi300x": Card(192, 1307),
}  # fmt: skip
"""The known GPUs, keyed by the model name that ``parse_gpu_name`` returns."""

NVL_CARDS: Final = {"h100": Card(94, 835), "h800": Card(94, 835), "h200": Card(141, 835)}
MIG_SLICES: Final = 7
"""The number of compute slices into which MIG (Multi-Instance GPU) can divide a data-centre GPU."""
MODULES_WITH_CPU: Final = ("gh200", "gb200", "gb300")
"""Modules with a CPU. A size in their names may be the CPU's memory, as in ``GH200 480GB``."""
RESERVED_SHARE: Final = 0.15
"""Drivers, ECC and MIG reserve up to this share of the memory."""

NVIDIA: Final = re.compile(r"nvidia|geforce|quadro|tesla", re.IGNORECASE)
OTHER_VENDOR: Final = re.compile(r"amd|radeon|instinct|intel|apple|^mi[ _]?\d|^rx[ _]?\d|w7[5-9]00", re.IGNORECASE)
USUAL_SIZES_GB: Final = (2, 3, 4, 5, 6, 8, 10, 11, 12, 16, 20, 24, 32, 40, 48, 64, 72, 80, 96, 141, 144, 192, 288)
USUAL_RESERVED_SHARE: Final = 0.07
"""The memory of an unknown NVIDIA GPU is rounded up to a common size if it is at most this fraction smaller."""


def card(name: str) -> Card | None:
    """Look up a GPU's model, ignoring trailing words of the name. Return None if it is unknown."""
    parsed = parse_gpu_name(name)
    if parsed.mig and parsed.memory_gb and parsed.model in CARDS:
        compute_slices = int(re.split("[cg]", parsed.mig)[0])
        return Card(parsed.memory_gb, CARDS[parsed.model].speed * compute_slices / MIG_SLICES)
    if "nvl" in parsed.forms and parsed.model in NVL_CARDS:
        return NVL_CARDS[parsed.model]
    if parsed.model in CARDS or parsed.model.endswith("laptop"):
        return CARDS.get(parsed.model)
    shorter = re.sub(r"[\W_]+[^\W_]+[\W_]*$", "", name)
    return None if shorter == name else card(shorter)


def is_other_vendor(name: str) -> bool:
    """Return whether a GPU is not NVIDIA's, so that a worker offers it only if its settings declare it."""
    return OTHER_VENDOR.search(name) is not None


def memory_gb(name: str) -> float | None:
    """Return a GPU's memory size from its name (``A100-SXM4-80GB``) or from the table. None if it is unknown."""
    parsed, known = parse_gpu_name(name), card(name)
    if parsed.mig is not None:
        return parsed.memory_gb if parsed.mig else None
    if known is None:
        return parsed.memory_gb
    is_cpu_memory = parsed.model in MODULES_WITH_CPU and parsed.memory_gb not in known.other_sizes_gb
    return known.vram_gb if parsed.memory_gb is None or is_cpu_memory else parsed.memory_gb


def nominal_gb(name: str, found_gb: float) -> float:
    """Round the memory that the driver reports up to the nominal size: 80 for an H100 that reports 79.6."""
    known, named_gb = card(name), memory_gb(name)
    sizes = [*(() if named_gb is None else (named_gb,)), *(known.other_sizes_gb if known else ())]
    near = [size for size in sizes if (1 - RESERVED_SHARE) * size <= found_gb <= size]
    if not sizes and NVIDIA.search(name):
        near = [size for size in USUAL_SIZES_GB if (1 - USUAL_RESERVED_SHARE) * size <= found_gb <= size]
    return min(near, default=found_gb)


def with_memory(gpu: Mapping[str, Any]) -> dict[str, Any]:
    """Fill in ``vram_gb`` of a GPU in a node's capabilities, if it is missing and follows from the name."""
    size_gb = None if gpu.get("vram_gb") is not None else memory_gb(gpu["name"])
    return dict(gpu) if size_gb is None else {**gpu, "vram_gb": size_gb}
