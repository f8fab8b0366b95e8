"""Compares the GPUs that a machine's worker offers with those that its offer promised. It is pure."""

from __future__ import annotations

from functools import lru_cache
from typing import Final

from ringraft import gpu_models
from ringraft.pools.fit import UNKNOWN
from ringraft.state.matching import unpack_map
from ringraft.state.records import MachineRecord
from ringraft.state.tables import Tables

SAME_SHARE: Final = 0.75
"""A GPU with this part of the promised memory and speed passes. Providers and drivers name GPUs differently."""


def shortfall(tables: Tables, machine: MachineRecord) -> str:
    """What the machine lacks; empty if nothing, or if it has not joined."""
    node = tables.nodes.get(machine.node_id)
    return "" if node is None or not node.is_worker else _shortfall(machine.capabilities, node.capabilities)


@lru_cache(maxsize=4096)
def _shortfall(promised: bytes, offered: bytes) -> str:
    wanted, gpus = (unpack_map(one).get("gpus") or [] for one in (promised, offered))
    if len(gpus) < len(wanted):
        return f"it was rented with {len(wanted)} GPU{'s' * (len(wanted) > 1)}, and offers {len(gpus) or 'none'}"
    if not wanted or any(one != wanted[0] for one in wanted):
        return ""
    name, vram_gb = wanted[0]["name"], wanted[0].get("vram_gb") or UNKNOWN
    for gpu in gpus:
        model, found = gpu_models.find_model(name), gpu_models.find_model(gpu["name"])
        if model is not None and found is not None and found.speed < SAME_SHARE * model.speed:
            return f"it was rented with {name}, and has {gpu['name']}"
        if vram_gb != UNKNOWN and (gpu.get("vram_gb") or UNKNOWN) < SAME_SHARE * vram_gb:
            return f"it was rented with GPUs of {vram_gb:g} GB, and its {gpu['name']} has {gpu['vram_gb']:g} GB"
    return ""
