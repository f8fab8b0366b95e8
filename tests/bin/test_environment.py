"""``bin/environment.py``: reusing the scripts' virtual environment, and its error messages.

Nothing is installed here.
"""

from __future__ import annotations

import importlib.util
import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from types import ModuleType

import pytest
from packaging.requirements import Requirement

from ringraft.fleet.onhost import packages
from tests.waiting import HANG_S

ROOT = Path(__file__).resolve().parent.parent.parent


@pytest.fixture
def environment() -> ModuleType:
    spec = importlib.util.spec_from_file_location("environment", ROOT / "bin" / "environment.py")
    assert spec is not None and spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def locked(name: str, **platform: str) -> list[Requirement]:
    lines = re.findall(r"^(\w.*) \\$", (ROOT / "requirements" / f"{name}.txt").read_text(), re.MULTILINE)
    return [one for one in map(Requirement, lines) if one.marker is None or one.marker.evaluate(platform)]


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
        env={"PATH": str(tmp_path), "RINGRAFT_VENV": str(tmp_path / "venv")},
        text=True,
        capture_output=True,
    )
    assert (ended.returncode, ended.stdout) == (1, "")
    assert ended.stderr.startswith("ringraft needs Python 3.11 or newer and found none on PATH")


def test_interpreter_that_has_every_locked_package_is_used_as_it_is(
    environment: ModuleType, monkeypatch: pytest.MonkeyPatch
) -> None:
    pinned = {one.name: next(iter(one.specifier)).version for one in locked("run")}
    monkeypatch.setattr(environment.importlib.metadata, "version", pinned.__getitem__)
    assert environment.has_all("run")
    for package in pinned.keys() & {"aiohttp", "numpy", "open-spiel"}:
        with monkeypatch.context() as changed:
            changed.setitem(pinned, package, "0.0.1")
            assert not environment.has_all("run")


@pytest.mark.parametrize("name", ["run", "test", "docs"])
def test_locks_have_openspiel_only_for_the_pythons_that_it_has_wheels_for(name: str) -> None:
    for version, has_it in (("3.11.0", True), ("3.14.9", True), ("3.15.0", False)):
        assert ("open-spiel" in {one.name for one in locked(name, python_full_version=version)}) == has_it


def test_scripts_and_hosts_build_the_same_packages_from_source(environment: ModuleType) -> None:
    assert environment.FROM_SOURCE == packages.FROM_SOURCE


@pytest.mark.parametrize(
    ("installed", "named", "chosen"),
    [
        ({"python3": 15, "python3.13": 13}, "", "python3.13"),
        ({"python3": 15, "python3.13": 13}, "python3", "python3"),
        ({"python3": 12, "python3.13": 13}, "", "python3"),
        ({"python3": 10, "python3.15": 15}, "", "python3.15"),
    ],
)
def test_scripts_prefer_a_python_that_runs_the_built_in_games(
    tmp_path: Path, installed, named: str, chosen: str
) -> None:
    (tmp_path / "dirname").symlink_to(str(shutil.which("dirname")))
    for name, minor in installed.items():
        check = f'exec "{sys.executable}" -IS -c "import sys; sys.version_info = (3, {minor}, 0); $2"'
        (tmp_path / name).write_text(f'#!/bin/sh\n[ "$1" != -c ] || {check}\necho {name}\n')
        (tmp_path / name).chmod(0o755)
    command = [str(shutil.which("sh")), "-c", 'needs=run; . "$0"; echo $python', str(ROOT / "bin" / "environment.sh")]
    variables = {"PATH": str(tmp_path), "RINGRAFT_PYTHON": named, "RINGRAFT_VENV": str(tmp_path / "venv")}
    assert subprocess.check_output(command, env=variables, text=True) == f"{chosen}\n"


def test_scripts_keep_the_python_of_their_environment_when_another_is_first_on_the_path(environment, tmp_path) -> None:
    finished(environment, tmp_path / "venv", "run")
    (tmp_path / "dirname").symlink_to(str(shutil.which("dirname")))
    for name in ("python3", "venv/bin/python"):
        (tmp_path / name).write_text(f"#!/bin/sh\necho {name}\n")
        (tmp_path / name).chmod(0o755)
    command = [str(shutil.which("sh")), "-c", 'needs=test; . "$0"; echo $python', str(ROOT / "bin" / "environment.sh")]
    variables = {"PATH": str(tmp_path), "RINGRAFT_VENV": str(tmp_path / "venv")}
    assert subprocess.check_output(command, env=variables, text=True) == "venv/bin/python\n"


@pytest.fixture
def working(environment, tmp_path, monkeypatch) -> Path:
    """An environment whose Python starts, with a file that a running node might still import."""
    directory = tmp_path / "venv"
    finished(environment, directory, "run")
    (directory / "bin/python").unlink()
    (directory / "bin/python").symlink_to(sys.executable)
    (directory / "package.py").touch()
    monkeypatch.setenv("RINGRAFT_VENV", str(directory))
    monkeypatch.setattr(sys, "argv", ["environment.py", "run"])
    monkeypatch.setattr(environment, "has_all", lambda name: False)
    monkeypatch.setattr(environment, "install", lambda directory, name: None)
    monkeypatch.setattr(environment.venv, "create", lambda directory, **options: None)
    return directory


def test_another_version_of_python_gets_its_own_environment(environment, working, monkeypatch, capsys) -> None:
    monkeypatch.setattr(environment, "version", lambda: "3.99 x86_64")
    assert environment.main() == 0
    assert capsys.readouterr().out == f"{working}-3.{sys.version_info.minor}/bin/python\n"
    assert (working / "package.py").exists()


def test_a_changed_lock_is_installed_into_the_environment_also_after_a_failure(environment, working, monkeypatch):
    def fail(directory, name):
        raise subprocess.CalledProcessError(1, "pip")

    monkeypatch.setattr(environment, "lock_hash", lambda name: "changed")
    with monkeypatch.context() as offline:
        offline.setattr(environment, "install", fail)
        assert environment.main() == 1 and not environment.is_ready(working, "run")
    assert environment.main() == 0 and environment.is_ready(working, "run")
    assert (working / "package.py").exists()


def test_an_environment_whose_python_is_gone_is_built_again(environment, working) -> None:
    (working / "bin/python").unlink()
    assert environment.main() == 0
    assert not (working / "package.py").exists()


@pytest.mark.parametrize("changed", ["requirements/run.txt", ".venv/ringraft-environment.json", "python", "named"])
def test_scripts_search_for_python_again_only_after_a_change(tmp_path: Path, changed: str) -> None:
    for name in ("requirements/run.txt", "requirements/build.txt", ".venv/ringraft-environment.json", "python"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text("old")
    for name in ("bin", ".venv/bin"):
        (tmp_path / name).mkdir()
    python, searches = tmp_path / ".venv/bin/python", tmp_path / "searches"
    python.symlink_to(tmp_path / "python")
    script = shutil.copy(ROOT / "bin/environment.sh", tmp_path / "bin")
    (tmp_path / "bin/environment.py").write_text(f"open('{searches}', 'a').write('.'); print('{python}')")
    variables = {"PATH": os.defpath, "RINGRAFT_PYTHON": sys.executable}

    def count_after_two_starts() -> int:
        for _ in range(2):
            command = ["sh", "-euc", 'needs=run; . "$0"; echo $python', script]
            done = subprocess.run(command, env=variables, text=True, capture_output=True, check=True)
            assert (done.stdout, done.stderr) == (f"{python}\n", "")
        return len(searches.read_text())

    assert count_after_two_starts() == 1
    if changed == "named":
        (tmp_path / "other").symlink_to(sys.executable)
        variables["RINGRAFT_PYTHON"] = str(tmp_path / "other")
    else:
        (tmp_path / "new").write_text("new")
        (tmp_path / "new").replace(tmp_path / changed)
    assert count_after_two_starts() == 2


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
