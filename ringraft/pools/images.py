"""What the name of a pool's image says against it. A wrong image otherwise shows only on a machine that is paid for."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

from ringraft.base.schema import shown
from ringraft.gpu_models import is_other_vendor
from ringraft.pools.providers.spec import Spec, cuda_of_image
from ringraft.state.gpu_names import parse_gpu_name

OLD_PYTHON: Final = re.compile(r"(?<![a-z])py(?:thon)?[:-]?(3\.(?:10|\d))(?!\d)")
NEW_PYTHON: Final = re.compile(r"(?<![a-z])py(?:thon)?[:_-]?3\.?(1[1-9])(?!\d)")
NO_PYTHON: Final = re.compile(r"(?:docker\.io/|nvcr\.io/)?(?:library/)?(nvidia/cuda|ubuntu|debian|alpine)(?:[:@].*)?")
PYTORCH_IMAGE: Final = re.compile(r"(?:docker\.io/)?(pytorch|runpod|vastai)/pytorch(?::(.*))?")
"""These images hold PyTorch's official builds, whose architectures its build scripts give."""
FIRST_CUDA: Final = {
    r"50[5-9]0(ti|d)?(laptop)?|pro\d{4}.*|g?b[123]00|gb10": "12.8",  # Blackwell
    r"h20|h800|g?h[12]00": "11.8",  # Hopper
}
"""By a pattern of GPU models: the first CUDA version whose programs run on their architecture."""
KEPLER: Final = re.compile(r"k[248]0[cmx]?")
MAXWELL_OR_PASCAL: Final = re.compile(r"(750|9[5-8]0|10[35-8]0)(ti)?|titanxp?|[mp](40?|60|[2456]000)|g?p100|p10[246].*")
VOLTA: Final = re.compile(r"titanv|g?v100s?")
WITH_ARM: Final = re.compile(r"gh200|gb[23]00|gb10")
TORCH_WITH_VOLTA: Final = ((2, 8), (2, 9), (2, 10))
"""The releases of PyTorch whose builds for CUDA 12.8 and 12.9 have kernels for Volta."""
FIRST_TORCH_WITH_CUDA_12_8: Final = (2, 7)


class _Torch(NamedTuple):
    """What the name of an image with one of PyTorch's official builds says."""

    maker: str
    version: tuple[int, ...] | None


def image_warnings(spec: Spec) -> Iterator[str]:
    """The reasons why the machines would probably not start, or not use their GPUs."""
    torch = _torch_of(spec.image)
    if not spec.image.isascii():
        yield f"no image has a name like {shown(spec.image)}, so the machines will not start; write its whole name"
    if old := _old_python(spec.image, torch):
        yield f"the image's name says Python {old}, and a machine needs 3.11 or newer; choose a newer image"
    if bare := NO_PYTHON.fullmatch(spec.image):
        yield (
            f"the image {bare[1]} has no Python, so the machines will not start; "
            "choose one with Python 3.11 or newer, such as pytorch/pytorch:2.8.0-cuda12.8-cudnn9-runtime"
        )
    if torch and torch.maker != "vastai" and WITH_ARM.fullmatch(parse_gpu_name(spec.gpu).model):
        yield f"the {spec.gpu} has an ARM processor, and this image's PyTorch is for x86; choose an image for arm64"
    if cuda := cuda_of_image(spec.image):
        yield from _cuda_warnings(spec, cuda, torch)


def index_warnings(image: str, voters_python: str) -> Iterator[str]:
    """Warn if the image's name shows that its machines cannot use the voters' own packages."""
    torch = _torch_of(image)
    if named := NEW_PYTHON.search(image):
        python = f"3.{named[1]}"
    elif torch and torch.maker == "pytorch" and torch.version and (2, 4) <= torch.version <= (2, 8):
        python = "3.11"
    else:
        return
    if python != voters_python:
        yield (
            f"the image has Python {python} and the voters {voters_python}, so each Pod installs ringraft's "
            "dependencies from a package index; if Pods reach none, give both the same Python"
        )


def _torch_of(image: str) -> _Torch | None:
    if not (found := PYTORCH_IMAGE.fullmatch(image)):
        return None
    # In RunPod's 1.0.2-cu1281-torch280, the first number is that of the image.
    tag = found[2] or ""
    version = re.search(r"torch(\d)(\d\d?)\d(?!\d)", tag) or re.match(r"(\d)\.(\d+)", tag)
    return _Torch(found[1], (int(version[1]), int(version[2])) if version else None)


def _old_python(image: str, torch: _Torch | None) -> str:
    """The image's newest Python if its name shows that it is too old, or ''."""
    if named := OLD_PYTHON.search(image):
        return named[1]
    if torch and torch.maker == "pytorch" and torch.version and torch.version < (2, 4):
        return "3.10 or older, as in every image before PyTorch 2.4"
    # Vast.ai's images have Ubuntu's own Python, and another if they name one, as in py312.
    if "vastai/" in image and "22.04" in image and not re.search(r"py31[1-9]", image):
        return "3.10, as in Ubuntu 22.04"
    return ""


def _cuda_warnings(spec: Spec, cuda: str, torch: _Torch | None) -> Iterator[str]:
    says = f"the image's name says CUDA {cuda}"
    if is_other_vendor(spec.gpu):
        yield f"{says}, and its programs cannot use the {spec.gpu}; choose one for that GPU, such as a ROCm image"
    model = parse_gpu_name(spec.gpu).model
    if advice := _cuda_advice(model, _numbers(cuda)):
        yield f"{says}, and its programs cannot use the {spec.gpu}; choose an image with {advice}"
    elif torch and (advice := _torch_advice(model, _numbers(cuda), torch.version)):
        yield f"the image's PyTorch has no kernels for the {spec.gpu}; choose an image with {advice}"
    if _numbers(spec.cuda)[0] < _numbers(cuda)[0]:
        yield f"{says}, which finds no GPU on a driver for {spec.cuda}; raise cuda, or leave it out"


def _cuda_advice(model: str, cuda: tuple[int, ...]) -> str:
    """What the GPU needs, if no program that was compiled with this CUDA runs on it."""
    for models, first in FIRST_CUDA.items():
        if re.fullmatch(models, model) and cuda < _numbers(first):
            return f"CUDA {first} or newer"
    if KEPLER.fullmatch(model) and cuda >= (12, 0):
        return "CUDA 11"
    if (MAXWELL_OR_PASCAL.fullmatch(model) or VOLTA.fullmatch(model)) and cuda >= (13, 0):
        return "CUDA 12.6"
    return ""


def _torch_advice(model: str, cuda: tuple[int, ...], version: tuple[int, ...] | None) -> str:
    """What the GPU needs, if this CUDA could compile for it and PyTorch's build has left it out."""
    if version and version < FIRST_TORCH_WITH_CUDA_12_8:
        # RunPod puts such a PyTorch, built with CUDA 12.6, into images with a newer CUDA.
        return "PyTorch 2.7 or newer" if _cuda_advice(model, (12, 6)) else ""
    is_left_out = MAXWELL_OR_PASCAL.fullmatch(model) or (VOLTA.fullmatch(model) and version not in TORCH_WITH_VOLTA)
    return "CUDA 12.6" if is_left_out and cuda >= (12, 8) else ""


def _numbers(version: str) -> tuple[int, ...]:
    return tuple(int(part) for part in version.split("."))
