"""Chooses the GPUs of a program that runs without a worker, under ``game check`` or ``work reproduce``."""

from __future__ import annotations

import json
import math
from collections.abc import Mapping
from typing import Any, NamedTuple

from ringraft.state.matching import fits_gpu, gpu_count
from ringraft.worker.item import Needs
from ringraft.worker.machine.gpu_detection import detect
from ringraft.worker.machine.gpus import Gpus
from ringraft.worker.visibility import CUDA, given_amd_gpus, given_gpus


class LocalGpus(NamedTuple):
    ids: tuple[str, ...] | None
    """None leaves the choice to the program, which may find a GPU that is not known here."""
    warning: str = ""
    """How they differ from those that a worker would give. It lacks the sentence's subject."""


def local_gpus(requirements: Mapping[str, Any] | None, *, may_borrow: bool = False) -> LocalGpus:
    """Return the GPUs that a worker on this machine would give, or else those that there are. Queries the driver."""
    wanted = Needs.of(requirements).gpu
    if wanted is None and not may_borrow:
        return LocalGpus(())
    count, detection = max(1, math.ceil(gpu_count(wanted))), detect({})
    if detection.gpus:
        gpus = Gpus(detection.offered, tuple(detection.gpus))
        for name, gpu in detection.gpus.items():
            gpus.note_foreign_memory(name, gpu.vram_used_gb or 0)
        fits = wanted is None or sum(fits_gpu(wanted, gpu) for gpu in detection.offered) >= count
        gpus.reserve(0, wanted if fits and wanted is not None else {"count": count})
        ids = gpus.gpu_ids_of(0)
    else:
        ids = (given_amd_gpus() or given_gpus() or ())[:count]
        fits = wanted is None or len(ids) == count
    if fits:
        return LocalGpus(ids or None)
    asked = f"asks for the GPU {json.dumps(wanted)}"
    if ids:
        names = ", ".join(detection.gpus[name].name if name in detection.gpus else name for name in ids)
        return LocalGpus(ids, f"{asked}, which this machine lacks, and runs on {names}")
    causes = "".join(f" ({cause})" for cause in (*detection.failures, *detection.differences, *detection.notes))
    return LocalGpus(
        None, f"{asked}, and runs without, because none was found{causes}; name a GPU in {CUDA} if there is one"
    )
