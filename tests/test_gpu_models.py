"""Looking up a GPU's memory and speed by name, and matching work against a GPU that has only a name."""

from __future__ import annotations

import sys

import msgpack
import pytest

from ringraft.api.server.verbs import capabilities
from ringraft.gpu_models import find_model, memory_gb, nominal_gb
from ringraft.state.matching import mismatch
from ringraft.worker.machine.gpu_detection import detect


@pytest.mark.parametrize(
    ("name", "size_gb"),
    [
        ("NVIDIA GeForce RTX 5090", 32), ("RTX_3090", 24), ("NVIDIA A100-SXM4-80GB", 80), ("a100", 40),
        ("NVIDIA A100-SXM4-40GB MIG 1g.5gb", 5), ("NVIDIA A10", 24), ("Tesla T4", 16), ("NVIDIA L40S", 48),
        ("NVIDIA H100 80GB HBM3", 80), ("NVIDIA GH200 480GB", 96), ("NVIDIA RTX 6000 Ada Generation", 48),
        ("GTX 1060 6GB", 6), ("GTX 1080", None), ("H100_NVL", 94), ("RTX_4070S_Ti", 16), ("RTX 4090 OC", 24),
        ("RTX 4090 Laptop", 16), ("RTX 3080 Ti Laptop", None), ("T400", None), ("RTX A400", None), ("A100 MIG", None),
        ("NVIDIA GH200 120GB", 96), ("NVIDIA GH200 144G HBM3e", 144), ("NVIDIA A10-4Q", 4),
    ],
)  # fmt: skip
def test_memory_size_is_derived_from_the_gpu_name(name: str, size_gb: float | None) -> None:
    assert memory_gb(name) == size_gb


def test_the_longest_known_model_name_matches() -> None:
    l40, l40s = find_model("L40"), find_model("NVIDIA L40S")
    assert l40 is not None and l40s is not None and l40.speed < l40s.speed


@pytest.mark.parametrize(
    ("name", "found_gb", "expected_gb"),
    [
        ("NVIDIA H100 80GB HBM3", 79.6, 80),
        ("NVIDIA L40S", 45.0, 48),
        ("NVIDIA A100-PCIE", 79.3, 79.3),
        ("odd", 7.9, 7.9),
    ],
)
def test_reported_memory_is_rounded_up_to_the_nominal_size(name: str, found_gb: float, expected_gb: float) -> None:
    assert nominal_gb(name, found_gb) == expected_gb


NEED = msgpack.packb({"gpu": {"min_vram_gb": 24}})


@pytest.mark.parametrize(("name", "why_not"), [("RTX 4090", None), ("RTX 4080", "gpu"), ("odd", "gpu")])
def test_a_gpu_with_only_a_name_is_matched_against_memory_requirements(
    name: str, why_not: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "pynvml", None)
    assert mismatch(NEED, capabilities({"gpus": [{"name": name}]})) == why_not
    offered = {"gpus": detect({"gpus": [{"name": name}]}).offered}
    assert mismatch(NEED, msgpack.packb(offered)) == why_not


def test_an_explicit_memory_size_overrides_the_name() -> None:
    assert mismatch(NEED, capabilities({"gpus": [{"name": "RTX 4090", "vram_gb": 12}]})) == "gpu"
