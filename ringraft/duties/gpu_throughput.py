"""How much workers can do beside each other: by the names of their GPUs, until it was measured."""

from __future__ import annotations

from collections.abc import Iterator
from statistics import fmean, geometric_mean
from typing import Any, Final

from ringraft.base.gpu_models import card, memory_gb
from ringraft.state.matching import unpack_map
from ringraft.state.records import NodeRecord
from ringraft.state.tables import Tables

PROCESSORS_SPEED: Final = 1.0
"""Of a worker without a GPU, or with one that is not in the table."""


def vram_gb(node: NodeRecord) -> float:
    """GPU memory of a worker: as it registered, else as its GPUs are sold."""
    return float(sum(gpu.get("vram_gb") or memory_gb(gpu["name"]) or 0 for gpu in _gpus(node)))


def speeds(tables: Tables, work_type: str) -> dict[str, float]:
    """How fast each worker (lower-case id) does a work type, beside the others.

    What was measured goes before what is said of its GPUs. Configs take differently long, so each one's units are
    first related to what the table says of all who did them: who was measured alone stays where the table has it.
    """
    said = {name: _said(node) for name, node in tables.nodes.items() if node.is_worker}
    units: dict[str, dict[str, int]] = {}
    for name, record in tables.paces.items():
        for of_type, config, unit_us in record.paces:
            if of_type == work_type and name in said:
                units.setdefault(config, {})[name] = unit_us
    measured: dict[str, list[float]] = {}
    for took_us in units.values():
        usual = geometric_mean(unit_us * said[name] for name, unit_us in took_us.items())
        for name, unit_us in took_us.items():
            measured.setdefault(name, []).append(usual / unit_us)
    return {name: fmean(measured[name]) if name in measured else speed for name, speed in said.items()}


def _said(node: NodeRecord) -> float:
    return sum(one.speed for gpu in _gpus(node) if (one := card(gpu["name"]))) or PROCESSORS_SPEED


def _gpus(node: NodeRecord) -> Iterator[dict[str, Any]]:
    try:
        yield from unpack_map(node.capabilities).get("gpus") or ()
    except ValueError:
        return
