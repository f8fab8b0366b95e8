"""Jobs on ``ringraft dev`` with an NVIDIA GPU. ``.ci/run gpu`` runs them on a real one, which must be otherwise idle.

Those that need only the driver also run on its mock, so that the tests themselves are tried without a GPU.
"""

import json
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

import psutil
import pytest

from chaos.providers.driver import COMPILER, Driver, build
from tests.run.test_dev import Dev
from tests.waiting import HANG_S, eventually

PROGRAM = Path(__file__).with_name("program.py")
NOBODY = 65534
GIB = 1 << 30
MOST = 0.6
"""No two programs can have this share of the memory, and a worker withdraws a GPU of which a stranger has it."""


@dataclass
class Gpu:
    uuid: str
    name: str
    bytes: int
    variables: dict
    is_real: bool

    def share(self, part):
        return str(int(part * self.bytes))


def real_gpu():
    """The first GPU that nvidia-smi lists, or the first of CUDA_VISIBLE_DEVICES."""
    if shutil.which("nvidia-smi") is None:
        pytest.skip("needs an NVIDIA GPU")
    chosen = os.environ.get("CUDA_VISIBLE_DEVICES", "").partition(",")[0] or "0"
    query = ["nvidia-smi", f"--id={chosen}", "--query-gpu=uuid,name,memory.total", "--format=csv,noheader,nounits"]
    listed = subprocess.run(query, capture_output=True, text=True, timeout=HANG_S, check=False)
    if listed.returncode:
        pytest.skip(f"needs an NVIDIA GPU: {listed.stdout}")
    uuid, name, mib = listed.stdout.strip().split(", ")
    return Gpu(uuid, name, int(mib) << 20, {}, is_real=True)


@pytest.fixture(scope="module", params=["real", "mock"])
def gpu(request):
    if request.param == "real":
        yield real_gpu()
        return
    if COMPILER is None:
        pytest.skip("needs a C compiler")
    with tempfile.TemporaryDirectory() as directory:
        os.chmod(directory, 0o755)  # Another user loads the libraries too.
        name = "NVIDIA GeForce RTX 4090"
        driver = Driver(build(Path(directory, "libraries")), Path(directory, "cards"), name, 24, 1)
        yield Gpu(driver.uuids[0], name, 24 * GIB, driver.environment, is_real=False)


only_real = pytest.mark.parametrize("gpu", ["real"], indirect=True)


class Jobs:
    def __init__(self, dev):
        self.dev = dev

    def json(self, line, code=0):
        return json.loads(self.dev.type(f"ringraft {line} --json", code).stdout)

    def add(self, name, options, kind, *arguments):
        python = {"torch": "TORCH_PYTHON", "jax": "JAX_PYTHON"}.get(kind)
        if python is not None and python not in os.environ:
            pytest.skip(f"needs a Python with {kind} for CUDA in {python}")
        command = shlex.join([os.environ[python] if python else sys.executable, str(PROGRAM), kind, *arguments])
        self.dev.type(f"ringraft run --id {name} --max-attempts 1 {options} -- {command}")

    def output(self, name):
        return self.dev.type(f"ringraft work logs {name}").stdout

    def findings(self, name):
        """Wait for the program's line of JSON."""

        def lines():
            has_ended = self.json(f"work show {name}")["state"] in ("COMPLETED", "FAILED")
            printed = [line for line in self.output(name).splitlines() if line.startswith("{")]
            assert printed or not has_ended, self.output(name)
            return printed

        return json.loads(eventually(lines)[0])

    def finish(self, name, code=0):
        self.dev.type(f"ringraft work wait {name}", code)

    def run(self, name, *words):
        self.add(name, *words)
        self.finish(name)
        return self.findings(name)

    def gpu_problem(self):
        health = json.loads(self.dev.type("ringraft api /relay/to/w1/health").stdout)
        return "".join(check["detail"] for check in health["checks"] if check["name"] == "gpus" and not check["ok"])


@pytest.fixture(scope="module")
def jobs(gpu, tmp_path_factory):
    variables = {**gpu.variables, "CUDA_VISIBLE_DEVICES": gpu.uuid}
    dev = Dev(tmp_path_factory.mktemp("dev"), "--set", "worker.slots=4", **variables)
    try:
        yield Jobs(dev)
    finally:
        dev.stop()


@pytest.fixture
def end(tmp_path):
    """The file that ends the programs of a test."""
    yield tmp_path / "end"
    (tmp_path / "end").touch()


def test_the_cluster_has_the_gpu_once_and_gives_it_to_a_job(gpu, jobs):
    assert jobs.run("first", "--gpus 1", "driver")["uuid"] == gpu.uuid
    [listed] = eventually(lambda: [one for node in jobs.json("node list") for one in node["gpus"]])
    assert (listed["name"], listed["uuid"]) == (gpu.name, gpu.uuid)
    assert listed["vram_gb"] == pytest.approx(gpu.bytes / GIB, abs=0.1)
    assert jobs.gpu_problem() == ""


def test_a_job_that_asks_for_no_gpu_cannot_open_it(jobs):
    jobs.add("hidden", "", "driver")
    jobs.finish("hidden", code=3)
    assert "CUDA_ERROR_NO_DEVICE" in jobs.output("hidden")


def test_a_stage_gets_its_optional_gpu_in_the_check_and_in_the_cluster(gpu, jobs, tmp_path):
    script = f'test "$CUDA_VISIBLE_DEVICES" = {gpu.uuid} && echo "$1" > "$2"'
    stage = {"command": ["sh", "-c", script, "sh", "{seed}", "{out}/games"], "optional_gpu": {"count": 0.25}}
    (tmp_path / "game.yaml").write_text(json.dumps({"name": "mine", "selfplay": stage}))
    jobs.dev.type(f"ringraft game check {tmp_path}")
    assert "optional_gpu" not in jobs.dev.type(f"ringraft game add {tmp_path}").stderr
    jobs.dev.type("ringraft work add selfplay board_type=mine num_games=1 --wait")


@only_real
def test_pytorch_computes_on_the_gpu_of_its_job(gpu, jobs):
    assert jobs.run("torch", "--gpus 1", "torch") == {"count": 1, "uuid": gpu.uuid, "is_right": True}
    assert jobs.run("torch-without", "", "torch") == {"count": 0}


@only_real
def test_jax_computes_on_the_gpu_of_its_job(gpu, jobs):
    findings = jobs.run("jax", "--gpus 1", "jax")
    assert (findings["platforms"], findings["is_right"]) == (["gpu"], True)


def test_four_quarters_run_at_once_and_jax_keeps_within_each(gpu, jobs, end):
    names = [f"quarter-{number}" for number in range(4)]
    for name in names:
        jobs.add(name, "--gpus 0.25", "jax" if gpu.is_real else "driver", "--until", str(end))
    for findings in map(jobs.findings, names):
        assert findings["uuid"] == gpu.uuid
        if gpu.is_real:
            assert (findings["platforms"], findings["is_right"]) == (["gpu"], True)
            assert gpu.bytes / 8 < findings["bytes_limit"] < gpu.bytes / 4
    end.touch()
    for name in names:
        jobs.finish(name)


def test_a_busy_job_shows_its_load_and_its_memory(gpu, jobs, end):
    # NVML's load is the time in which kernels run, which only the mock has without a framework.
    jobs.add("busy", "--gpus 1", "torch" if gpu.is_real else "driver", "--bytes", gpu.share(MOST), "--until", str(end))
    jobs.findings("busy")

    def is_shown():
        samples = jobs.json("work show busy").get("resources", {}).get("items", ())
        busy = [sample for sample in samples if (sample["gpu_percent"] or 0) > 50]
        return any(MOST <= sample["gpu_memory_gb"] * GIB / gpu.bytes <= 1 for sample in busy)

    eventually(is_shown, describe=lambda: jobs.dev.type("ringraft work show busy").stdout)
    end.touch()
    jobs.finish("busy")


def test_a_job_that_runs_out_of_gpu_memory_fails_and_the_gpu_stays_in_service(gpu, jobs):
    jobs.add("greedy", "--gpus 1", "driver", "--bytes", gpu.share(MOST), gpu.share(MOST))
    jobs.finish("greedy", code=3)
    assert "CUDA_ERROR_OUT_OF_MEMORY" in jobs.json("work show greedy")["error"]
    assert jobs.gpu_problem() == ""
    jobs.run("after-greedy", "--gpus 1", "driver", "--bytes", gpu.share(MOST))


def test_the_next_job_gets_the_memory_that_a_child_of_the_last_one_held(gpu, jobs, end):
    jobs.add("parent", "--gpus 1", "parent", "--bytes", gpu.share(MOST), "--until", str(end))
    jobs.run("after-parent", "--gpus 1", "driver", "--bytes", gpu.share(MOST))
    jobs.finish("parent")
    child = jobs.findings("parent")["pid"]
    eventually(lambda: not psutil.pid_exists(child))


def test_a_daemon_that_holds_memory_is_killed_or_reported_and_costs_the_next_job_no_attempt(gpu, jobs, end):
    """Only a worker with control groups finds it."""
    daemon = jobs.run("daemon", "--gpus 1", "parent", "--detach", "--bytes", gpu.share(MOST), "--until", str(end))
    jobs.add("after-daemon", "--gpus 1", "driver", "--bytes", gpu.share(MOST))
    eventually(lambda: not psutil.pid_exists(daemon["pid"]) or "another process holds" in jobs.gpu_problem())
    end.touch()
    jobs.finish("after-daemon")


def test_a_job_waits_while_another_users_process_fills_the_gpu(gpu, jobs):
    """Without root, the process is this user's, which the worker cannot tell either."""
    command = [sys.executable, PROGRAM, "driver", "--bytes", gpu.share(MOST), "--until", "/nowhere"]
    command += ["--uid", str(NOBODY)] if os.geteuid() == 0 else []
    with subprocess.Popen(command, env=jobs.dev.environment, stdout=subprocess.PIPE) as stranger:
        try:
            assert stranger.stdout.readline()
            eventually(lambda: "another process holds" in jobs.gpu_problem())
            jobs.add("patient", "--gpus 1", "driver", "--bytes", gpu.share(MOST))
            assert jobs.json("work show patient")["state"] in ("PENDING", "ASSIGNED")
            assert stranger.poll() is None
        finally:
            stranger.kill()
    jobs.finish("patient")
    assert jobs.gpu_problem() == ""
