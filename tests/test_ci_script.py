"""``.ci/run`` with stand-ins for the scripts that it calls."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.waiting import HANG_S

ROOT = Path(__file__).resolve().parent.parent
SCRIPT = """#!/bin/sh
echo "called ${0##*/} $*"
case "${0##*/} $*" in "lint-js " | "ringraft-sim run "*) exit 3 ;; esac
"""


@pytest.fixture
def run(tmp_path):
    for directory in (".ci", "bin", "tools"):
        (tmp_path / directory).mkdir()
    shutil.copy(ROOT / ".ci" / "run", tmp_path / ".ci")
    for name in ("lint-js", "test", "test-versions", "docs", "ringraft-sim", "ringraft-chaos", "python"):
        (tmp_path / "bin" / name).write_text(SCRIPT)
        (tmp_path / "bin" / name).chmod(0o755)
    (tmp_path / "bin" / "environment.sh").write_text("python=bin/python\n")
    # Without a package manager on the PATH, nothing is installed.
    for name in ("dirname", "id", "sh"):
        (tmp_path / "tools" / name).symlink_to(shutil.which(name))

    def run(*words):
        command = [shutil.which("bash"), str(tmp_path / ".ci" / "run"), *words]
        environment = {"PATH": str(tmp_path / "tools"), "HOME": str(tmp_path), "FRAMEWORKS_PYTHON": "python3"}
        return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=HANG_S, check=False)

    return run


def test_a_whole_run_goes_on_after_a_failure_and_lists_all_failures(run):
    done = run()
    results = done.stdout.split("== results\n")[1].splitlines()
    assert done.returncode == 1
    long_results = run("--long").stdout.split("== results\n")[1].splitlines()
    assert [line.split(":")[0] for line in results[:-1] + long_results] == run("--list").stdout.split()
    assert [line.split(":")[0] for line in results if "FAILED" in line] == ["js", "sim"]
    assert results[-1].endswith(".ci/run js sim")


def test_a_stage_runs_alone_with_the_arguments_for_pytest(run):
    done = run("rest", "--", "-k", "lease")
    assert done.returncode == 0
    assert [line for line in done.stdout.splitlines() if "called" in line] == ["called test --host --rest -k lease"]


def test_an_unknown_stage_is_refused(run):
    done = run("tests")
    assert (done.returncode, done.stdout) == (2, "")
    assert "'tests'" in done.stderr
