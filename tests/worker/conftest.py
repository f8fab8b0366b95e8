"""Fixtures for workers on a fake cluster."""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import pytest

from ringraft.base.clock import Clock
from ringraft.data.files import Files
from ringraft.data.store import Store
from ringraft.training.stages.executors import built_in_executors
from ringraft.worker.executors import Executors
from ringraft.worker.files.staging import Staging, Transfer
from ringraft.worker.process import meter
from ringraft.worker.runtime import Worker
from tests.worker.cluster import FakeCluster
from tests.worker.kit import WORKLOADS, Config, Start


@pytest.fixture
async def cluster() -> FakeCluster:
    return FakeCluster()


@pytest.fixture
async def make(tmp_path: Path, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Start]:
    """Return a factory for workers on ``cluster``. They are all stopped after the test."""
    made: list[Worker] = []
    monkeypatch.setattr(meter, "SAMPLE_S", math.inf)  # On a slow machine, samples would add to what a test counts.

    def make_one(
        config: Config | None = None,
        *,
        incarnation: int | Callable[[], int] = 1,
        clock: Clock | None = None,
        transfer: Transfer | None = None,
        wait_s: float = 0.0,
        built_in: Executors | None = None,
        batches: bool = False,
        cost_per_hour: float | None = None,
    ) -> Worker:
        worker = Worker(
            node_id="w1",
            incarnation=incarnation,
            data_dir=tmp_path / "data",
            client=cluster,
            config=config or Config(WORKLOADS),
            poll_s=0.05,
            clock=clock,
            cost_per_hour=cost_per_hour,
            open_stream=(lambda: cluster) if batches else None,
            built_in=built_in or built_in_executors(),
            staging=Staging(Files(Store(tmp_path / "data" / "files", free_bytes_min=0)), transfer, wait_s=wait_s),
        )
        made.append(worker)
        return worker

    yield make_one
    for worker in made:
        if worker.status()["phase"] != "stopped":
            cluster.is_unreachable = True
            monkeypatch.setattr("ringraft.worker.runtime.FINAL_REPORT_S", 0.1)
            await worker.stop(drain_s=0)
