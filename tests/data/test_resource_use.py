"""The samples of an attempt's resources: their bound, and what they are said to show."""

import json
import subprocess
import sys
from types import SimpleNamespace

import pytest

from ringraft.data import resource_use
from ringraft.data.output import Position, Update
from ringraft.data.output_store import OutputStore
from ringraft.data.resource_use import KEY, SAMPLES_MAX, Counters
from ringraft.worker.process.meter import Meter
from ringraft.worker.reporting.metrics import MetricsReader
from ringraft.worker.reporting.redaction import Redactor


def samples(cpus=lambda step: 8, memory=lambda step: 2, gpu=None, count=40):
    cpu_s = 0
    for step in range(1, count + 1):
        cpu_s += 5 * cpus(step)
        gpu_s = 0 if gpu is None else 5 * step
        yield Counters(5 * step + 5, 5 * step, cpu_s, memory(step), 9, gpu_s, gpu_s * (gpu or 0) / 100, 1)


@pytest.mark.parametrize(
    ("use", "gpus", "codes"),
    [
        ({}, None, []),
        ({"cpus": lambda step: 1}, None, ["one_thread"]),
        ({"cpus": lambda step: 1, "count": 2}, None, []),
        ({"cpus": lambda step: 1 if step < 15 else 8}, None, []),
        ({"cpus": lambda step: 8 if step < 15 else 0}, None, ["idle"]),
        ({"cpus": lambda step: 1, "gpu": 95}, 1, []),
        ({"gpu": 20}, 1, ["gpu_waits"]),
        ({"gpu": 20}, 0.25, []),
        ({"memory": lambda step: 2 + step / 20}, None, ["memory_grows"]),
        ({"memory": lambda step: min(step, 20)}, None, []),
        ({"memory": lambda step: step % 7}, None, []),
    ],
)
def test_only_the_plain_cases_are_named(use, gpus, codes):
    counters, asked = list(samples(**use)), {"cpus": 8, "memory_gb": None, "gpus": gpus}
    assert [finding["code"] for finding in resource_use.findings(counters, asked, is_running=True)] == codes
    once_ended = [finding["code"] for finding in resource_use.findings(counters, asked, is_running=False)]
    assert once_ended == [code for code in codes if code != "idle"]


def test_a_long_attempt_keeps_few_samples_with_exact_means_apart_from_32_series_of_its_own(tmp_path):
    lines = [f'{{"loss{number}":1}}' for number in range(32)]
    (tmp_path / "metrics").write_text("".join(f"{line}\n" for line in lines))
    meter = SimpleNamespace(due_s=0, measure=samples(lambda step: step % 2, count=1000).__next__)
    reader = MetricsReader(tmp_path / "metrics", None, Redactor(["ringraft"]), meter=meter)
    for _ in range(1000):
        reader.read(is_last=False)
    sent = reader.sample
    update = Update("a", 1, "w1", 0, Position(), Position(0, sent.total), b"", sent.points, sent.strides)
    store = OutputStore(tmp_path / "db", bytes_max=1 << 30, retention_s=1e12, free_bytes_min=0)
    try:
        store.apply([(Update.from_json(update.as_json()), "t", 0)])
        stream = store.stream("a", 1)
        counters = resource_use.parse(point.text for point in store.resources(stream))
        assert SAMPLES_MAX // 2 <= len(counters) <= SAMPLES_MAX + 1
        assert resource_use.use_between(counters[1], counters[2])["cpus"] == 0.5
        texts = [point.text for point in store.points([stream])[0]]
        assert texts == store.last_points(["a"])["a", "t"] == lines and store.metrics_written(stream) == 32
    finally:
        store.close()


def test_malformed_samples_are_skipped():
    values = ("1 2", 7, "9 nan 1 1 1 1 1 1", "10 5 1 1 1 0 0 0", "15 5 1 1 1 0 0 0")
    assert [sample.at_s for sample in resource_use.parse(json.dumps({KEY: value}) for value in values)] == [10]


def test_a_program_that_has_just_exited_is_not_sampled():
    code = """
import os, sys
pid = os.fork() or os._exit(0)
os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
print(pid, flush=True)
sys.stdin.read()
os.wait()
"""
    with subprocess.Popen([sys.executable, "-c", code], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as parent:
        pid = int(parent.stdout.readline())
        meter = Meter(lambda: pid, list)
        assert [meter.measure(), meter.measure()] == [None, None]
