"""The real JAX, Ray and orbax in a worker's programs, in a network without a way out."""

import json
import os
import shutil
import subprocess

import pytest

from ringraft.data.store import Store
from ringraft.worker.files import checkpoints
from ringraft.worker.files.checkpoint_files import unpack
from ringraft.worker.visibility import CUDA, HIP, ROCR
from tests.loopback_only import loopback_only
from tests.waiting import until
from tests.worker.fake_nvml import H100, Nvml
from tests.worker.kit import Config

pytestmark = pytest.mark.process

PYTHON = shutil.which(os.environ.get("FRAMEWORKS_PYTHON") or "python3")
REPORT = "import json, os; json.dump({'result': found}, open(os.environ['RINGRAFT_RESULT_FILE'], 'w'))"
JAX = "from jaxlib import xla_client; found = xla_client.generate_pjrt_gpu_plugin_options()"
RAY = """
import ray
from ray._private.accelerators import AMDGPUAcceleratorManager as amd
found = {"cards": amd.get_current_process_visible_accelerator_ids()}
"""
ORBAX = """
import itertools, os, time, numpy, orbax.checkpoint as ocp
options = ocp.CheckpointManagerOptions(max_to_keep=1)
manager = ocp.CheckpointManager(os.environ["RINGRAFT_CHECKPOINT_DIR"], options=options)
for step in itertools.count():
    manager.save(step, args=ocp.args.StandardSave({"step": step, "weights": numpy.random.rand(100_000) + step}))
    manager.wait_until_finished()
    print("saved", step)
    time.sleep(0.3)
"""
RESTORE = """
import json, sys, orbax.checkpoint as ocp
manager = ocp.CheckpointManager(sys.argv[1])
state = manager.restore(manager.latest_step(), args=ocp.args.StandardRestore())
print(json.dumps([manager.latest_step(), int(state["step"]), int(state["weights"].min())]))
"""


@pytest.fixture(scope="module", autouse=True)
def installed():
    code = "import importlib.util, sys; sys.exit(not all(map(importlib.util.find_spec, ['jax', 'ray', 'orbax'])))"
    if PYTHON is None or subprocess.run([PYTHON, "-c", code], check=False).returncode:
        pytest.skip("needs jax, ray and orbax-checkpoint in FRAMEWORKS_PYTHON, or in the python3 on PATH")


@pytest.fixture(autouse=True)
def offline(monkeypatch):
    """Both JAX and Ray may ask a cloud's metadata service for accelerators."""
    for name in (CUDA, HIP, ROCR):
        monkeypatch.delenv(name, raising=False)
    with loopback_only() as has_way_out:
        if has_way_out:
            pytest.skip("needs a network namespace")
        yield


def program(code, **environment):
    return {"job": {"command": [PYTHON, "-c", code], "environment": {"JAX_PLATFORMS": "cpu", **environment}}}


def steps_in(directory):
    return json.loads(subprocess.check_output([PYTHON, "-c", RESTORE, directory], env={"JAX_PLATFORMS": "cpu"}))


async def result_of(cluster, **requirements):
    cluster.add("a", "job", requirements=requirements)
    await until(lambda: cluster.reports["complete"] or cluster.reports["fail"])
    assert not cluster.reports["fail"]
    return cluster.reports["complete"][0]["result"]


@pytest.mark.parametrize(
    ("count", "of_worker", "of_item", "fraction"),
    [
        (0.25, {}, {}, 0.1875),
        (1, {}, {}, None),
        (0.25, {"XLA_PYTHON_CLIENT_MEM_FRACTION": ".2"}, {}, 0.2),
        (0.25, {}, {"XLA_CLIENT_MEM_FRACTION": ".1"}, 0.1),
        (0.25, {"XLA_PYTHON_CLIENT_MEM_FRACTION": ".2"}, {"XLA_CLIENT_MEM_FRACTION": ".1"}, 0.1),
        (0.25, {}, {"XLA_PYTHON_CLIENT_PREALLOCATE": "false"}, None),
    ],
)
async def test_jax_takes_the_items_share_of_a_card(make, cluster, monkeypatch, count, of_worker, of_item, fraction):
    Nvml(monkeypatch).has(H100)
    for name, value in of_worker.items():
        monkeypatch.setenv(name, value)
    await make(Config(program(f"{JAX}; {REPORT}", **of_item), capabilities={})).start()
    assert (await result_of(cluster, gpu={"count": count})).get("memory_fraction") == fraction


@pytest.mark.parametrize(
    ("requirements", "isolate", "cards"),
    [({"gpu": {"count": 1}}, False, ["0"]), ({}, False, ["0", "1"]), ({}, True, [])],
)
async def test_ray_starts_on_an_amd_worker_and_sees_the_items_cards(
    make, cluster, monkeypatch, requirements, isolate, cards
):
    monkeypatch.setenv(ROCR, "2,5")
    declared = {"gpus": [{"name": "MI300X"}] * 2}
    await make(Config(program(RAY + REPORT), capabilities=declared, isolate_gpus=isolate)).start()
    assert await result_of(cluster, **requirements) == {"cards": cards}


async def test_orbax_restores_what_was_stored_while_it_saved_without_rest(make, cluster, tmp_path, monkeypatch):
    monkeypatch.setattr(checkpoints, "PATIENCE", 1, raising=False)
    worker = make(Config(program(ORBAX), checkpoint_s=0.1))
    cluster.add("a", "job")
    await worker.start()
    await until(lambda: (path := worker.log_path("a")) and "saved 1" in path.read_text())
    before = cluster.items["a"].get("checkpoint")
    await until(lambda: cluster.items["a"].get("checkpoint") != before)
    (restored := tmp_path / "restored").mkdir()
    store = Store(tmp_path / "data" / "files", free_bytes_min=0)
    unpack(store, cluster.items["a"]["checkpoint"]["files"][0], restored, None)
    await worker.stop(drain_s=0)
    assert all(path.name.isdigit() for path in restored.iterdir())
    assert len(set(steps_in(restored))) == 1
