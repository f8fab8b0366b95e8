"""A worker in a process of its own: ``python service.py ADDRESS DATA_DIR INCARNATION [LEASE_S]``."""

from __future__ import annotations

import asyncio
import logging
import signal
import sys
from pathlib import Path

from ringraft.client import Client
from ringraft.training.stages.executors import built_in_executors
from ringraft.worker import runtime
from ringraft.worker.runtime import Worker
from tests.worker.kit import RENEW_S, WORKLOADS, Config


async def main(address: str, data_dir: str, incarnation: str, lease_s: str = "60") -> None:
    logging.basicConfig(level=logging.INFO)
    ended = asyncio.Event()
    runtime.RENEWALS_PER_LEASE = round(float(lease_s) / RENEW_S)
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, ended.set)
    async with Client([address]) as client:
        worker = Worker(
            node_id="w1",
            incarnation=int(incarnation),
            data_dir=Path(data_dir),
            client=client,
            config=Config(WORKLOADS, drain_s=1.0, lease_s=float(lease_s)),
            poll_s=0.05,
            built_in=built_in_executors(),
        )
        await worker.start()
        await ended.wait()
        await worker.stop()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
