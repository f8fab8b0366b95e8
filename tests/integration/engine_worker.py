"""Runs a worker whose limits for engines are small: ``engine_worker MODULE ARGUMENT...``

Its uploads and downloads wait while the file ``uploads`` or ``downloads`` exists beside its data directory.
"""

import runpy
import sys
from pathlib import Path

from ringraft.data.transfer import Transfers
from ringraft.worker.process import continuous, engine
from tests.waiting import until

SILENCE_S = 8


def held_by(path, transfer):
    async def held(*arguments, **options):
        await until(lambda: not path.exists())
        return await transfer(*arguments, **options)

    return held


if __name__ == "__main__":
    sys.argv = sys.argv[1:]
    directory = Path(sys.argv[sys.argv.index("--data-dir") + 1]).parent
    Transfers.deliver = held_by(directory / "uploads", Transfers.deliver)
    Transfers.fetch = held_by(directory / "downloads", Transfers.fetch)
    continuous.SILENCE_S_MIN = continuous.FIRST_SILENCE_S = SILENCE_S
    continuous.OVERDUE_REPORTS = 2
    engine.OUTBOX_BYTES_MAX = 100_000
    runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
