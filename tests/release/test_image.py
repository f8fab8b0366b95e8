"""The ``python3`` that a shell finds after the installer has looked at an image like Vast.ai's or RunPod's."""

import os
import shutil
import subprocess
import sys
import venv
from pathlib import Path

import pytest

from ringraft.fleet.bare import image

PYTHON = Path(sys.executable).resolve()


def make_python(directory, *, has_torch):
    venv.create(directory, symlinks=True)
    if has_torch:
        (next(directory.glob("lib/*/site-packages")) / "torch.py").touch()
    return directory


def prefix_of_python3():
    command = [shutil.which("sh", path=os.defpath), "-c", "python3 -c 'import sys; print(sys.prefix)'"]
    return Path(subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip())


@pytest.fixture
def system(tmp_path, monkeypatch):
    """The only Python on PATH, which has no PyTorch."""
    monkeypatch.setattr(image, "VAST_ENVIRONMENTS", tmp_path / "venv")
    for name in ("VIRTUAL_ENV", "CONDA_PREFIX", "ACTIVE_VENV", "RUNPOD_POD_ID"):
        monkeypatch.setenv(name, "")
        monkeypatch.delenv(name)
    monkeypatch.setenv("PATH", str(tmp_path / "usr/bin"))
    return make_python(tmp_path / "usr", has_torch=False)


def make_vast(tmp_path, name="main"):
    (make_python(tmp_path / "venv" / name, has_torch=True) / "conda-meta").mkdir()
    return tmp_path / "venv" / name


def test_the_environment_of_vasts_image_is_activated_once(system, tmp_path):
    main = make_vast(tmp_path)
    assert image.activate(tmp_path, os.environ) == str(main / "bin/python3")
    assert prefix_of_python3() == main and os.environ["CONDA_PREFIX"] == str(main)
    assert image.activate(tmp_path, os.environ) is None


def test_an_active_environment_and_a_python3_with_pytorch_stay(system, tmp_path, monkeypatch):
    make_vast(tmp_path)
    monkeypatch.setenv("VIRTUAL_ENV", str(system))
    assert image.activate(tmp_path, os.environ) is None and prefix_of_python3() == system
    monkeypatch.delenv("VIRTUAL_ENV")
    make_python(system, has_torch=True)
    assert image.activate(tmp_path, os.environ) is None and prefix_of_python3() == system


def test_on_runpod_python3_becomes_the_python_that_has_pytorch(system, tmp_path, monkeypatch):
    meant = make_python(tmp_path / "meant", has_torch=True)
    (system / "bin/python3").unlink()
    (system / "bin/python3").symlink_to(PYTHON)
    (system / "bin/python").unlink()
    (system / "bin/python").write_text(f'#!/bin/sh\nexec {meant}/bin/python "$@"')
    (system / "bin/python").chmod(0o755)
    assert image.activate(tmp_path, os.environ) is None and prefix_of_python3() == system
    monkeypatch.setenv("RUNPOD_POD_ID", "pod")
    assert image.activate(tmp_path, os.environ) == str(tmp_path / "image-bin/python3")
    assert prefix_of_python3() == meant
    assert image.activate(tmp_path, os.environ) is None
