"""Matching an item's requirements against a node's capabilities and current load. Both are packed maps.

CPUs and memory are summed over a node's leases. The worker chooses which GPU an item runs on, so each item counts
against every GPU that it could use, until its worker reports the model (``with_gpu_name``). So a granted item always
finds a GPU.

A GPU fraction is placed at the grant. It joins a shared GPU that has room, or starts a new one, which counts as a whole
GPU until its last lease ends. The lease records the shared GPU's id, and the worker runs all leases with one id on one
GPU. Summing fractions would be wrong: three times 0.6 is less than 2, but does not fit on two GPUs.
Only one process can use a GPU in exclusive compute mode, so no fraction joins one that may be on such a GPU.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from functools import lru_cache, reduce
from math import ceil
from operator import and_
from typing import Any, NamedTuple

import msgpack

from ringraft.state.gpu_names import fold_gpu_name, is_named
from ringraft.state.model import COMMAND_VERSION

GPU_MODELS_SINCE = 6
"""Since this version, a model name matches all of its variants. Before, whole names were compared."""

GPU_FRACTIONS_SINCE = 6
"""Since this version, items can share a GPU."""

EXCLUSIVE_GPUS_SINCE = 16
"""Since this version, a GPU that is offered with ``is_exclusive`` is not shared."""

WHOLE_GPU = 10**9
"""Fractions are added as integers out of this, so that ten times 0.1 is exactly one GPU."""

SUSPECT: bytes = msgpack.packb({"suspect": True})
"""The requirement of an item that may have killed its last machine. Every node has room for one such item."""


def unpack_map(packed: bytes) -> dict[str, Any]:
    """Decode a msgpack map; empty bytes give {}. Raises ValueError if the bytes are not a map."""
    if not packed:
        return {}
    try:
        value = msgpack.unpackb(packed)
    except (ValueError, msgpack.exceptions.UnpackException) as error:
        raise ValueError("not msgpack") from error
    if not isinstance(value, dict):
        raise ValueError("not a map")
    return value


@lru_cache(maxsize=4096)
def requirements_fault(packed: bytes) -> str | None:
    """The validation error of packed requirements, or None if they are valid."""
    try:
        wanted = unpack_map(packed)
    except ValueError as error:
        return f"is {error}"
    gpu = wanted.get("gpu")
    if isinstance(gpu, dict):
        names = gpu.get("names")
        if names is not None and not (isinstance(names, list) and all(isinstance(name, str) for name in names)):
            return "gpu.names must be a list of names"
        if not _are_amounts(gpu, "count", "min_vram_gb"):
            return "gpu.count and gpu.min_vram_gb must be numbers"
    elif gpu is not None and not isinstance(gpu, str):
        return "gpu must be a name or a map of names, count and min_vram_gb"
    return _common_fault(wanted)


@lru_cache(maxsize=4096)
def capabilities_fault(packed: bytes) -> str | None:
    """The validation error of packed capabilities, or None if they are valid."""
    try:
        offered = unpack_map(packed)
    except ValueError as error:
        return f"is {error}"
    gpus = offered.get("gpus")
    if gpus is not None and not isinstance(gpus, list):
        return "gpus must be a list of maps with name and vram_gb"
    for gpu in gpus or ():
        if not isinstance(gpu, dict) or not isinstance(gpu.get("name"), str) or not _are_amounts(gpu, "vram_gb"):
            return "gpus must be a list of maps with name and vram_gb"
    return _common_fault(offered)


def _common_fault(value: dict[str, Any]) -> str | None:
    if not _are_amounts(value, "cpus", "memory_gb"):
        return "cpus and memory_gb must be numbers"
    if value.get("labels") is not None and not isinstance(value["labels"], dict):
        return "labels must be a map"
    return None


def _are_amounts(value: dict[str, Any], *names: str) -> bool:
    return all(value.get(name) is None or type(value[name]) in (int, float) for name in names)


@lru_cache(maxsize=16384)
def mismatch(requirements: bytes, capabilities: bytes, version: int = COMMAND_VERSION) -> str | None:
    """The first requirement that the capabilities do not meet (gpu, cpus, memory_gb, labels), or None."""
    if not requirements:
        return None
    wanted, offered = unpack_map(requirements), unpack_map(capabilities)
    if wanted.get("gpu") is not None and not _has_gpus(wanted["gpu"], offered.get("gpus") or [], version):
        return "gpu"
    for amount in ("cpus", "memory_gb"):
        if wanted.get(amount) is not None and (offered.get(amount) or 0) < wanted[amount]:
            return amount
    labels = offered.get("labels") or {}
    if any(name not in labels or labels[name] != value for name, value in (wanted.get("labels") or {}).items()):
        return "labels"
    return None


def _has_gpus(wanted: str | dict[str, Any], gpus: list[dict[str, Any]], version: int) -> bool:
    return sum(1 for gpu in gpus if fits_gpu(wanted, gpu, version)) >= gpu_count(wanted)


def gpu_count(wanted: str | Mapping[str, Any] | None) -> float:
    """The number of GPUs that a ``gpu`` requirement asks for."""
    return 0 if wanted is None else 1 if isinstance(wanted, str) else wanted.get("count") or 1


def gpu_fraction(wanted: str | Mapping[str, Any] | None) -> int:
    """The fraction that a ``gpu`` requirement asks for, out of ``WHOLE_GPU``; 0 for whole GPUs or none."""
    count = gpu_count(wanted)
    # Rounded down, so that six times 1/6 fits.
    return max(1, int(count * WHOLE_GPU)) if 0 < count < 1 else 0


def fits_gpu(wanted: str | Mapping[str, Any], gpu: Mapping[str, Any], version: int = COMMAND_VERSION) -> bool:
    """Whether one of a node's GPUs meets a ``gpu`` requirement."""
    if isinstance(wanted, str):
        wanted = {"names": [wanted]}
    names, vram_gb = wanted.get("names"), gpu.get("vram_gb") or 0
    if version >= GPU_MODELS_SINCE:
        has_name = not names or any(is_named(name, gpu["name"], vram_gb) for name in names)
    else:
        has_name = not names or fold_gpu_name(gpu["name"]) in map(fold_gpu_name, names)
    return has_name and vram_gb >= (wanted.get("min_vram_gb") or 0)


MODELS_SEPARATOR = ";"
"""If an item's GPUs differ, its worker reports the name of each, with this between them."""
SLOTS_MAX = 4096
"""The most that ``worker.slots`` may be."""
AMOUNT_MAX = 1 << 40
"""Larger amounts of CPUs or GiB are clamped to this."""


class Need(NamedTuple):
    """The resources that an item uses on its node."""

    cpus: int
    """In thousandths, like ``memory``, because integer sums do not depend on their order."""
    memory: int
    gpus: int
    """The number of GPUs, rounded up."""
    fraction: int
    """The part of one GPU, out of ``WHOLE_GPU``; 0 for whole GPUs and for none."""


@lru_cache(maxsize=4096)
def need_of(requirements: bytes) -> Need:
    """The CPUs, memory and GPUs that packed requirements consume. Labels must match but are not consumed."""
    wanted = unpack_map(requirements)
    gpu = wanted.get("gpu")
    cpus, memory = _thousandths(wanted.get("cpus")), _thousandths(wanted.get("memory_gb"))
    return Need(cpus, memory, ceil(_bounded(gpu_count(gpu))), gpu_fraction(gpu))


@lru_cache(maxsize=4096)
def with_suspect(requirements: bytes) -> bytes:
    """Add ``SUSPECT`` to packed requirements."""
    packed: bytes = msgpack.packb(unpack_map(requirements) | unpack_map(SUSPECT))
    return packed


@lru_cache(maxsize=4096)
def with_gpu_name(requirements: bytes, name: str) -> bytes:
    """Narrow packed requirements to the model of GPU that an item has got."""
    wanted = unpack_map(requirements)
    if (gpu := wanted.get("gpu")) is None:
        return requirements
    packed: bytes = msgpack.packb(wanted | {"gpu": of_model(gpu, name)})
    return packed


def of_model(wanted: str | Mapping[str, Any], name: str) -> dict[str, Any]:
    """Narrow a ``gpu`` requirement to one model, or to one for each of its GPUs."""
    others, names = {} if isinstance(wanted, str) else wanted, name.split(MODELS_SEPARATOR)
    if 1 < len(names) == gpu_count(wanted):
        return {**others, "names": names, "one_of_each": True}
    return {**others, "names": [name]}


@lru_cache(maxsize=4096)
def _by_model(requirements: bytes) -> tuple[bytes, ...]:
    """Split the requirements of an item whose GPUs are known to differ into one for each GPU."""
    gpu = unpack_map(requirements)["gpu"]
    if isinstance(gpu, str) or "one_of_each" not in gpu or len(gpu.get("names") or ()) != gpu_count(gpu):
        return (requirements,)
    single = {"count": 1, "min_vram_gb": gpu.get("min_vram_gb")}
    return tuple(msgpack.packb({"gpu": single | {"names": [name]}}) for name in gpu["names"])


@lru_cache(maxsize=4096)
def is_suspect(requirements: bytes) -> bool:
    return unpack_map(requirements).get("suspect") is True


@lru_cache(maxsize=4096)
def _offered(capabilities: bytes) -> tuple[int, int]:
    """A node's CPUs and GB of memory, both in thousandths."""
    offered = unpack_map(capabilities)
    return _thousandths(offered.get("cpus")), _thousandths(offered.get("memory_gb"))


def default_slots(capabilities: Mapping[str, Any]) -> int:
    """The slots of a worker without ``worker.slots``: one for each CPU and each GPU, so that none idles without one."""
    return min(SLOTS_MAX, ceil(_bounded(capabilities.get("cpus")) or 1) + len(capabilities.get("gpus") or ()))


@lru_cache(maxsize=16384)
def share_of(requirements: bytes, capabilities: bytes, slots: int) -> int:
    """The part of a node that an item holds, in billionths: its largest share of the slots, CPUs, memory and GPUs."""
    need, (cpus, memory) = need_of(requirements), _offered(capabilities)
    gpus = len(unpack_map(capabilities).get("gpus") or ())
    parts = (
        (1, slots),
        (need.cpus, cpus),
        (need.memory, memory),
        (need.fraction or need.gpus * WHOLE_GPU, gpus * WHOLE_GPU),
    )
    return min(WHOLE_GPU, max(WHOLE_GPU * held // owned for held, owned in parts if owned > 0)) if slots else WHOLE_GPU


@lru_cache(maxsize=16384)
def _gpus_for(requirements: bytes, capabilities: bytes, version: int) -> int:
    """A bit mask of the node's GPUs that meet the requirements."""
    gpu, gpus = unpack_map(requirements).get("gpu"), unpack_map(capabilities).get("gpus") or []
    return sum(1 << place for place, owned in enumerate(gpus) if gpu is not None and fits_gpu(gpu, owned, version))


@lru_cache(maxsize=4096)
def _exclusive_gpus(capabilities: bytes) -> int:
    """A bit mask of the node's GPUs in exclusive compute mode."""
    gpus = unpack_map(capabilities).get("gpus") or []
    return sum(1 << place for place, gpu in enumerate(gpus) if gpu.get("is_exclusive") is True)


def _gpus_for_all(sharers: Iterable[bytes], capabilities: bytes, version: int) -> int:
    """A bit mask of the node's GPUs that meet all of these requirements."""
    return reduce(and_, (_gpus_for(requirements, capabilities, version) for requirements in sharers))


def _thousandths(amount: Any) -> int:
    return round(_bounded(amount) * 1000)


def _bounded(amount: Any) -> float:
    # NaN compares as false and counts as 0.
    return min(amount, AMOUNT_MAX) if amount is not None and amount > 0 else 0


def may_take_rarer_gpu(requirements: bytes, other: bytes, capabilities: bytes, version: int) -> bool:
    """Whether an item may run both on a GPU that another one could use, and on one that it could not."""
    own, others = _gpus_for(requirements, capabilities, version), _gpus_for(other, capabilities, version)
    return bool(own & others and own & ~others)


class Load:
    """The resources used by all leases of one node."""

    __slots__ = ("cpus", "gpus", "memory", "shared", "suspects")

    def __init__(self) -> None:
        self.cpus = 0
        self.memory = 0
        self.suspects = 0
        self.gpus: dict[bytes, int] = {}
        """Whole-GPU requirements -> number of leases. There are never more entries than GPUs."""
        self.shared: dict[int, dict[bytes, int]] = {}
        """Shared GPU id -> fractional requirements -> number of leases."""

    def copy(self) -> Load:
        other = Load()
        other.cpus, other.memory, other.gpus = self.cpus, self.memory, self.gpus.copy()
        other.shared = {shared_gpu: leases.copy() for shared_gpu, leases in self.shared.items()}
        other.suspects = self.suspects
        return other

    def add(self, requirements: bytes, leases: int = 1, shared_gpu: int | None = None) -> None:
        """Add leases, or remove them with a negative count. A fraction without ``shared_gpu`` counts as a whole GPU."""
        need = need_of(requirements)
        self.cpus += leases * need.cpus
        self.memory += leases * need.memory
        self.suspects += leases * is_suspect(requirements)
        if not need.gpus:
            return
        counts = self.gpus if shared_gpu is None else self.shared.setdefault(shared_gpu, {})
        for part in _by_model(requirements):
            counts[part] = counts.get(part, 0) + leases
            if not counts[part]:
                del counts[part]
        if shared_gpu is not None and not counts:
            del self.shared[shared_gpu]

    def __bool__(self) -> bool:
        return bool(self.cpus or self.memory or self.gpus or self.shared or self.suspects)

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Load):
            return NotImplemented
        return all(getattr(self, name) == getattr(other, name) for name in self.__slots__)

    __hash__ = None  # type: ignore[assignment]

    def leaves_room(self, requirements: bytes, capabilities: bytes, version: int, runs_on: int | None = None) -> bool:
        """Whether an item that the idle node could run also fits beside its current leases.

        An item that already ``runs_on`` a shared GPU cannot move to another.
        """
        if self.suspects and is_suspect(requirements):
            return False
        need, (cpus, memory) = need_of(requirements), _offered(capabilities)
        if (need.cpus and self.cpus + need.cpus > cpus) or (need.memory and self.memory + need.memory > memory):
            return False
        if not need.gpus or not (self.gpus or self.shared):
            return True
        if runs_on is not None and runs_on in self.shared:
            return self._left_of(runs_on) >= need.fraction
        if need.fraction and runs_on is None and self.shared_gpu_for(requirements, capabilities, version) is not None:
            return True
        own = _gpus_for(requirements, capabilities, version)
        free = own.bit_count()
        for other, leases in self.gpus.items():
            free -= min(leases * need_of(other).gpus, (own & _gpus_for(other, capabilities, version)).bit_count())
        free -= sum(1 for sharers in self.shared.values() if own & _gpus_for_all(sharers, capabilities, version))
        return free >= need.gpus

    def free_models(self, requirements: bytes, capabilities: bytes, version: int) -> Iterator[str]:
        """The names of the node's GPU models of which an item could have all of its GPUs now, smallest first."""
        suitable, gpus = _gpus_for(requirements, capabilities, version), unpack_map(capabilities).get("gpus") or []
        for name in dict.fromkeys(gpu["name"] for gpu in sorted(gpus, key=lambda one: one.get("vram_gb") or 0)):
            narrowed = with_gpu_name(requirements, name)
            named = _gpus_for(narrowed, capabilities, version)
            is_suitable = not named & ~suitable and named.bit_count() >= need_of(requirements).gpus > 0
            if is_suitable and self.leaves_room(narrowed, capabilities, version):
                yield name

    def _left_of(self, shared_gpu: int) -> int:
        return WHOLE_GPU - sum(need_of(other).fraction * leases for other, leases in self.shared[shared_gpu].items())

    def shared_gpu_for(
        self, requirements: bytes, capabilities: bytes, version: int, preferred: int | None = None
    ) -> int | None:
        """A shared GPU that has room for a fraction: the preferred one, or else the fullest and oldest, or None."""
        own, fraction = _gpus_for(requirements, capabilities, version), need_of(requirements).fraction
        if version >= EXCLUSIVE_GPUS_SINCE:
            own &= ~_exclusive_gpus(capabilities)
        fitting = []
        for shared_gpu, sharers in self.shared.items():
            left = self._left_of(shared_gpu) - fraction
            if left < 0:
                continue
            # The worker chose the GPU, so every GPU that it may have chosen must suit the new item.
            candidates = _gpus_for_all(sharers, capabilities, version)
            if candidates and not candidates & ~own:
                fitting.append((shared_gpu != preferred, left, shared_gpu))
        return min(fitting)[-1] if fitting else None
