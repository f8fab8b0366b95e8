"""Cuts the power of one process that only drives a WAL, which allows thousands of cuts in minutes."""

from __future__ import annotations

import random
import time
from collections.abc import Callable
from pathlib import Path

from chaos.disk.account import Account, Lost
from chaos.disk.life import EXIT_BROKEN, Life
from chaos.disk.record import Figures
from chaos.live.volume import Volume
from ringraft.consensus.storage.disk import DiskFailed
from ringraft.consensus.storage.recovery import WalDamaged
from ringraft.consensus.storage.snapshot_store import SnapshotDamaged

LIFE_S_MAX = 0.2
CUTS_PER_VOLUME = 50
"""After this many cuts the file system is recreated, so that first starts are tested repeatedly."""


def cut_log(folder: Path, *, cuts: int, seed: int, show: Callable[[Figures], None]) -> Figures:
    """Cut the power ``cuts`` times during random WAL operations. A directory with a violation is discarded."""
    done = Figures()
    rng = random.Random(seed)
    volume = Volume(folder, "log")
    try:
        while done.strikes < cuts:
            volume.make()
            account = Account()
            for _ in range(min(CUTS_PER_VOLUME, cuts - done.strikes)):
                life_seed = rng.getrandbits(48)
                done.strikes += 1
                done.count("cuts")
                try:
                    _cut_once(volume, account, life_seed, rng.random() ** 2 * LIFE_S_MAX)
                except (Lost, WalDamaged, SnapshotDamaged, DiskFailed) as fault:
                    done.violations.append(f"cut {done.strikes} seed {life_seed}: {type(fault).__name__}: {fault}")
                    done.lost += isinstance(fault, Lost)
                    break
                finally:
                    show(done)
            done.acknowledged += account.acknowledged
    finally:
        volume.unmount()
    return done


def _cut_once(volume: Volume, account: Account, seed: int, life_s: float) -> None:
    life = Life(volume.path / "data", seed)
    try:
        life.listen(time.monotonic() + life_s)
    finally:
        life.kill()
        volume.cut()
        code = life.wait()
    account.read(bytes(life.said))
    volume.unmount()
    volume.mount()
    if code == EXIT_BROKEN:
        raise Lost("the WAL process raised an exception; its traceback is on stderr")
    account.judge(volume.path / "data")
