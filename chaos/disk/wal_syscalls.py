"""Injects a crash or an I/O error at each system call of a ``WalWorkload`` in turn."""

from __future__ import annotations

import errno
import itertools
import os
import random
import resource
import shutil
import time
from collections.abc import Callable
from pathlib import Path

from chaos.disk.record import Results
from chaos.disk.wal_model import DataLoss, WalModel
from chaos.disk.wal_process import EXIT_DISK_FAILED, EXIT_EXCEPTION, WalProcess
from chaos.live.tracer import attach, detach, injected_calls
from ringraft.consensus.storage.disk import LOCAL_DISK, Disk, DiskFailed
from ringraft.consensus.storage.recovery import WalDamaged
from ringraft.consensus.storage.snapshot_store import SnapshotDamaged

CALLS = ("pwrite64", "fdatasync", "fsync", "rename", "unlink", "openat", "ftruncate", "mkdir", "close")
"""The WAL's system calls that change the disk or determine the next change."""
FAILABLE_CALLS = ("pwrite64", "fdatasync", "fsync", "rename", "unlink", "openat")
ERRORS = ("EIO", "ENOSPC")
RUN_S_MAX = 60.0
STEPS = 30
KILLED = -9


def origin(path: Path, seed: int, runs: int) -> Path:
    """Prepare a starting directory by running ``runs`` WAL processes without faults, one after the other."""
    path.mkdir()
    model = WalModel()
    for number in range(runs):
        process = WalProcess(path / "data", seed + number, steps=STEPS)
        process.read_output(time.monotonic() + RUN_S_MAX)
        assert process.wait() == 0, "the WAL process failed although no fault was injected"
        model.read(bytes(process.output))
        model.check(path / "data")
    return path


def copy(origin: Path, target: Path) -> WalModel:
    """Copy the starting directory, and return a model of its content."""
    shutil.rmtree(target, ignore_errors=True)
    shutil.copytree(origin, target)
    return WalModel.of(target / "data") if (target / "data").exists() else WalModel()


def fail_each_syscall(
    folder: Path, *, seed: int, every: int, show: Callable[[Results], None], disk: Disk = LOCAL_DISK
) -> Results:
    """Inject a fault at every ``every``-th system call, in a new directory and in a used one.

    The WAL writes through ``disk``. Pass a disk with a planted bug to prove that the test can fail.
    """
    results = Results()
    rng = random.Random(seed)
    for runs in (0, 2):
        start_dir = origin(folder / f"origin-{runs}", rng.getrandbits(32), runs)
        process_seed = rng.getrandbits(32)
        for call in CALLS:
            for when in itertools.count(1, every):
                if not _run_with_fault(
                    folder, start_dir, disk, process_seed, f"{call}:signal=KILL:when={when}", KILLED, results
                ):
                    break
                results.count(f"killed at {call}")
                show(results)
        for call in FAILABLE_CALLS:
            for when in itertools.count(1, every):
                fault = rng.choice(ERRORS)
                injection = f"{call}:error={fault}:when={when}"
                if not _run_with_fault(folder, start_dir, disk, process_seed, injection, EXIT_DISK_FAILED, results):
                    break
                results.count(f"refused {call}")
                show(results)
        for limit in range(100, 8192, 97 * every):
            if _run_with_size_limit(folder, start_dir, disk, process_seed, limit, results):
                results.count("short write")
            show(results)
    return results


def _run_with_fault(
    folder: Path, start_dir: Path, disk: Disk, seed: int, injection: str, expected: int, results: Results
) -> bool:
    """Run one WAL process with an injected fault. Returns False if the process finished before the fault."""
    directory = folder / "run"
    model = copy(start_dir, directory)
    held, go = os.pipe()
    process = WalProcess(directory / "data", seed, steps=STEPS, disk=disk, prepare=lambda: _wait_for(held, go))
    os.close(held)
    try:
        tracer = attach(process.pid, injection, folder / "trace")
        os.close(go)
        process.read_output(time.monotonic() + RUN_S_MAX)
    finally:
        process.kill()
        code = process.wait()
    detach(tracer)
    if code == 0 and not injected_calls(folder / "trace"):
        return False
    _check(model, process, directory, code, expected, injection, results)
    return True


def _wait_for(held: int, go: int) -> None:
    """Block until the parent closes its end of the pipe."""
    os.close(go)
    os.read(held, 1)
    os.close(held)


def _run_with_size_limit(folder: Path, start_dir: Path, disk: Disk, seed: int, limit: int, results: Results) -> bool:
    """Run one WAL process with a file size limit, which causes a short write and then an error."""
    directory = folder / "run"
    model = copy(start_dir, directory)
    process = WalProcess(
        directory / "data",
        seed,
        steps=STEPS,
        disk=disk,
        prepare=lambda: resource.setrlimit(resource.RLIMIT_FSIZE, (limit, limit)),
    )
    process.read_output(time.monotonic() + RUN_S_MAX)
    code = process.wait()
    if code == 0:
        return False
    _check(
        model,
        process,
        directory,
        code,
        EXIT_DISK_FAILED,
        f"file size limit {limit} ({errno.errorcode[errno.EFBIG]})",
        results,
    )
    return True


def _check(
    model: WalModel, process: WalProcess, directory: Path, code: int, expected: int, what: str, results: Results
) -> None:
    results.faults += 1
    model.read(bytes(process.output))
    try:
        if code == EXIT_EXCEPTION or code != expected:
            raise DataLoss(f"the WAL process exited with code {code}, expected {expected}")
        model.check(directory / "data")
    except (DataLoss, WalDamaged, SnapshotDamaged, DiskFailed) as error:
        results.violations.append(f"{what}: {type(error).__name__}: {error}")
        results.lost += isinstance(error, DataLoss)
    results.acknowledged += model.acknowledged
