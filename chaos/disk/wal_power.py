"""Cuts the power of one process that only drives a WAL, which allows thousands of cuts in minutes."""

from __future__ import annotations

import random
import time
from collections.abc import Callable
from pathlib import Path

from chaos.disk.record import Results
from chaos.disk.wal_model import DataLoss, WalModel
from chaos.disk.wal_process import EXIT_EXCEPTION, WalProcess
from chaos.live.volume import Volume
from ringraft.consensus.storage.disk import DiskFailed
from ringraft.consensus.storage.recovery import WalDamaged
from ringraft.consensus.storage.snapshot_store import SnapshotDamaged

RUN_S_MAX = 0.2
SYNCS_PER_S_MIN = 50
"""A slower process runs for longer. Otherwise a busy machine would cut the power before anything is written."""
CUTS_PER_VOLUME = 50
"""After this many cuts the file system is recreated, so that first starts are tested repeatedly."""


def cut_wal_power(folder: Path, *, cuts: int, seed: int, show: Callable[[Results], None]) -> Results:
    """Cut the power ``cuts`` times during random WAL operations. A directory with a violation is discarded."""
    results = Results()
    rng = random.Random(seed)
    volume = Volume(folder, "log")
    try:
        while results.faults < cuts:
            volume.make()
            model = WalModel()
            for _ in range(min(CUTS_PER_VOLUME, cuts - results.faults)):
                process_seed = rng.getrandbits(48)
                results.faults += 1
                results.count("cuts")
                try:
                    _cut_once(volume, model, process_seed, rng.random() ** 2 * RUN_S_MAX)
                except (DataLoss, WalDamaged, SnapshotDamaged, DiskFailed) as error:
                    results.violations.append(
                        f"cut {results.faults} seed {process_seed}: {type(error).__name__}: {error}"
                    )
                    results.lost += isinstance(error, DataLoss)
                    break
                finally:
                    show(results)
            results.acknowledged += model.acknowledged
    finally:
        volume.unmount()
    return results


def _cut_once(volume: Volume, model: WalModel, seed: int, run_s: float) -> None:
    process = WalProcess(volume.path / "data", seed)
    try:
        has_ended = process.read_output(time.monotonic() + run_s)
        while not has_ended and process.output.count(b"synced") < int(run_s * SYNCS_PER_S_MIN):
            has_ended = process.read_output(time.monotonic() + run_s / 10)
    finally:
        process.kill()
        volume.cut()
        code = process.wait()
    model.read(bytes(process.output))
    volume.unmount()
    volume.mount()
    if code == EXIT_EXCEPTION:
        raise DataLoss("the WAL process raised an exception; its traceback is on stderr")
    model.check(volume.path / "data")
