"""What the name of a GPU tells of it, and that it counts wherever somebody gives nothing but the name."""

from __future__ import annotations

import sys

import msgpack
import pytest

from ringraft.api.server.verbs import capabilities
from ringraft.base.gpu_models import card, memory_gb, nominal_gb
from ringraft.state.matching import mismatch
from ringraft.worker.gpu_detection import detect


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
def test_the_name_of_a_gpu_tells_its_memory(name: str, size_gb: float | None) -> None:
    assert memory_gb(name) == size_gb


def test_the_longest_name_that_is_known_counts() -> None:
    l40, l40s = card("L40"), card("NVIDIA L40S")
    assert l40 is not None and l40s is not None and l40.speed < l40s.speed


@pytest.mark.parametrize(
    ("name", "found_gb", "told_gb"),
    [
        ("NVIDIA H100 80GB HBM3", 79.6, 80),
        ("NVIDIA L40S", 45.0, 48),
        ("NVIDIA A100-PCIE", 79.3, 79.3),
        ("odd", 7.9, 7.9),
    ],
)
def test_what_a_driver_keeps_for_itself_counts_as_there(name: str, found_gb: float, told_gb: float) -> None:
    assert nominal_gb(name, found_gb) == told_gb


NEED = msgpack.packb({"gpu": {"min_vram_gb": 24}})


@pytest.mark.parametrize(("name", "why_not"), [("RTX 4090", None), ("RTX 4080", "gpu"), ("odd", "gpu")])
def test_a_gpu_that_is_given_by_name_only_meets_what_asks_for_memory(
    name: str, why_not: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "pynvml", None)
    assert mismatch(NEED, capabilities({"gpus": [{"name": name}]})) == why_not
    offered = {"gpus": detect({"gpus": [{"name": name}]}).offered}
    assert mismatch(NEED, msgpack.packb(offered)) == why_not


def test_what_is_said_of_its_memory_goes_before_its_name() -> None:
    assert mismatch(NEED, capabilities({"gpus": [{"name": "RTX 4090", "vram_gb": 12}]})) == "gpu"
