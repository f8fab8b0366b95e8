"""Builds releases and prepares machines, for the tests that deploy over SSH."""

from __future__ import annotations

import json
import subprocess
from typing import Any

from tests.fleet.machines import Machines, make_locks

BROKEN = {"ringraft/node/run.py": "\nraise RuntimeError('this release is broken')\n"}


def outcome(completed: subprocess.CompletedProcess[str]) -> dict[str, dict[str, Any]]:
    assert completed.stdout, completed.stderr
    return {host["node_id"]: host for host in json.loads(completed.stdout)["hosts"]}


def release_options(machines: Machines) -> list[str]:
    locks, wheels = machines.directory / "locks", machines.directory / "wheels"
    return ["--locks", str(locks), "--wheels", str(wheels), "--secret-file", str(machines.directory / "secret")]


def prepare(machines: Machines) -> Machines:
    machines.start()
    (machines.directory / "secret").write_text("s" * 40 + "\n")
    make_locks(machines.directory)
    return machines
