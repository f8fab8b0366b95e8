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
        ({"gpu": "GTX 1080 Ti"}, "no kernels"),
        ({"gpu": "Tesla P40", "image": "runpod/pytorch:1.0.2-cu1281-torch280-ubuntu2404"}, "CUDA 12.6"),
        ({"gpu": "Quadro P4000", "image": CUDA_13}, "CUDA 12.6"),
        ({"gpu": "Tesla M40", "image": "me/engine:cuda13.0"}, "CUDA 12.6"),
        ({"gpu": "Tesla K80", "image": CUDA_12_4}, "CUDA 11"),
        ({"gpu": "Tesla V100", "image": "pytorch/pytorch:2.7.1-cuda12.8-cudnn9-runtime"}, "no kernels"),
        ({"gpu": "Titan V", "image": "vastai/pytorch:2.11.0-cu128-cuda-12.9-mini-py312-2026-06-05"}, "no kernels"),
        ({"gpu": "Tesla V100", "image": "vastai/pytorch:cuda-12.8.1-auto"}, "no kernels"),
        ({"gpu": "RTX 5090", "image": "runpod/pytorch:1.0.2-cu1281-torch260-ubuntu2404"}, "PyTorch 2.7 or newer"),
        ({"gpu": "RTX 5090", "image": "vastai/pytorch:2.13.0-cu126-cuda-12.9-mini-py312"}, "CUDA 12.8 or newer"),
        ({"gpu": "GH200"}, "arm64"),
        ({"image": "pytorch/pytorch:2.3.1-cuda12.1-cudnn8-runtime"}, "Python 3.10"),
        ({"image": "vastai/base-image:cuda-12.8.1-cudnn-devel-ubuntu22.04"}, "Python 3.10"),
        ({"image": "vastai/base-image:cuda-12.8.1-cudnn-devel-ubuntu22.04-py310"}, "Python 3.10"),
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
        {"gpu": "Tesla V100"},
        {"gpu": "Tesla T4", "image": CUDA_13},
        {"gpu": "Tesla V100", "image": "runpod/pytorch:1.0.7-cu1281-torch2100-ubuntu2404"},
        {"gpu": "GTX 1080 Ti", "image": "pytorch/pytorch:2.8.0-cuda12.6-cudnn9-runtime"},
        {"gpu": "GTX 1080 Ti", "image": "runpod/pytorch:1.0.2-cu1281-torch260-ubuntu2204"},
        {"gpu": "GTX 1080 Ti", "image": "vastai/pytorch:2.13.0-cu126-cuda-12.9-mini-py312"},
        {"gpu": "GTX 1080 Ti", "image": "me/engine:cuda12.8"},
        {"gpu": "GH200", "image": "vastai/pytorch:cuda-12.8.1-auto"},
        {"image": "vastai/base-image:cuda-12.8.1-cudnn-devel-ubuntu22.04-py312"},
        {"image": "vastai/pytorch:2.8.0-cuda-12.8.1-py310-24.04-2026-06-05"},
    ],
)
def test_an_image_that_may_work_gets_none(fields):
    assert not list(warnings(POOL | fields))
