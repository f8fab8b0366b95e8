"""``ringraft lock`` against a real node."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

from ringraft.cli.support.exits import ExitCode
from tests.cli.kit import environment, run
from tests.waiting import HANG_S


def test_locks_are_acquired_shown_and_released(single_node: tuple[object, str], tmp_path: Path) -> None:
    addr = ("--addr", single_node[1])
    taken = run(tmp_path, "lock", "acquire", "train", "--holder", "a", "--ttl", "60", *addr)
    assert taken.returncode == 0, taken.stderr
    token = taken.stdout.strip()
    assert token.isdigit()
    refused = run(tmp_path, "lock", "acquire", "train", "--holder", "b", *addr)
    assert (refused.returncode, refused.stdout) == (ExitCode.ERROR, "")
    assert "a holds train" in refused.stderr
    shown = json.loads(run(tmp_path, "lock", "show", "train", "--json", *addr).stdout)
    assert (shown["holder"], str(shown["token"])) == ("a", token)
    assert run(tmp_path, "lock", "renew", "train", token, "--ttl", "90", *addr).stdout.strip() == token
    listed = run(tmp_path, "lock", "list", *addr).stdout.splitlines()
    assert listed[0].split() == ["NAME", "HOLDER", "TOKEN", "EXPIRES", "IN"]
    assert listed[1].split()[:3] == ["train", "a", token]
    assert run(tmp_path, "lock", "release", "train", token, *addr).returncode == 0
    assert run(tmp_path, "lock", "show", "train", *addr).returncode == ExitCode.NOT_FOUND
    command = [sys.executable, "-c", "import os, sys; print(os.environ['RINGRAFT_LOCK_TOKEN']); sys.exit(9)"]
    ran = run(tmp_path, "lock", "run", "train", *addr, "--", *command)
    assert (ran.returncode, int(ran.stdout) > int(token)) == (9, True)
    assert run(tmp_path, "lock", "show", "train", *addr).returncode == ExitCode.NOT_FOUND
    assert run(tmp_path, "lock", "run", "train", *addr, "--", "/nowhere/at/all").returncode == 127


def test_a_command_is_stopped_when_its_lock_is_lost(single_node: tuple[object, str], tmp_path: Path) -> None:
    addr = ("--addr", single_node[1])
    command = [sys.executable, "-c", "import time; print('begun', flush=True); time.sleep(600)"]
    words = ["lock", "run", "train", "--ttl", "6", *addr, "--", *command]
    process = subprocess.Popen(
        [sys.executable, "-m", "ringraft", *words], env=environment(tmp_path), cwd=tmp_path, text=True,
        stdout=subprocess.PIPE, stderr=subprocess.PIPE, start_new_session=True,
    )  # fmt: skip
    try:
        assert process.stdout is not None
        assert process.stdout.readline() == "begun\n"
        shown = json.loads(run(tmp_path, "lock", "show", "train", "--json", *addr).stdout)
        assert run(tmp_path, "lock", "release", "train", str(shown["token"]), *addr).returncode == 0
        _, stderr = process.communicate(timeout=HANG_S)
        assert process.returncode == ExitCode.ERROR
        assert "the lock train was lost" in stderr
    finally:
        if process.poll() is None:
            os.killpg(process.pid, 9)
            process.communicate()
