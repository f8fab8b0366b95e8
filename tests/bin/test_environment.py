"""``bin/environment.py``: reusing the scripts' virtual environment, and its error messages.

Nothing is installed here.
"""

from __future__ import annotations

import importlib.util
import json
import re
import shutil
import subprocess
import sys
from pathlib import Path
from types import ModuleType

import pytest

from tests.waiting import HANG_S

ROOT = Path(__file__).resolve().parent.parent.parent


@pytest.fixture
def environment() -> ModuleType:
    spec = importlib.util.spec_from_file_location("environment", ROOT / "bin" / "environment.py")
    assert spec is not None and spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def finished(environment: ModuleType, directory: Path, *locks: str) -> None:
    (directory / "bin").mkdir(parents=True)
    (directory / "bin" / "python").touch()
    marker = {"python": environment.version(), **{lock: environment.lock_hash(lock) for lock in locks}}
    (directory / environment.MARKER).write_text(json.dumps(marker))


def test_finished_environment_is_used_again(environment: ModuleType, tmp_path: Path) -> None:
    finished(environment, tmp_path / "venv", "run")
    assert environment.is_ready(tmp_path / "venv", "run")
    assert not environment.is_ready(tmp_path / "venv", "test")


def test_test_environment_also_satisfies_the_run_lock(environment: ModuleType, tmp_path: Path) -> None:
    finished(environment, tmp_path / "venv", *environment.LOCKS["test"])
    assert environment.is_ready(tmp_path / "venv", "run")


@pytest.mark.parametrize("marker", ["{}", "", '{"python": "2.7 vax", "run": "0"}'])
def test_unfinished_or_other_environment_is_not_used(environment: ModuleType, tmp_path: Path, marker: str) -> None:
    finished(environment, tmp_path / "venv", "run")
    (tmp_path / "venv" / environment.MARKER).write_text(marker)
    assert not environment.is_ready(tmp_path / "venv", "run")


def test_foreign_venv_is_not_deleted(environment: ModuleType, tmp_path: Path) -> None:
    (tmp_path / "venv").mkdir()
    (tmp_path / "venv" / "precious").touch()
    assert "was not made by this script" in environment.build(tmp_path / "venv", "run")
    assert (tmp_path / "venv" / "precious").exists()


def test_lock_files_have_no_urls_and_hash_every_package(environment: ModuleType) -> None:
    for name in ("build", "run", "test"):
        text = (ROOT / "requirements" / f"{name}.txt").read_text()
        assert "://" not in text
        assert "--index-url" not in text
        entries = text.replace("\\\n", " ").splitlines()
        assert [line for line in entries if line.strip() and "--hash=sha256:" not in line] == []


def test_test_lock_includes_the_run_lock(environment: ModuleType) -> None:
    def pins(name: str) -> set[str]:
        lines = (ROOT / "requirements" / f"{name}.txt").read_text().splitlines()
        return {line.split()[0] for line in lines if "==" in line.partition(" ")[0]}

    assert pins("run") <= pins("test")


def test_missing_python_gives_a_clear_error(tmp_path: Path) -> None:
    for tool in ("sh", "dirname"):
        (tmp_path / tool).symlink_to(str(shutil.which(tool)))
    ended = subprocess.run(
        [str(shutil.which("sh")), str(ROOT / "bin" / "ringraft")],
        env={"PATH": str(tmp_path)},
        text=True,
        capture_output=True,
    )
    assert (ended.returncode, ended.stdout) == (1, "")
    assert ended.stderr.startswith("ringraft needs Python 3.11 or newer and found none on PATH")


def test_interpreter_that_has_every_locked_package_is_used_as_it_is(
    environment: ModuleType, monkeypatch: pytest.MonkeyPatch
) -> None:
    pinned = dict(re.findall(r"^(\S+)==(\S+) \\$", (ROOT / "requirements" / "run.txt").read_text(), re.MULTILINE))
    monkeypatch.setattr(environment.importlib.metadata, "version", pinned.__getitem__)
    assert environment.has_all("run")
    monkeypatch.setitem(pinned, "aiohttp", "0.0.1")
    assert not environment.has_all("run")


@pytest.mark.parametrize("runner", [["sh"], [sys.executable], []])
def test_scripts_run_with_sh_with_python_and_directly(runner: list[str]) -> None:
    script = str(ROOT / "bin" / "ringraft-voter")
    done = subprocess.run([*runner, script, "--help"], capture_output=True, text=True, timeout=HANG_S, check=False)
    assert done.returncode == 0, done.stderr
    assert "--peers" in done.stdout


@pytest.mark.parametrize("script", ["ringraft", "ringraft-voter", "ringraft-worker", "demo"])
def test_scripts_import_nothing_from_the_current_directory(tmp_path: Path, script: str) -> None:
    shutil.copy(ROOT / "bin" / script, tmp_path)
    (tmp_path / "environment.sh").write_text(f'python="{sys.executable}"; export PYTHONPATH="{ROOT}"')
    (tmp_path / "random.py").write_text("raise SystemExit('a file of the user was imported')")
    done = subprocess.run(["sh", f"./{script}", "--help"], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")
