"""Tests, demos, benchmarks and fault runs use nothing of the user's, and leave nothing on the machine."""

import contextlib
import json
import os
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from chaos.live import namespaces
from chaos.live.processes import Nodes
from chaos.live.starters import ForkServer, Interpreters
from ringraft.cli.demo.local_cluster import LocalCluster
from ringraft.cli.demo.ports import BLOCK_PORTS, free_ports
from tests import forking
from tests.integration.cluster import Cluster
from tests.loopback_only import loopback_only
from tests.sandbox import ROOT, _environment

POISON = "of-the-user"
VARIABLES = dict.fromkeys(
    ("RINGRAFT_DATA__STORE", "RINGRAFT_TOKEN", "RINGRAFT_ADDR", "RINGRAFT_NO_SUCH_SETTING", "RINGRIFT_NODE_ID",
     "P2P_PORT", "GOSSIP_INTERVAL", "AWS_SECRET_ACCESS_KEY", "AWS_PROFILE"),
    POISON,
)  # fmt: skip

USES_A_CLUSTER = f"""
import os, subprocess, sys
from ringraft.cli.support import contexts
from ringraft.config import default_files
from tests.integration.cluster import Cluster

def test_in_this_process():
    assert default_files() == [] and contexts.read().current is None
    assert [name for name, value in os.environ.items() if {POISON!r} in value and "PWD" not in name] == []

def test_a_node_and_a_command(tmp_path):
    cluster = Cluster(tmp_path, voters=1)
    try:
        cluster.start()
        for words in (("status", "--addr", cluster.nodes["n1"].url), ("config", "show"), ("context", "list")):
            assert {POISON!r} not in subprocess.check_output([sys.executable, "-m", "ringraft", *words], text=True)
    finally:
        cluster.close()
"""

CHANGES_THE_MACHINE = """
import os, subprocess

def test_as_root():
    name = os.environ["NAME"]
    for path in ("/run/sshd", f"/run/{name}", f"/opt/{name}"):
        os.mkdir(path)
    subprocess.run(["ip", "netns", "add", name], check=True)
    subprocess.run(["mount", "-t", "tmpfs", name, os.environ["MOUNT_POINT"]], check=True)
    assert [path for path in ("/etc", "/var/lib", "/sys/fs/cgroup/pids") if os.access(path, os.W_OK)] == []
"""


@pytest.fixture
def user(tmp_path, monkeypatch):
    """A user whose variables and files stop any node or command that reads them."""
    home = tmp_path / POISON
    for name in ("config/distributed_hosts.yaml", "ringraft.yaml", ".config/ringraft/contexts.yaml"):
        (home / name).parent.mkdir(parents=True, exist_ok=True)
        (home / name).write_text(f"{POISON}: [\n")
    for name, value in (VARIABLES | {"HOME": str(home), "XDG_CONFIG_HOME": str(home / ".config")}).items():
        monkeypatch.setenv(name, value)
    monkeypatch.chdir(home)
    return home


def run_pytest(directory, tests, **variables):
    """Run these tests with the suite's own ``conftest.py``."""
    (directory / "test_inner.py").write_text(tests)
    command = [sys.executable, "-m", "pytest", "-q", "-p", "tests.conftest", f"--basetemp={directory}/inner"]
    done = subprocess.run(
        [*command, directory / "test_inner.py"], env=os.environ | variables, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr


def assert_is_isolated(pid):
    variables = psutil.Process(pid).environ()
    assert [name for name, value in variables.items() if POISON in value] == []
    assert Path(variables["HOME"]).is_dir()


def test_tests_find_no_host_list_context_or_variable_of_the_user(user, tmp_path):
    run_pytest(tmp_path, USES_A_CLUSTER)


async def test_the_nodes_of_demos_get_nothing_of_the_user(user, tmp_path):
    cluster = LocalCluster(tmp_path / "cluster", voters=1)
    await cluster.start()
    try:
        assert_is_isolated(cluster.nodes["n1"].pid)
    finally:
        await cluster.stop()


async def test_the_nodes_of_benchmarks_get_nothing_of_the_user(user, tmp_path):
    async with Nodes.plan(tmp_path, 1, Interpreters(tmp_path / "nodes-home"), {}).running() as nodes:
        assert_is_isolated(nodes.nodes["n1"].pid)


async def test_the_nodes_of_fault_runs_get_nothing_of_the_user(user, tmp_path):
    async with ForkServer() as fork_server:
        nodes = Nodes.plan(tmp_path, 1, fork_server, {})
        await nodes.start()
        await nodes.ready()
        assert_is_isolated(nodes.nodes["n1"].pid)


@pytest.mark.skipif(namespaces.missing() != "", reason=namespaces.missing())
def test_what_roots_tests_create_is_not_on_the_machine(tmp_path):
    name = f"ringraft-sandbox-{os.getpid()}"
    (tmp_path / "disk").mkdir()
    run_pytest(tmp_path, CHANGES_THE_MACHINE, NAME=name, MOUNT_POINT=str(tmp_path / "disk"))
    assert [place for place in ("/run", "/run/netns", "/opt") if Path(place, name).exists()] == []
    assert name not in Path("/proc/self/mounts").read_text()


@pytest.mark.skipif(namespaces.missing() != "", reason=namespaces.missing())
def test_a_node_starts_in_the_network_namespace_that_its_test_has_entered(tmp_path):
    forking.server()
    with loopback_only(), contextlib.closing(Cluster(tmp_path, voters=1)) as cluster:
        node = cluster.start().nodes["n1"]
        assert os.readlink(f"/proc/{node.pid}/ns/net") == os.readlink("/proc/thread-self/ns/net")


def test_two_processes_never_get_the_same_port():
    ours = free_ports(BLOCK_PORTS)
    # The other process goes through a thousand blocks, of the 220 that exist.
    script = (
        "from ringraft.cli.demo import ports\nports.ports_if_free = list\n"
        "print([ports.free_ports(ports.BLOCK_PORTS)[0] for _ in range(1000)])"
    )
    theirs = json.loads(subprocess.check_output([sys.executable, "-c", script]))
    assert ours == list(range(ours[0], ours[0] + BLOCK_PORTS))
    assert ours[0] not in theirs
    assert min(theirs) >= 10_000 and max(theirs) + 1000 + BLOCK_PORTS <= 32_768


def test_no_test_starts_ringraft_in_the_checkout():
    lines = [
        f"{path.relative_to(ROOT)}: {line.strip()}"
        for path in (ROOT / "tests").rglob("*.py")
        if path.name not in ("test_sandbox.py", "test_wheel.py")
        for line in path.read_text().splitlines()
        if ("cwd=ROOT" in line or "chdir(ROOT" in line) and "hatchling" not in line
    ]
    assert lines == [], "a process there reads the user's host list; PYTHONPATH already names the checkout"


def test_the_sandbox_has_a_path_even_if_the_user_has_none(tmp_path, monkeypatch):
    monkeypatch.delenv("PATH")
    assert _environment(tmp_path)["PATH"].startswith(os.defpath)


def test_programs_start_python_without_a_version_managers_script(tmp_path, monkeypatch):
    (shim := tmp_path / "python3").write_text(f'#!/bin/sh\nexec "{sys.executable}" "$@"\n')
    shim.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    assert _environment(tmp_path)["PATH"].split(os.pathsep)[:2] == [str(Path(sys.executable).parent), str(tmp_path)]
