"""Decides which GPUs a worker offers, from NVML, ``CUDA_VISIBLE_DEVICES`` and what the settings declare."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import takewhile
from typing import Any, Final

from ringraft.base import gpu_models
from ringraft.config import inherited_environment
from ringraft.worker import nvml
from ringraft.worker.nvml import Device, Gpu

GPUS_MAX: Final = 64
"""As many as the API takes of one node."""
OTHER_VENDOR: Final = re.compile(r"amd|radeon|instinct|intel|apple|^mi\d", re.IGNORECASE)
"""Names of GPUs that NVML does not list."""
SAME_MEMORY_GB: Final = 1.0


@dataclass(slots=True)
class Detection:
    """The GPUs to offer, and what the operator should know about them."""

    gpus: dict[str, Gpu] = field(default_factory=dict)
    """By the id that ``CUDA_VISIBLE_DEVICES`` gets."""
    failures: list[str] = field(default_factory=list)
    """A driver or a card does not answer."""
    differences: list[str] = field(default_factory=list)
    """The machine does not have what the settings or ``CUDA_VISIBLE_DEVICES`` say."""
    notes: list[str] = field(default_factory=list)
    """What may well be meant so."""
    lacks_declared: bool = False
    """There are fewer GPUs than declared."""

    @property
    def offered(self) -> list[dict[str, Any]]:
        """In the form of the capabilities, with the memory that each is sold with."""
        sizes = ((gpu.name, _offered_gb(gpu)) for gpu in self.gpus.values())
        return [{"name": name} if size is None else {"name": name, "vram_gb": size} for name, size in sizes]


def detect(capabilities: Mapping[str, Any], *, all_gpus: bool = False) -> Detection:
    """Ask the driver: call it in a thread. ``capabilities`` are those of the settings, which may declare GPUs.

    No more GPUs are offered than are declared, unless ``all_gpus``. Declared ones are believed only where NVML cannot
    be asked.
    """
    named = [Gpu(gpu["name"], vram_gb=gpu.get("vram_gb")) for gpu in capabilities.get("gpus") or ()]
    if "gpus" in capabilities and all(OTHER_VENDOR.search(gpu.name) for gpu in named):
        return _unchecked(named)
    try:
        found = _visible(nvml.devices())
    except nvml.NoLibrary as error:
        found = _unchecked(named)
        if named or error.has_driver:
            found.notes.append(f"{'the declared GPUs are not checked' if named else 'no GPU is offered'}: {error}")
        return found
    except nvml.DriverFailure as error:
        found = Detection(lacks_declared=bool(named))
        # Images for GPU machines run on machines without one too.
        (found.failures if named or error.is_loaded else found.notes).append(str(error))
        return found
    if named:
        _reconcile(found, named, all_gpus=all_gpus)
    if len(found.gpus) > GPUS_MAX:
        found.notes.append(f"only {GPUS_MAX} of the {len(found.gpus)} GPUs are offered")
        found.gpus = dict(list(found.gpus.items())[:GPUS_MAX])
    return found


def given_gpus() -> tuple[str, ...] | None:
    """The entries of this process's ``CUDA_VISIBLE_DEVICES`` up to an empty or negative one. None: it is not set."""
    said = inherited_environment().get("CUDA_VISIBLE_DEVICES")
    if said is None:
        return None
    return tuple(takewhile(lambda name: name and not name.startswith("-"), map(str.strip, said.split(","))))


def _unchecked(named: Sequence[Gpu]) -> Detection:
    given = given_gpus()
    ids = map(str, range(len(named))) if given is None else takewhile(re.compile(r"\d|GPU-|MIG-").match, given)
    gpus = (replace(gpu, vram_gb=_offered_gb(gpu)) for gpu in named)
    found = Detection(dict(zip(ids, gpus, strict=False)))
    if len(found.gpus) < len(named):
        found.differences.append(f"{_listed(named)} declared, but CUDA_VISIBLE_DEVICES leaves {len(found.gpus)}")
    return found


def _visible(devices: Sequence[Device]) -> Detection:
    """The GPUs that CUDA shows this process. Programs are given UUIDs, which mean the same in any order."""
    found, given = Detection(), given_gpus()
    if given is None:
        for device in devices:
            _add(found, device)
        return found
    if any(entry[0].isdigit() for entry in given):
        devices = _in_cuda_order(devices, found)
    lost = [device for device in devices if device.card is None]
    chosen: list[Device | Gpu] = []
    for entry in given:
        match _meant(entry, devices):
            case [one] if one not in chosen:
                chosen.append(one)
            case [_]:
                found.differences.append(f"CUDA_VISIBLE_DEVICES names {entry} twice, so CUDA shows no GPU")
                return found
            case [] if lost and entry.startswith(("GPU-", "MIG-")):
                # A lost card does not tell its UUID.
                chosen += [device for device in lost if device not in chosen]
            case _:
                told = f"{entry!r} in CUDA_VISIBLE_DEVICES is not one GPU of this machine: CUDA ignores it and the rest"
                (found.differences if re.match(r"\d|GPU-|MIG-", entry) else found.notes).append(told)
                break
    for one in chosen:
        _add(found, one)
    return found


def _meant(entry: str, devices: Sequence[Device]) -> Sequence[Device | Gpu]:
    """What an entry of ``CUDA_VISIBLE_DEVICES`` may mean: a position, or the beginning of a UUID."""
    if number := re.match(r"[0-9]{1,9}", entry):
        return devices[int(number[0]) :][:1]
    if entry.startswith("GPU-"):
        return [device for device in devices if device.card is not None and _begins(device.card, entry)]
    if not entry.startswith("MIG-"):
        return []
    old = [device.old_slice_ids[entry] for device in devices if entry in device.old_slice_ids]
    return old or [gpu for device in devices for gpu in device.slices or () if _begins(gpu, entry)]


def _begins(gpu: Gpu, entry: str) -> bool:
    return (gpu.uuid or "").lower().startswith(entry.lower())


def _in_cuda_order(devices: Sequence[Device], found: Detection) -> Sequence[Device]:
    """By PCI address; fastest first unless ``CUDA_DEVICE_ORDER`` is ``PCI_BUS_ID``."""
    if all(device.bus is not None for device in devices):
        devices = sorted(devices, key=lambda device: device.bus or ())
    names = {device.card.name for device in devices if device.card is not None}
    if len(names) < 2 or inherited_environment().get("CUDA_DEVICE_ORDER") == "PCI_BUS_ID":
        return devices
    found.notes.append(
        "the GPUs differ, so CUDA's fastest-first numbering of CUDA_VISIBLE_DEVICES is estimated: "
        "use UUIDs, or set CUDA_DEVICE_ORDER=PCI_BUS_ID"
    )
    speeds = {name: known.speed for name in names if (known := gpu_models.card(name)) is not None}

    def speed(device: Device) -> float:
        if device.card is None:
            return 0
        return speeds[device.card.name] if len(speeds) == len(names) else device.card.vram_gb or 0

    return sorted(devices, key=speed, reverse=True)


def _add(found: Detection, one: Device | Gpu) -> None:
    """Offer a slice, a card, or all the slices of a card in MIG mode."""
    gpus: Sequence[Gpu] = ()
    if isinstance(one, Gpu):
        gpus = (one,)
    elif one.card is None:
        found.failures.append(f"GPU {one.index} does not answer and is not offered ({one.error}): see nvidia-smi")
    elif one.slices == ():
        found.notes.append(f"GPU {one.index} is in MIG mode and has no slices here, so it is not offered")
    else:
        gpus = one.slices or (one.card,)
    found.gpus |= {gpu.uuid or "": gpu for gpu in gpus}


def _reconcile(found: Detection, named: Sequence[Gpu], *, all_gpus: bool) -> None:
    """Keep the detected GPUs that the declared ones stand for, and note what differs."""
    detected, left, kept, unmatched = found.gpus, dict(found.gpus), {}, []
    for declared in named:
        meant = [
            name for name, gpu in left.items() if gpu_models.is_named(declared.name, gpu.name, _offered_gb(gpu) or 0)
        ]
        if not meant:
            unmatched.append(declared)
        for name in meant if all_gpus else meant[:1]:
            gpu = left.pop(name)
            kept[name] = gpu if gpu.vram_gb is not None else replace(gpu, vram_gb=declared.vram_gb)
            said_gb, sizes_gb = declared.vram_gb, (gpu.vram_gb, _offered_gb(gpu))
            if said_gb and gpu.vram_gb and all(abs(said_gb - (size or 0)) > SAME_MEMORY_GB for size in sizes_gb):
                told = f"{gpu.name} is declared with {said_gb:g} GB and has {sizes_gb[1]:g}"
                found.differences += [] if told in found.differences else [told]
    if unmatched and (not all_gpus or not kept):
        # The machine is not the one that the settings describe: its cards are offered under their real names.
        kept |= list(left.items())[: None if all_gpus else len(unmatched)]
        where = "" if given_gpus() is None else " within CUDA_VISIBLE_DEVICES"
        found.differences.append(f"{_listed(named)} declared, but the driver lists {_listed(detected.values())}{where}")
    found.gpus = {name: kept[name] for name in detected if name in kept}
    found.lacks_declared = len(kept) < len(named)
    if unused := [gpu for name, gpu in detected.items() if name not in kept]:
        found.notes.append(f"{_listed(unused)} not offered, because the settings declare {_listed(named)}")


def _offered_gb(gpu: Gpu) -> float | None:
    if gpu.vram_gb is None:
        return gpu_models.memory_gb(gpu.name)
    return gpu.vram_gb if gpu.uuid is None else gpu_models.sold_gb(gpu.name, gpu.vram_gb)


def _listed(gpus: Iterable[Gpu]) -> str:
    return ", ".join(f"{count} × {name}" for name, count in Counter(gpu.name for gpu in gpus).items()) or "no GPU"
