"""Which ``libcuda`` programs load after the installer has looked at an image with a compatibility library."""

import os
import shutil
import subprocess
import sys

import pytest

from chaos.providers import driver
from ringraft.fleet.bare import host_driver
from ringraft.worker.machine import cuda_program

pytestmark = pytest.mark.skipif(driver.COMPILER is None, reason="the stand-in for NVIDIA's libraries needs cc")
HOSTS, IMAGES = "570.86.10", "575.57.08"


@pytest.fixture(scope="module")
def built(tmp_path_factory):
    """The stand-in, and a library that refuses every card, as a compatibility library does on GeForce."""
    directory = driver.build(tmp_path_factory.mktemp("libraries"))
    command = [driver.COMPILER, "-shared", "-fPIC", "-xc", "-o", directory / "refusing", "-"]
    subprocess.run(command, input=b"int cuInit(unsigned flags) { return 804; }", check=True)
    return directory


@pytest.fixture
def cards(built, tmp_path, monkeypatch):
    cards = driver.Driver(built, tmp_path / "cards", "NVIDIA GeForce RTX 4090", 24, 1)
    monkeypatch.setenv("CUDA_STAND_IN", cards.environment["CUDA_STAND_IN"])
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES", raising=False)
    return cards


def install(library, directory, version):
    """Add a version of the driver to a directory, and point the links there at it."""
    directory.mkdir(exist_ok=True)
    for name, major in (("libcuda", 1), ("libnvidia-nvvm", 4)):
        shutil.copy(library, directory / f"{name}.so.{version}")
        (directory / f"{name}.so.{major}").unlink(missing_ok=True)
        (directory / f"{name}.so.{major}").symlink_to(f"{name}.so.{version}")


def cuda_fault():
    return subprocess.run([sys.executable, "-IS", cuda_program.__file__], capture_output=True, text=True).stderr


@pytest.mark.parametrize("layout", ["apart", "together", "host's only in the cache"])
def test_the_hosts_driver_replaces_a_library_that_refuses_the_card(built, cards, tmp_path, monkeypatch, layout):
    host = tmp_path / "host"
    compat = host if layout == "together" else tmp_path / "compat"
    install(built / driver.CUDA, host, HOSTS)
    install(built / "refusing", compat, IMAGES)
    monkeypatch.setenv("LD_LIBRARY_PATH", f"{compat}:{host}")
    if layout == "host's only in the cache":
        monkeypatch.setenv("LD_LIBRARY_PATH", str(compat))
        monkeypatch.setenv("PATH", f"{tmp_path}:{os.defpath}")
        (tmp_path / "ldconfig").write_text(f"#!/bin/sh\necho '\tlibcuda.so.1 (libc6,x86-64) => {host}/libcuda.so.1'")
        (tmp_path / "ldconfig").chmod(0o755)
    assert "804" in cuda_fault()

    assert host_driver.prefer(tmp_path, os.environ) == host / f"libcuda.so.{HOSTS}"
    assert cuda_fault() == ""
    [links] = tmp_path.glob("driver-*")
    assert (links / "libnvidia-nvvm.so.4").resolve() == host / f"libnvidia-nvvm.so.{HOSTS}"
    assert host_driver.prefer(tmp_path, os.environ) is None


@pytest.mark.parametrize("machine", ["compatibility works", "faulty card", "no library works", "no driver"])
def test_any_other_machine_is_left_alone(built, cards, tmp_path, monkeypatch, machine):
    if machine != "no driver":
        library = built / ("refusing" if machine == "no library works" else driver.CUDA)
        install(library, tmp_path / "compat", IMAGES)
        install(library, tmp_path / "host", HOSTS)
    if machine == "faulty card":
        cards.set(driver.GpuFault.CUDA)
    monkeypatch.setenv("LD_LIBRARY_PATH", searched := f"{tmp_path}/compat:{tmp_path}/host")
    assert host_driver.prefer(tmp_path, os.environ) is None and os.environ["LD_LIBRARY_PATH"] == searched
