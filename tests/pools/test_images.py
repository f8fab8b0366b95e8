from pathlib import Path

import pytest

from ringraft.pools.document import read, warnings

POOL = read((Path(__file__).parents[2] / "examples/katago/pool.yaml").read_bytes())
CUDA_12_4 = "pytorch/pytorch:2.5.1-cuda12.4-cudnn9-runtime"
CUDA_13 = "pytorch/pytorch:2.9.0-cuda13.0-cudnn9-runtime"


@pytest.mark.parametrize(
    ("fields", "advice"),
    [
        ({"gpu": "RTX 5090", "image": CUDA_12_4}, "CUDA 12.8 or newer"),
        ({"gpu": "RTX_5070_Ti", "image": CUDA_12_4, "cuda": "12.8"}, "CUDA 12.8 or newer"),
        ({"gpu": "RTX PRO 6000 WS", "image": "me/engine:cu126"}, "CUDA 12.8 or newer"),
        ({"gpu": "NVIDIA B200", "image": CUDA_12_4}, "CUDA 12.8 or newer"),
        ({"gpu": "H100 SXM", "image": "me/engine:cuda11.7"}, "CUDA 11.8 or newer"),
        ({"gpu": "MI300X", "image": CUDA_12_4}, "ROCm"),
        ({"gpu": "Tesla V100", "image": CUDA_13}, "CUDA 12.6"),
        ({"image": CUDA_13, "cuda": "12.8"}, "raise cuda"),
        ({"image": "nvidia/cuda:12.8.1-cudnn-runtime-ubuntu24.04"}, "no Python"),
        ({"image": "nvcr.io/nvidia/cuda:12.8.1-devel-ubuntu22.04"}, "no Python"),
        ({"image": "ubuntu"}, "no Python"),
    ],
)
def test_an_image_that_will_not_work_gets_one_warning(fields, advice):
    [warning] = warnings(POOL | fields)
    assert advice in warning


@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"gpu": "RTX 5090"},
        {"gpu": "RTX 5090", "image": "me/engine:cuda12.10"},
        {"gpu": "RTX 5000 Ada", "image": CUDA_12_4},
        {"gpu": "RTX A5000", "image": CUDA_12_4, "cuda": "12.1"},
        {"image": "me/ubuntu:python"},
    ],
)
def test_an_image_that_may_work_gets_none(fields):
    assert not list(warnings(POOL | fields))
