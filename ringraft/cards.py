"""GPUs as they are sold: what a name alone says of one."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from ringraft.state.gpu_names import fold_gpu_name


class Card(NamedTuple):
    """A GPU as it is sold; of several sizes the smallest."""

    vram_gb: float
    speed: float
    """10^12 multiplications and additions a second in half precision with sums in single, about."""


CARDS: Final = {
    "rtx3060": Card(12, 26), "rtx3070": Card(8, 41), "rtx3080": Card(10, 60), "rtx3090": Card(24, 71),
    "rtx4060": Card(8, 30), "rtx4070": Card(12, 58), "rtx4080": Card(16, 98), "rtx4090": Card(24, 165),
    "rtx5070": Card(12, 62), "rtx5080": Card(16, 113), "rtx5090": Card(32, 210),
    "rtxa4000": Card(16, 77), "rtxa5000": Card(24, 111), "rtxa6000": Card(48, 155), "rtx6000ada": Card(48, 364),
    "t4": Card(16, 65), "l4": Card(24, 121), "l40": Card(48, 181), "l40s": Card(48, 362),
    "v100": Card(16, 125), "a10": Card(24, 125), "a30": Card(24, 165), "a40": Card(48, 150), "a100": Card(40, 312),
    "h100": Card(80, 989), "h200": Card(141, 989), "gh200": Card(96, 989), "b200": Card(180, 2250),
}  # fmt: skip
"""By the beginning of the name that ``fold_gpu_name`` makes of what the driver says."""

SAID_SIZE: Final = re.compile(r"(\d+) ?gb(?![a-z0-9])")
SAID_TIMES_MAX: Final = 2
"""A larger size than so many times the table's is not the GPU's: a ``GH200 480GB`` names its processor's."""
KEPT_SHARE: Final = 0.1
"""Drivers and error correction keep up to so much of the memory for themselves."""


def card(name: str) -> Card | None:
    """What is known of a GPU, whatever follows its model's name; None: nothing."""
    folded = fold_gpu_name(name)
    known = [model for model in CARDS if folded.startswith(model)]
    return CARDS[max(known, key=len)] if known else None


def memory_gb(name: str) -> float | None:
    """The memory of a GPU: what its name says (``A100-SXM4-80GB``), else as such a one is sold; None: nobody knows."""
    known, said = card(name), SAID_SIZE.findall(name.casefold())
    # Of a part of a GPU the last size is the part's.
    if said and (known is None or float(said[-1]) <= SAID_TIMES_MAX * known.vram_gb):
        return float(said[-1])
    return None if known is None else known.vram_gb


def sold_gb(name: str, found_gb: float) -> float:
    """The memory by which people ask for a GPU, where its driver has found a little less: 80 for an H100 with 79.6."""
    sold = memory_gb(name)
    return found_gb if sold is None or not (1 - KEPT_SHARE) * sold <= found_gb < sold else sold


def with_memory(gpu: Mapping[str, Any]) -> dict[str, Any]:
    """One GPU of a node's capabilities with its memory, if that was not said and the name tells it."""
    size_gb = None if gpu.get("vram_gb") is not None else memory_gb(gpu["name"])
    return dict(gpu) if size_gb is None else {**gpu, "vram_gb": size_gb}
