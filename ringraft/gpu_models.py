"""A table of GPU models: memory size and speed by name."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from ringraft.state.gpu_names import is_named, parse_gpu_name

__all__ = ["GpuModel", "find_model", "is_named", "is_other_vendor", "memory_gb", "nominal_gb", "with_memory"]


class GpuModel(NamedTuple):
    """The specification of a GPU model."""

    vram_gb: float
    """The most common memory size."""
    speed: float
    """Approximate TFLOPS in FP16 with FP32 accumulation."""
    other_sizes_gb: tuple[float, ...] = ()
    """Other memory sizes that are sold under the same model name."""


MODELS: Final = {
    # GeForce
    "1080ti": GpuModel(11, 11),
    "2060": GpuModel(6, 26, (12,)),
    "2070": GpuModel(8, 30),
    "2080": GpuModel(8, 40),
    "2080ti": GpuModel(11, 54, (22,)),
    "titanrtx": GpuModel(24, 130),
    "titanv": GpuModel(12, 110),
    "3060": GpuModel(12, 26, (8,)),
    "3060ti": GpuModel(8, 32),
    "3070": GpuModel(8, 41),
    "3070ti": GpuModel(8, 43),
    "3080": GpuModel(10, 60, (12, 20)),
    "3080ti": GpuModel(12, 68),
    "3090": GpuModel(24, 71),
    "3090ti": GpuModel(24, 80),
    "4060": GpuModel(8, 30),
    "4060ti": GpuModel(8, 44, (16,)),
    "4070": GpuModel(12, 58),
    "4070super": GpuModel(12, 71),
    "4070ti": GpuModel(12, 80),
    "4070tisuper": GpuModel(16, 88),
    "4080": GpuModel(16, 98),
    "4080super": GpuModel(16, 104),
    "4090d": GpuModel(24, 147, (48,)),
    "4090": GpuModel(24, 165, (48,)),
    "5060": GpuModel(8, 38),
    "5060ti": GpuModel(8, 47, (16,)),
    "5070": GpuModel(12, 62),
    "5070ti": GpuModel(16, 88),
    "5080": GpuModel(16, 113),
    "5090": GpuModel(32, 210),
    # Laptops
    "3060laptop": GpuModel(6, 22),
    "3070laptop": GpuModel(8, 32),
    "3080laptop": GpuModel(8, 38, (16,)),
    "4050laptop": GpuModel(6, 18),
    "4060laptop": GpuModel(8, 23),
    "4070laptop": GpuModel(8, 31),
    "4080laptop": GpuModel(12, 49),
    "4090laptop": GpuModel(16, 66),
    "5080laptop": GpuModel(16, 70),
    "5090laptop": GpuModel(24, 90),
    # Workstations
    "a2000": GpuModel(6, 32, (12,)),
    "a4000": GpuModel(16, 77),
    "a4500": GpuModel(20, 95),
    "a5000": GpuModel(24, 111),
    "a6000": GpuModel(48, 155),
    "2000ada": GpuModel(16, 48),
    "4000ada": GpuModel(20, 107),
    "4500ada": GpuModel(24, 158),
    "5000ada": GpuModel(32, 261),
    "5880ada": GpuModel(48, 277),
    "6000ada": GpuModel(48, 364),
    "pro4000": GpuModel(24, 160),
    "pro4500": GpuModel(32, 210),
    "pro5000": GpuModel(48, 260, (72,)),
    "pro6000": GpuModel(96, 500),
    # Data centres
    "p100": GpuModel(16, 19, (12,)),
    "p40": GpuModel(24, 12),
    "t4": GpuModel(16, 65),
    "v100": GpuModel(16, 125),
    "v100s": GpuModel(32, 130),
    "l4": GpuModel(24, 121),
    "l20": GpuModel(48, 120),
    "l40": GpuModel(48, 181),
    "l40s": GpuModel(48, 362),
    "a2": GpuModel(16, 18),
    "a10": GpuModel(24, 125),
    "a10g": GpuModel(24, 70),
    "a16": GpuModel(16, 18),
    "a30": GpuModel(24, 165),
    "a40": GpuModel(48, 150),
    "a100": GpuModel(40, 312),
    "a800": GpuModel(40, 312),
    "h20": GpuModel(96, 148, (141,)),
    "h100": GpuModel(80, 989, (94, 96)),
    "h800": GpuModel(80, 989, (94,)),
    "h200": GpuModel(141, 989),
    "b200": GpuModel(180, 2250),
    "b300": GpuModel(288, 2250),
    # Modules with a Grace CPU. The GB10 shares its memory with the CPU.
    "gh200": GpuModel(96, 989, (144,)),
    "gb200": GpuModel(186, 2500),
    "gb300": GpuModel(288, 2500),
    "gb10": GpuModel(128, 125),
    # AMD
    "mi300x": GpuModel(192, 1307),
}
"""The known GPUs, keyed by the model name that ``parse_gpu_name`` returns."""

NVL_MODELS: Final = {"h100": GpuModel(94, 835), "h800": GpuModel(94, 835), "h200": GpuModel(141, 835)}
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


def find_model(name: str) -> GpuModel | None:
    """Look up a GPU's model, ignoring trailing words of the name. Return None if it is unknown."""
    parsed = parse_gpu_name(name)
    if parsed.mig and parsed.memory_gb and parsed.model in MODELS:
        compute_slices = int(re.split("[cg]", parsed.mig)[0])
        return GpuModel(parsed.memory_gb, MODELS[parsed.model].speed * compute_slices / MIG_SLICES)
    if "nvl" in parsed.forms and parsed.model in NVL_MODELS:
        return NVL_MODELS[parsed.model]
    if parsed.model in MODELS or parsed.model.endswith("laptop"):
        return MODELS.get(parsed.model)
    shorter = re.sub(r"[\W_]+[^\W_]+[\W_]*$", "", name)
    return None if shorter == name else find_model(shorter)


def is_other_vendor(name: str) -> bool:
    """Return whether a GPU is not NVIDIA's, so that a worker offers it only if its settings declare it."""
    return OTHER_VENDOR.search(name) is not None


def memory_gb(name: str) -> float | None:
    """Return a GPU's memory size from its name (``A100-SXM4-80GB``) or from the table. None if it is unknown."""
    parsed, model = parse_gpu_name(name), find_model(name)
    if parsed.mig is not None:
        return parsed.memory_gb if parsed.mig else None
    if model is None:
        return parsed.memory_gb
    is_cpu_memory = parsed.model in MODULES_WITH_CPU and parsed.memory_gb not in model.other_sizes_gb
    return model.vram_gb if parsed.memory_gb is None or is_cpu_memory else parsed.memory_gb


def nominal_gb(name: str, found_gb: float) -> float:
    """Round the memory that the driver reports up to the nominal size: 80 for an H100 that reports 79.6."""
    known, named_gb = find_model(name), memory_gb(name)
    sizes = [*(() if named_gb is None else (named_gb,)), *(known.other_sizes_gb if known else ())]
    near = [size for size in sizes if (1 - RESERVED_SHARE) * size <= found_gb <= size]
    if not sizes and NVIDIA.search(name):
        near = [size for size in USUAL_SIZES_GB if (1 - USUAL_RESERVED_SHARE) * size <= found_gb <= size]
    return min(near, default=found_gb)


def with_memory(gpu: Mapping[str, Any]) -> dict[str, Any]:
    """Fill in ``vram_gb`` of a GPU in a node's capabilities, if it is missing and follows from the name."""
    size_gb = None if gpu.get("vram_gb") is not None else memory_gb(gpu["name"])
    return dict(gpu) if size_gb is None else {**gpu, "vram_gb": size_gb}
