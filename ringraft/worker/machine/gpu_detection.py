"""Decides which GPUs a worker offers, from NVML, its environment (``visibility``) and what the settings declare."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import takewhile
from typing import Any, Final

from ringraft import gpu_models
from ringraft.config import inherited_environment
from ringraft.worker.machine import nvml, nvml_process
from ringraft.worker.machine.nvml import Device, Gpu
from ringraft.worker.visibility import CUDA, HIP, ROCR, given_amd_gpus, given_gpus

GPUS_MAX: Final = 64
"""Maximum GPUs that the API accepts for one node."""
SAME_MEMORY_GB: Final = 1.0


@dataclass(slots=True)
class Detection:
    """The detected GPUs that the worker offers, and the notes and errors about them for the operator."""

    gpus: dict[str, Gpu] = field(default_factory=dict)
    """Keyed by the id that ``visibility.gpu_variables`` takes."""
    failures: list[str] = field(default_factory=list)
    """Errors from a driver or GPU that does not respond."""
    differences: list[str] = field(default_factory=list)
    """Mismatches between the machine and the settings or ``CUDA_VISIBLE_DEVICES``."""
    notes: list[str] = field(default_factory=list)
    """Informational messages about conditions that may be intended."""
    lacks_declared: bool = False
    """True if there are fewer GPUs than the settings declare."""
    exclusive: set[str] = field(default_factory=set)
    """The ids of the GPUs in exclusive compute mode."""

    @property
    def offered(self) -> list[dict[str, Any]]:
        """The GPUs in the format of the capabilities, each with its advertised memory size."""
        return [_as_offered(gpu, is_exclusive=gpu_id in self.exclusive) for gpu_id, gpu in self.gpus.items()]


def detect(capabilities: Mapping[str, Any], *, all_gpus: bool = False) -> Detection:
    """Query the driver. Blocks, so call it in a thread. ``capabilities`` come from the settings and may declare GPUs.

    No more GPUs are offered than are declared, unless ``all_gpus`` is set. Declared GPUs are trusted only when NVML is
    unavailable.
    """
    named = [Gpu(gpu["name"], vram_gb=gpu.get("vram_gb")) for gpu in capabilities.get("gpus") or ()]
    if "gpus" in capabilities and all(gpu_models.is_other_vendor(gpu.name) for gpu in named):
        return _unchecked(named)
    try:
        detection = _visible(nvml_process.SHARED.devices())
    except nvml.NoLibrary as error:
        detection = _unchecked(named)
        if named or error.has_driver:
            detection.notes.append(f"{'the declared GPUs are not checked' if named else 'no GPU is offered'}: {error}")
        return detection
    except nvml.DriverFailure as error:
        detection = Detection(lacks_declared=bool(named))
        # Machine images with NVIDIA's library are also used on machines without a GPU.
        (detection.failures if named or error.is_loaded else detection.notes).append(str(error))
        return detection
    if named:
        _reconcile(detection, named, all_gpus=all_gpus)
    if len(detection.gpus) > GPUS_MAX:
        detection.notes.append(f"only {GPUS_MAX} of the {len(detection.gpus)} GPUs are offered")
        detection.gpus = dict(list(detection.gpus.items())[:GPUS_MAX])
    return detection


def _unchecked(named: Sequence[Gpu]) -> Detection:
    if not named:
        return Detection()
    ids, variables = _given_ids(named)
    gpus = (replace(gpu, vram_gb=_offered_gb(gpu)) for gpu in named)
    found = Detection(dict(zip(ids, gpus, strict=False)))
    if len(found.gpus) < len(named):
        found.differences.append(f"{_listed(named)} declared, but {variables} leaves {len(found.gpus)}")
    return found


def _given_ids(named: Sequence[Gpu]) -> tuple[Iterable[str], str]:
    """Return the ids that the worker's environment leaves for declared GPUs, and the variables that chose them."""
    is_nvidia = any(gpu_models.find_model(gpu.name) and not gpu_models.is_other_vendor(gpu.name) for gpu in named)
    if not is_nvidia and (amd_ids := given_amd_gpus()) is not None:
        return amd_ids, " with ".join(name for name in (ROCR, HIP, CUDA) if name in inherited_environment())
    if (given := given_gpus()) is None:
        return map(str, range(len(named))), CUDA
    return takewhile(re.compile(r"\d|GPU-|MIG-").match, given), CUDA


def _visible(devices: Sequence[Device]) -> Detection:
    """The GPUs that CUDA shows this process. Programs receive UUIDs, which do not depend on the device order."""
    detection, given = Detection(), given_gpus()
    if given is None:
        for device in devices:
            _add(detection, device)
        return detection
    if any(entry[0].isdigit() for entry in given):
        devices = _in_cuda_order(devices, detection)
    lost = [device for device in devices if device.whole_gpu is None]
    chosen: list[Device | Gpu] = []
    for entry in given:
        match _matching(entry, devices):
            case [gpu] if gpu not in chosen:
                chosen.append(gpu)
            case [_]:
                detection.differences.append(f"CUDA_VISIBLE_DEVICES names {entry} twice, so CUDA shows no GPU")
                return detection
            case [] if lost and entry.startswith(("GPU-", "MIG-")):
                # A failed GPU does not report its UUID.
                chosen += [device for device in lost if device not in chosen]
            case _:
                message = (
                    f"{entry!r} in CUDA_VISIBLE_DEVICES is not one GPU of this machine: "
                    "CUDA ignores it and all later entries"
                )
                (detection.differences if re.match(r"\d|GPU-|MIG-", entry) else detection.notes).append(message)
                break
    for gpu in chosen:
        _add(detection, gpu)
    return detection


def _matching(entry: str, devices: Sequence[Device]) -> Sequence[Device | Gpu]:
    """The devices that match an entry of ``CUDA_VISIBLE_DEVICES``, which is an index or a UUID prefix."""
    if number := re.match(r"[0-9]{1,9}", entry):
        return devices[int(number[0]) :][:1]
    if entry.startswith("GPU-"):
        return [device for device in devices if device.whole_gpu is not None and _has_prefix(device.whole_gpu, entry)]
    if not entry.startswith("MIG-"):
        return []
    old = [device.old_slice_ids[entry] for device in devices if entry in device.old_slice_ids]
    return old or [gpu for device in devices for gpu in device.slices or () if _has_prefix(gpu, entry)]


def _has_prefix(gpu: Gpu, entry: str) -> bool:
    return (gpu.uuid or "").lower().startswith(entry.lower())


def _in_cuda_order(devices: Sequence[Device], detection: Detection) -> Sequence[Device]:
    """Sort as CUDA does: fastest first and then by PCI address, or by address only if ``CUDA_DEVICE_ORDER`` says so."""
    if all(device.bus is not None for device in devices):
        devices = sorted(devices, key=lambda device: device.bus or ())
    names = {device.whole_gpu.name for device in devices if device.whole_gpu is not None}
    if len(names) < 2 or inherited_environment().get("CUDA_DEVICE_ORDER") == "PCI_BUS_ID":
        return devices
    detection.notes.append(
        "the GPUs differ, so CUDA's fastest-first numbering of CUDA_VISIBLE_DEVICES is estimated: "
        "use UUIDs, or set CUDA_DEVICE_ORDER=PCI_BUS_ID"
    )
    speeds = {name: known.speed for name in names if (known := gpu_models.find_model(name)) is not None}

    def speed(device: Device) -> float:
        if device.whole_gpu is None:
            return 0
        return speeds[device.whole_gpu.name] if len(speeds) == len(names) else device.whole_gpu.vram_gb or 0

    return sorted(devices, key=speed, reverse=True)


def _add(result: Detection, device: Device | Gpu) -> None:
    """Add to the offered GPUs a MIG slice, a whole GPU, or all the slices of a GPU in MIG mode."""
    gpus: Sequence[Gpu] = ()
    if isinstance(device, Gpu):
        gpus = (device,)
    elif device.whole_gpu is None:
        result.failures.append(
            f"GPU {device.index} does not answer and is not offered ({device.error}): see nvidia-smi"
        )
    elif device.slices == ():
        result.notes.append(f"GPU {device.index} is in MIG mode and has no visible MIG instances, so it is not offered")
    else:
        gpus = device.slices or (device.whole_gpu,)
        if device.is_exclusive:
            result.exclusive.add(device.whole_gpu.uuid or "")
            result.notes.append(
                f"GPU {device.index} is in exclusive compute mode, so a fraction takes all of it; "
                f"to share it, run nvidia-smi -i {device.index} -c DEFAULT"
            )
    result.gpus |= {gpu.uuid or "": gpu for gpu in gpus}


def _reconcile(result: Detection, named: Sequence[Gpu], *, all_gpus: bool) -> None:
    """Keep the detected GPUs that match the declared ones, and record the mismatches."""
    detected, left, kept, unmatched = result.gpus, dict(result.gpus), {}, []
    for declared in named:
        meant = [
            name for name, gpu in left.items() if gpu_models.is_named(declared.name, gpu.name, _offered_gb(gpu) or 0)
        ]
        if not meant:
            unmatched.append(declared)
        for name in meant if all_gpus else meant[:1]:
            gpu = left.pop(name)
            kept[name] = gpu if gpu.vram_gb is not None else replace(gpu, vram_gb=declared.vram_gb)
            declared_gb, sizes_gb = declared.vram_gb, (gpu.vram_gb, _offered_gb(gpu))
            if (
                declared_gb
                and gpu.vram_gb
                and all(abs(declared_gb - (size or 0)) > SAME_MEMORY_GB for size in sizes_gb)
            ):
                message = f"{gpu.name} is declared with {declared_gb:g} GB and has {sizes_gb[1]:g} GB"
                result.differences += [] if message in result.differences else [message]
    if unmatched and (not all_gpus or not kept):
        # The machine does not match the settings, so its GPUs are offered under their real names.
        kept |= list(left.items())[: None if all_gpus else len(unmatched)]
        where = "" if given_gpus() is None else " within CUDA_VISIBLE_DEVICES"
        result.differences.append(
            f"{_listed(named)} declared, but the driver lists {_listed(detected.values())}{where}"
        )
    result.gpus = {name: kept[name] for name in detected if name in kept}
    result.lacks_declared = len(kept) < len(named)
    if unused := [gpu for name, gpu in detected.items() if name not in kept]:
        result.notes.append(f"{_listed(unused)} not offered, because the settings declare {_listed(named)}")


def _as_offered(gpu: Gpu, *, is_exclusive: bool) -> dict[str, Any]:
    offered: dict[str, Any] = {"name": gpu.name}
    if (size_gb := _offered_gb(gpu)) is not None:
        offered["vram_gb"] = size_gb
    if is_exclusive:
        offered["is_exclusive"] = True
    return offered


def _offered_gb(gpu: Gpu) -> float | None:
    if gpu.vram_gb is None:
        return gpu_models.memory_gb(gpu.name)
    return gpu.vram_gb if gpu.uuid is None else gpu_models.nominal_gb(gpu.name, gpu.vram_gb)


def _listed(gpus: Iterable[Gpu]) -> str:
    return ", ".join(f"{count} × {name}" for name, count in Counter(gpu.name for gpu in gpus).items()) or "no GPU"
