"""Builds releases and prepares machines, for the tests that deploy over SSH."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from tests.fleet.machines import ROOT, Machines, make_locks
from tests.waiting import HANG_S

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


def succeeds(completed: subprocess.CompletedProcess[str]) -> subprocess.CompletedProcess[str]:
    assert completed.returncode == 0, f"{completed.args}\n{completed.stdout}\n{completed.stderr}"
    return completed


@contextmanager
def writing(machines: Machines, voters: Sequence[str], token_file: str) -> Iterator[dict[str, Any]]:
    """Add items at a steady rate meanwhile, and check that no write failed or was lost. Yields the counts."""
    addresses = ",".join(f"{machines.address(name)}:8770" for name in voters)
    script = str(ROOT / "tests" / "fleet" / "load.py")
    load = machines.operator_starts(sys.executable, script, addresses, token_file, "tls/ca.pem")
    wrote: dict[str, Any] = {}
    try:
        yield wrote
        wrote |= json.loads(load.communicate("", timeout=HANG_S)[0])
    finally:
        if load.poll() is None:
            load.kill()
            load.communicate()
    print(wrote)
    assert wrote["failures"] == []
    assert wrote["kept"] == wrote["acknowledged"] > 100
