"""Parses GPU names as drivers, providers and people write them.

These rules decide grants, so changing them needs a new command version. An unknown word stays part of the model name,
so an unknown variant is never mistaken for another model.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import NamedTuple

VENDOR_WORDS = ("nvidia", "geforce", "amd", "radeon", "tesla", "quadro", "instinct", "intel", "apple")

MIG = re.compile(r"\b(?:mig ?)?((?:\d{1,2}c )?\d{1,2}g (\d{1,4})gb)\b.*|\bmig\b")
"""``MIG 1g.10gb``, ``1c.3g.20gb``, ``1g.10gb+me``, or ``MIG`` alone."""
MEMORY = re.compile(r"\b(\d{1,4}) ?(?:gb|gib|g)\b|(?<=\w) (\d{1,3})[qc]$|(?<=[avh]100) +(16|32|40|80|94)\b")
"""``80GB``, ``144G``, a vGPU profile such as ``A10-24Q``, or the bare size of ``A100-80``."""
LAPTOP = re.compile(r"laptop|mobile|(?:with )?max q design")
FORMS = {
    "sxm": re.compile(r"sxm\d?|nvlink|\bdgxs\b"),
    "pcie": re.compile(r"pci ?e|\bfhhl\b"),
    "nvl": re.compile(r"nvl\b"),
    "sff": re.compile(r"sff"),
    "maxq": re.compile(r"max ?q"),
    "server": re.compile(r"server|(?<=pro 6000) se?$"),
    "workstation": re.compile(r"workstation|(?<![a-z])w[sk]$"),
}
FILLER = re.compile(
    r"\b(?:gpu|generation|edition|blackwell|tensor core|grid|oam|mega|lhr|lite hash rate|hbm\de?|gddr\dx?"
    r"|pg\d{3} \d{3}|3e|ac|pc|ls|[hn]$)\b"
)
"""Words that do not distinguish models, and the board codes at the end of some data-centre names."""
SPELLINGS = (
    (re.compile(r"^(?:q?rtx|gtx)(?=.)"), ""),
    (re.compile(r"^(\d{4})(?:sti|superti|tis$)"), r"\1tisuper"),
    (re.compile(r"^(\d{4})s$"), r"\1super"),
    (re.compile(r"^(\d{4})pro"), r"pro\1"),
    (re.compile(r"^ada(\d{4})"), r"\1ada"),
    # As vGPU profiles name the GPU: ``GRID A100D-40C``, ``H100XM-80C``.
    (re.compile(r"^(a100(?=dx?$)|h100(?=xm$)).*"), r"\1"),
)
SXM_BY_DEFAULT = ("h20", "h200", "h800", "gh200", "b100", "b200", "b300", "gb200", "gb300")
"""Models whose SXM modules have no form factor in their name."""
SEVERAL_FORMS = ("p100", "v100", "a100", "a800", "h100")
"""Models whose bare name does not imply a form factor."""
REPORTED_SHARE_MIN = 0.9
"""A driver reports at least this fraction of a GPU's nominal memory."""


class GpuName(NamedTuple):
    """The parts of a GPU name."""

    model: str
    """The normalized model, such as ``a100``, ``4070ti``, ``4090laptop``, ``6000ada`` or ``pro6000``."""
    forms: frozenset[str]
    """Form factors and editions, from the keys of ``FORMS``."""
    memory_gb: int | None
    """The memory of the slice, if the name has a MIG profile."""
    mig: str | None
    """The MIG profile; empty for ``MIG`` alone; None for a whole GPU."""


def fold_gpu_name(name: str) -> str:
    """Normalize a GPU name: ``NVIDIA GeForce RTX 5090``, ``RTX_5090`` and ``GeForceRTX5090`` all give ``rtx5090``."""
    words = [word for word in re.split(r"[\W_]+", name.casefold()) if word and word not in VENDOR_WORDS]
    folded = "".join(words)
    while prefix := next((word for word in VENDOR_WORDS if folded.startswith(word)), None):
        folded = folded[len(prefix) :]
    return folded


@lru_cache(maxsize=4096)
def parse_gpu_name(name: str) -> GpuName:
    """Split a name into the model and its variant."""
    text = re.sub(r"[\W_]+", " ", name.casefold()).strip()
    mig = MIG.search(text)
    text, laptops = LAPTOP.subn(" ", MIG.sub("", text))
    forms = set()
    for form, pattern in FORMS.items():
        text, count = pattern.subn(" ", text.strip())
        if count:
            forms.add(form)
    if not forms and "hbm3" in text.split():
        forms.add("sxm")  # The driver calls the H100 SXM "H100 80GB HBM3".
    memory = MEMORY.search(text)
    size = (mig and mig[2]) or (memory and (memory[1] or memory[2] or memory[3]))
    model = fold_gpu_name(FILLER.sub(" ", MEMORY.sub(" ", text).strip()))
    for pattern, spelling in SPELLINGS:
        model = pattern.sub(spelling, model)
    model += "laptop" if laptops else ""
    return GpuName(model, frozenset(forms), int(size) if size else None, None if mig is None else mig[1] or "")


def is_named(wanted_name: str, name: str, vram_gb: float) -> bool:
    """Whether ``wanted_name`` matches the GPU with this name and memory.

    The model must be equal, and any form factor or memory size in ``wanted_name`` must match. A MIG slice matches only
    a name with ``MIG`` or a profile; such a name may omit the model.
    """
    if fold_gpu_name(wanted_name) == fold_gpu_name(name):
        return True
    wanted, gpu = parse_gpu_name(wanted_name), parse_gpu_name(name)
    if wanted.mig is None:
        is_model = gpu.mig is None and bool(wanted.model) and wanted.model == gpu.model
    else:
        is_model = gpu.mig is not None and wanted.mig in ("", gpu.mig) and wanted.model in ("", gpu.model)
    size_gb = wanted.memory_gb
    has_size = size_gb is None or size_gb == gpu.memory_gb or REPORTED_SHARE_MIN * size_gb <= vram_gb <= size_gb
    return is_model and has_size and wanted.forms <= _forms_of(gpu)


def _forms_of(gpu: GpuName) -> frozenset[str]:
    if gpu.forms or gpu.model in SEVERAL_FORMS:
        return gpu.forms
    return frozenset({"sxm" if gpu.model in SXM_BY_DEFAULT else "pcie"})
