"""The variables that choose GPUs: those that the worker was started with, and those that a program gets.

NVIDIA's driver reads ``CUDA_VISIBLE_DEVICES``. AMD's has two layers. ROCr, below every program, shows the GPUs in
``ROCR_VISIBLE_DEVICES`` and numbers them from 0. HIP chooses among those by ``HIP_VISIBLE_DEVICES``, or without it by
``CUDA_VISIBLE_DEVICES``. An empty list hides all GPUs, although older releases of HIP ignore it. Unless Slurm knows
the vendor, it puts the same list into ROCr's variable and CUDA's. That names the same GPUs twice, and is not meant
as two layers. Ray refuses to start with ROCr's variable alone, so a program that gets it also gets HIP's.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import takewhile
from typing import Final

from ringraft.config import inherited_environment

CUDA: Final = "CUDA_VISIBLE_DEVICES"
HIP: Final = "HIP_VISIBLE_DEVICES"
ROCR: Final = "ROCR_VISIBLE_DEVICES"
AMD_PREFIX: Final = "ROCR-"
"""An id with this prefix has a GPU's entry for ``ROCR_VISIBLE_DEVICES``. Any other id is one for CUDA's variable."""


def given_gpus() -> tuple[str, ...] | None:
    """Return the entries of ``CUDA_VISIBLE_DEVICES``, or None if it is not set."""
    return _entries(inherited_environment(), CUDA)


def given_amd_gpus() -> tuple[str, ...] | None:
    """Return the ids of the GPUs that AMD's variables leave to this process; None if they choose nothing."""
    environment = inherited_environment()
    lower, upper = _rocr_entries(environment), _hip_entries(environment)
    if lower is None:
        gpu_ids = upper if HIP in environment else None
    elif upper is None:
        gpu_ids = lower
    else:
        by_entry = {gpu_id: gpu_id for gpu_id in lower if not gpu_id.isdigit()}
        by_entry |= {str(number): gpu_id for number, gpu_id in enumerate(lower)}
        gpu_ids = tuple(by_entry[entry] for entry in takewhile(by_entry.__contains__, upper))
    return None if gpu_ids is None else tuple(AMD_PREFIX + gpu_id for gpu_id in gpu_ids)


def gpu_variables(ids: Sequence[str] | None) -> dict[str, str]:
    """Return the variables that show a program the GPUs with these ids, or with None all that this process sees."""
    environment = inherited_environment(CUDA, HIP, ROCR)
    lists: dict[str, Sequence[str] | None] = {ROCR: _rocr_entries(environment), CUDA: ids}
    if ids is None:
        lists |= {CUDA: _entries(environment, CUDA), HIP: _entries(environment, HIP)}
    elif ids and ids[0].startswith(AMD_PREFIX):
        # ROCr's variable also binds OpenCL, and PyTorch counts the GPUs by it.
        lists = {ROCR: [name.removeprefix(AMD_PREFIX) for name in ids], CUDA: _numbers(ids)}
    if (lower := lists[ROCR]) is not None and lists.get(HIP) is None:
        lists[HIP] = _numbers(lower) if lists[CUDA] is None else lists[CUDA]
    return {name: ",".join(entries) for name, entries in lists.items() if entries is not None}


def _numbers(gpu_ids: Sequence[str]) -> list[str]:
    return [str(number) for number in range(len(gpu_ids))]


def _hip_entries(environment: Mapping[str, str]) -> tuple[str, ...] | None:
    return _entries(environment, HIP if HIP in environment else CUDA)


def _rocr_entries(environment: Mapping[str, str]) -> tuple[str, ...] | None:
    """Return None also if the variable only repeats the upper layer's."""
    entries = _entries(environment, ROCR)
    return None if entries == _hip_entries(environment) else entries


def _entries(environment: Mapping[str, str], variable: str) -> tuple[str, ...] | None:
    """Return a variable's entries before the first empty or negative one, or None if it is not set."""
    if variable not in environment:
        return None
    entries = map(str.strip, environment[variable].split(","))
    return tuple(takewhile(lambda name: name and not name.startswith("-"), entries))
