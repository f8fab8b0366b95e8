"""What the name of a pool's image says against it. A wrong image otherwise shows only on a machine that is paid for."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from ringraft.base.schema import shown
from ringraft.gpu_models import is_other_vendor
from ringraft.pools.providers.spec import Spec, cuda_of_image
from ringraft.state.gpu_names import parse_gpu_name

OLD_PYTHON: Final = re.compile(r"(?<![a-z])py(?:thon)?[:-]?(3\.(?:10|\d))(?!\d)")
NO_PYTHON: Final = re.compile(r"(?:docker\.io/|nvcr\.io/)?(?:library/)?(nvidia/cuda|ubuntu|debian|alpine)(?:[:@].*)?")
FIRST_CUDA: Final = {
    r"50[5-9]0(ti|d)?(laptop)?|pro\d{4}.*|g?b[123]00|gb10": "12.8",  # Blackwell
    r"h20|h800|g?h[12]00": "11.8",  # Hopper
}
"""By a pattern of GPU models: the first CUDA version that compiles for their architecture."""
BEFORE_TURING: Final = re.compile(r"10[5-8]0(ti)?|titan(v|xp?)|p4|p40|p100|v100s?")
"""The GPU models that CUDA 13 has dropped."""


def image_warnings(spec: Spec) -> Iterator[str]:
    """The reasons why the machines would probably not start, or not use their GPUs."""
    if not spec.image.isascii():
        yield f"no image has a name like {shown(spec.image)}, so the machines will not start; write its whole name"
    if old := OLD_PYTHON.search(spec.image):
        yield f"the image's name says Python {old[1]}, and a machine needs 3.11 or newer; choose a newer image"
    if bare := NO_PYTHON.fullmatch(spec.image):
        yield (
            f"the image {bare[1]} has no Python, so the machines will not start; "
            "choose one with Python 3.11 or newer, such as pytorch/pytorch:2.8.0-cuda12.8-cudnn9-runtime"
        )
    if cuda := cuda_of_image(spec.image):
        yield from _cuda_warnings(spec, cuda)


def _cuda_warnings(spec: Spec, cuda: str) -> Iterator[str]:
    model = parse_gpu_name(spec.gpu).model
    says = f"the image's name says CUDA {cuda}"
    if is_other_vendor(spec.gpu):
        yield f"{says}, and its programs cannot use the {spec.gpu}; choose one for that card, such as a ROCm image"
    for models, first in FIRST_CUDA.items():
        if re.fullmatch(models, model) and _numbers(cuda) < _numbers(first):
            yield f"{says}, and its programs cannot use the {spec.gpu}; choose an image with CUDA {first} or newer"
    if BEFORE_TURING.fullmatch(model) and _numbers(cuda) >= (13, 0):
        yield f"{says}, and its programs cannot use the {spec.gpu}; choose an image with CUDA 12.6"
    if _numbers(spec.cuda)[0] < _numbers(cuda)[0]:
        yield f"{says}, which finds no GPU on a driver for {spec.cuda}; raise cuda, or leave it out"


def _numbers(version: str) -> tuple[int, ...]:
    return tuple(int(part) for part in version.split("."))
