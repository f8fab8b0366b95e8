"""Runs the module named by the first argument on a machine with two simulated GPUs: one at 40 % load, one at none."""

from __future__ import annotations

import runpy
import sys

import pytest

from tests.worker.fake_nvml import H100, RTX_4090, Nvml

if __name__ == "__main__":
    nvml = Nvml(pytest.MonkeyPatch())
    nvml.has(RTX_4090, H100)
    nvml.cards[1].percent = 0
    sys.argv = sys.argv[1:]
    runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
