"""Tests crashes, I/O errors and short writes at system calls. Acknowledged writes survive; buggy disks are detected."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from chaos.disk.buggy_disks import BufferedDisk, SyncErrorIgnoringDisk
from chaos.disk.record import Results
from chaos.disk.wal_syscalls import fail_each_syscall
from chaos.live import tracer, volume
from ringraft.consensus.storage.disk import LOCAL_DISK, Disk
from tests.waiting import HANG_S

needs_strace = pytest.mark.skipif(tracer.missing() is not None, reason=f"{tracer.missing()}")
needs_volumes = pytest.mark.skipif(volume.missing() is not None, reason=f"{volume.missing()}")


def deaths(folder: Path, disk: Disk = LOCAL_DISK, *, every: int) -> Results:
    return fail_each_syscall(folder, seed=3, every=every, show=lambda _: None, disk=disk)


@needs_strace
def test_wal_keeps_acknowledged_writes_after_sampled_syscall_faults(tmp_path: Path) -> None:
    results = deaths(tmp_path, every=30)
    assert results.violations == []
    assert {"killed at pwrite64", "killed at rename", "refused fdatasync", "short write"} <= set(results.kinds)
    assert results.faults == sum(results.kinds.values()) > 40


@pytest.mark.long
@needs_strace
@pytest.mark.parametrize("disk", [BufferedDisk(), SyncErrorIgnoringDisk()])
def test_buggy_disk_is_detected(tmp_path: Path, disk: Disk) -> None:
    assert deaths(tmp_path, disk, every=60).violations


@needs_strace
@pytest.mark.long
@pytest.mark.timeout(3600)
def test_wal_survives_a_crash_or_error_at_every_syscall(tmp_path: Path) -> None:
    results = deaths(tmp_path, every=1)
    assert results.violations == []
    assert results.faults > 800


@pytest.mark.long
@needs_strace
@needs_volumes
def test_voters_lose_nothing_after_syscall_faults() -> None:
    command = [sys.executable, "-m", "chaos.disk.deaths", "--nodes", "3", "--strikes", "5", "--seed", "2"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=HANG_S, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "lost 0, violations 0" in done.stdout
