"""What a node's leases take of it, and whether an item fits beside them.

CPUs and memory are sums. GPUs are counted by what they were asked for: which of several that fit an item
runs on is its worker's choice, so each item counts against every GPU that it may have. A node whose GPUs
differ so keeps one free that nobody else could use; what is granted always finds its own.

A fraction of a GPU is placed when it is granted: it joins a shared GPU that has room, or starts a new one, which counts
as one whole GPU until its last lease ends. The lease records the shared GPU's id, and the worker runs all leases with
one id on one card. A sum of fractions would not do: three times 0.6 is less than 2, and does not fit on two cards.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache, reduce
from math import ceil
from operator import and_
from typing import Any, NamedTuple

from ringraft.state.scheduling.matching import WHOLE_GPU, fits_gpu, gpu_count, gpu_fraction, unpack_map

AMOUNT_MAX = 1 << 40
"""More CPUs or GiB than any node has: what says more counts as this."""


class Need(NamedTuple):
    """What an item takes of the node that runs it."""

    cpus: int
    """In thousandths, as ``memory``: sums of whole numbers are the same in any order."""
    memory: int
    gpus: int
    """Rounded up."""
    fraction: int
    """The part of one GPU, out of ``WHOLE_GPU``; 0 for whole GPUs and for none."""


@lru_cache(maxsize=4096)
def need_of(requirements: bytes) -> Need:
    """The amounts in packed requirements; labels are met and not taken."""
    wanted = unpack_map(requirements)
    gpu = wanted.get("gpu")
    cpus, memory = _thousandths(wanted.get("cpus")), _thousandths(wanted.get("memory_gb"))
    return Need(cpus, memory, ceil(_bounded(gpu_count(gpu))), gpu_fraction(gpu))


@lru_cache(maxsize=4096)
def _offered(capabilities: bytes) -> tuple[int, int]:
    """CPUs and memory in thousandths."""
    offered = unpack_map(capabilities)
    return _thousandths(offered.get("cpus")), _thousandths(offered.get("memory_gb"))


@lru_cache(maxsize=16384)
def _gpus_for(requirements: bytes, capabilities: bytes, version: int) -> int:
    """The GPUs among the capabilities that an item may have, a bit for each."""
    gpu, gpus = unpack_map(requirements).get("gpu"), unpack_map(capabilities).get("gpus") or []
    return sum(1 << place for place, owned in enumerate(gpus) if gpu is not None and fits_gpu(gpu, owned, version))


def _gpus_for_all(sharers: Iterable[bytes], capabilities: bytes, version: int) -> int:
    """The GPUs that meet each of these requirements, a bit for each."""
    return reduce(and_, (_gpus_for(requirements, capabilities, version) for requirements in sharers))


def _thousandths(amount: Any) -> int:
    return round(_bounded(amount) * 1000)


def _bounded(amount: Any) -> float:
    # What is no number at all compares as false.
    return min(amount, AMOUNT_MAX) if amount is not None and amount > 0 else 0


class Load:
    """What the leases of one node take together."""

    __slots__ = ("cpus", "gpus", "memory", "shared")

    def __init__(self) -> None:
        self.cpus = 0
        self.memory = 0
        self.gpus: dict[bytes, int] = {}
        """Requirements with whole GPUs -> leases that have them: never more than there are GPUs."""
        self.shared: dict[int, dict[bytes, int]] = {}
        """Id of a shared GPU -> requirements with a fraction -> leases that have them on this GPU."""

    def copy(self) -> Load:
        other = Load()
        other.cpus, other.memory, other.gpus = self.cpus, self.memory, self.gpus.copy()
        other.shared = {shared_gpu: leases.copy() for shared_gpu, leases in self.shared.items()}
        return other

    def add(self, requirements: bytes, leases: int = 1, shared_gpu: int | None = None) -> None:
        """Count so many leases more, or fewer. A fraction without a ``shared_gpu`` counts as a whole GPU."""
        need = need_of(requirements)
        self.cpus += leases * need.cpus
        self.memory += leases * need.memory
        if not need.gpus:
            return
        counts = self.gpus if shared_gpu is None else self.shared.setdefault(shared_gpu, {})
        counts[requirements] = counts.get(requirements, 0) + leases
        if not counts[requirements]:
            del counts[requirements]
        if shared_gpu is not None and not counts:
            del self.shared[shared_gpu]

    def __bool__(self) -> bool:
        return bool(self.cpus or self.memory or self.gpus or self.shared)

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Load):
            return NotImplemented
        return all(getattr(self, name) == getattr(other, name) for name in self.__slots__)

    __hash__ = None  # type: ignore[assignment]

    def leaves_room(self, requirements: bytes, capabilities: bytes, version: int) -> bool:
        """Whether an item that the idle node could run fits beside what it runs."""
        need, (cpus, memory) = need_of(requirements), _offered(capabilities)
        if (need.cpus and self.cpus + need.cpus > cpus) or (need.memory and self.memory + need.memory > memory):
            return False
        if not need.gpus or not (self.gpus or self.shared):
            return True
        if need.fraction and self.shared_gpu_for(requirements, capabilities, version) is not None:
            return True
        own = _gpus_for(requirements, capabilities, version)
        free = own.bit_count()
        for other, leases in self.gpus.items():
            free -= min(leases * need_of(other).gpus, (own & _gpus_for(other, capabilities, version)).bit_count())
        free -= sum(1 for sharers in self.shared.values() if own & _gpus_for_all(sharers, capabilities, version))
        return free >= need.gpus

    def shared_gpu_for(self, requirements: bytes, capabilities: bytes, version: int) -> int | None:
        """The fullest shared GPU that has room for a fraction, the oldest among equals; None when there is none."""
        own, fraction = _gpus_for(requirements, capabilities, version), need_of(requirements).fraction
        found = []
        for shared_gpu, sharers in self.shared.items():
            left = WHOLE_GPU - fraction - sum(need_of(other).fraction * leases for other, leases in sharers.items())
            if left < 0:
                continue
            # The worker chose the card, so every card that it may have chosen must suit the new item.
            candidates = _gpus_for_all(sharers, capabilities, version)
            if candidates and not candidates & ~own:
                found.append((left, shared_gpu))
        return min(found)[1] if found else None
