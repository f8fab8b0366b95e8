"""Relative speed of workers: estimated from their GPU models until it has been measured."""

from __future__ import annotations

from collections.abc import Iterator
from statistics import fmean, geometric_mean
from typing import Any, Final

from ringraft.gpu_models import find_model, memory_gb
from ringraft.state.matching import unpack_map
from ringraft.state.records import NodeRecord
from ringraft.state.tables import Tables

PROCESSORS_SPEED: Final = 1.0
"""Speed of a worker that has no GPU, or a GPU that is not in the table."""


def vram_gb(node: NodeRecord) -> float:
    """Return a worker's total GPU memory: as registered, or else from the table of GPU models."""
    return float(sum(gpu.get("vram_gb") or memory_gb(gpu["name"]) or 0 for gpu in _gpus(node)))


def speeds(tables: Tables, work_type: str) -> dict[str, float]:
    """Return each worker's relative speed for a work type, by lower-case node id.

    Measurements override estimates. Variants differ in cost, so each variant's times are normalised by the estimated
    speeds of the workers that ran it. A worker that is the only one measured keeps its estimate.
    """
    estimated = {name: _estimated_speed(node) for name, node in tables.nodes.items() if node.is_worker}
    units: dict[str, dict[str, int]] = {}
    for name, record in tables.paces.items():
        for of_type, config, unit_us in record.paces:
            if of_type == work_type and name in estimated:
                units.setdefault(config, {})[name] = unit_us
    measured: dict[str, list[float]] = {}
    for took_us in units.values():
        usual = geometric_mean(unit_us * estimated[name] for name, unit_us in took_us.items())
        for name, unit_us in took_us.items():
            measured.setdefault(name, []).append(usual / unit_us)
    return {name: fmean(measured[name]) if name in measured else speed for name, speed in estimated.items()}


def _estimated_speed(node: NodeRecord) -> float:
    return sum(one.speed for gpu in _gpus(node) if (one := find_model(gpu["name"]))) or PROCESSORS_SPEED


def _gpus(node: NodeRecord) -> Iterator[dict[str, Any]]:
    try:
        yield from unpack_map(node.capabilities).get("gpus") or ()
    except ValueError:
        return
