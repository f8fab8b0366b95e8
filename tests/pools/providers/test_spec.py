"""The providers' fields of pool.yaml, and their settings on the voters."""

from __future__ import annotations

import pytest

from ringraft.base.schema import Checker, Object
from ringraft.config import ConfigError, load_settings
from ringraft.pools.providers.spec import FIELDS, cuda_of_image, spec_faults, time_limit_s
from tests.pools.providers.kit import POOL


def faults_of(pool):
    faults = Checker(Object(FIELDS)).faults(pool) or spec_faults(pool)
    return [f"{fault.path} {fault.message}" for fault in faults]


@pytest.mark.parametrize(
    ("image", "cuda"),
    [
        ("pytorch/pytorch:2.8.0-cuda12.8-cudnn9-runtime", "12.8"),
        ("nvidia/cuda:11.8.0-base-ubuntu22.04", "11.8"),
        ("runpod/pytorch:1.0.2-cu1281-torch280-ubuntu2404", "12.8"),
        ("vastai/base-image:cuda-13.0.1-auto", "13.0"),
        ("me/trainer:cu124", "12.4"),
        ("python:3.12", ""),
    ],
)
def test_the_cuda_version_is_read_from_the_images_name(image, cuda):
    assert cuda_of_image(image) == cuda


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("90", 5400), ("1:30", 90), ("4:00:00", 14400), ("2-12", 216000), ("1-0:30", 88200), ("1-00:00:05", 86405)],
)
def test_a_time_limit_is_read_as_slurm_does(text, seconds):
    assert time_limit_s(text) == seconds


@pytest.mark.parametrize(
    ("section", "said"),
    [
        ({"options": ["--array=1-9"]}, "one plain job"),
        ({"options": ["--exp=ALL"]}, "one plain job"),
        ({"options": ["--time=10"]}, "set slurm.time"),
        ({"options": ["-A lab"]}, "long form"),
        ({"options": ["--account=a\n--wrap=b"]}, "long form"),
        ({"ssh": "-oProxyCommand=x"}, "[USER@]HOST[:PORT]"),
        ({"time": "4h"}, '"4:00:00"'),
        ({"time": "1", "warning_s": 60}, "slurm.time is only 60 s"),
    ],
)
def test_a_wrong_slurm_section_names_the_fix(section, said):
    [fault] = faults_of({"provider": "slurm", "slurm": section})
    assert said in fault


def test_usual_options_are_accepted():
    options = ["--account=lab", "--qos=long", "--exclusive", "--exclude=n[1-3]", "--time-min=60", "--nodelist=a"]
    assert faults_of({"provider": "slurm", "slurm": {"options": options, "ssh": "me@login.example:2222"}}) == []


def test_machines_that_cost_money_need_a_price_limit_a_gpu_and_an_image():
    assert faults_of({"provider": "vast", **POOL}) == []
    assert [fault.split()[0] for fault in faults_of({"provider": "runpod", "vast": {}})] == [*POOL]


@pytest.mark.parametrize(
    ("key", "text", "said"),
    [("scaling.credentials", "vastai=key", "must be vast or runpod"), ("scaling.endpoints", "vast=here", "a URL")],
)
def test_a_wrong_setting_is_refused(key, text, said):
    with pytest.raises(ConfigError, match=said):
        load_settings({key: text}, env={})
