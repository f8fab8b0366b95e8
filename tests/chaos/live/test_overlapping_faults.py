"""Tests overlapping faults on one node. A kill by the harness must never count as an unexpected exit."""

from __future__ import annotations

import asyncio
import random
import signal
import subprocess
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from chaos.live.loopback import pause
from chaos.live.processes import NodeProcess
from chaos.nemesis.base import ClusterUnderTest
from tests.waiting import HANG_S, settle


class SlowForkServer:
    """A fork server that forks and reports exits only when the test allows it, as on an overloaded machine."""

    def __init__(self) -> None:
        self.may_fork = asyncio.Event()
        self.processes: list[subprocess.Popen[bytes]] = []
        self.ends: list[asyncio.Future[int]] = []

    def start(self, *_: object) -> SimpleNamespace:
        end = asyncio.get_running_loop().create_future()

        async def started() -> None:
            await self.may_fork.wait()
            process = subprocess.Popen(["sleep", "600"])  # noqa: ASYNC220  # never blocks on the process
            self.processes.append(process)
            self.ends.append(end)
            child.pid = process.pid

        def poll() -> int | None:
            return end.result() if end.done() else None

        child = SimpleNamespace(started=started, poll=poll, exited=lambda: asyncio.shield(end))
        return child

    def report_exit(self) -> None:
        """Report the exit of the newest process."""
        self.ends[-1].set_result(self.processes[-1].wait(HANG_S))


class OneNode:
    """An environment of one node."""

    def __init__(self, folder: Path, fork_server: SlowForkServer) -> None:
        node = NodeProcess("n1", "ringraft.cli.voter", [], folder / "n1", folder / "n1.log", fork_server, "127.0.0.1:1")
        self.nodes = {"n1": node}
        self.headers: dict[str, str] = {}

    async def start_node(self, name: str) -> None:
        await self.nodes[name].start()


@pytest.fixture
async def setup(tmp_path: Path) -> AsyncIterator[SimpleNamespace]:
    fork_server = SlowForkServer()
    environment = OneNode(tmp_path, fork_server)
    try:
        async with ClusterUnderTest(cast(Any, environment), random.Random(1)) as cluster:
            yield SimpleNamespace(cluster=cluster, node=environment.nodes["n1"], fork_server=fork_server)
    finally:
        for process in fork_server.processes:
            process.kill()
            process.wait()


async def test_pause_does_not_wait_for_a_frozen_process() -> None:
    # A frozen process handles SIGSTOP only after it is thawed, so it never appears stopped.
    frozen = SimpleNamespace(signal=lambda _number: True, is_running=True, is_stopped=False)
    assert await pause(cast(NodeProcess, frozen), lambda: True)


async def test_kill_during_start_is_not_an_unexpected_exit(setup: SimpleNamespace) -> None:
    cluster, node, fork_server = setup.cluster, setup.node, setup.fork_server
    cluster.hold_down("n1")
    healing = asyncio.create_task(cluster.release("n1"))
    await settle()
    cluster.hold_down("n1")
    assert not node.kill(), "a second fault finds nothing to kill"
    fork_server.may_fork.set()
    await healing
    healing = asyncio.create_task(cluster.release("n1"))
    await settle()
    fork_server.report_exit()
    await healing
    await cluster.restart_exited()
    assert cluster.failures == []
    assert node.is_running, "it is started again once the second fault is over"
    assert len(fork_server.processes) == 2


async def test_only_kills_by_the_harness_are_expected_exits(setup: SimpleNamespace) -> None:
    cluster, node, fork_server = setup.cluster, setup.node, setup.fork_server
    fork_server.may_fork.set()
    await node.start()
    node.kill()
    fork_server.report_exit()
    await cluster.restart_exited()
    assert cluster.failures == []
    node.signal(signal.SIGKILL)
    fork_server.report_exit()
    await cluster.restart_exited()
    assert [fault.partition(":")[0] for fault in cluster.failures] == ["n1 exited unexpectedly with code -9"]


async def test_cancelled_start_still_tracks_the_forked_process(setup: SimpleNamespace) -> None:
    cluster, node, fork_server = setup.cluster, setup.node, setup.fork_server
    fork_server.may_fork.set()
    await node.start()
    node.kill()
    fork_server.report_exit()
    fork_server.may_fork.clear()
    supervising = asyncio.create_task(cluster.supervise())
    await settle()
    supervising.cancel()
    await settle()
    fork_server.may_fork.set()
    await asyncio.wait({supervising})
    assert node.is_running
    assert node.pid == fork_server.processes[-1].pid
    await cluster.restart_exited()
    assert len(fork_server.processes) == 2, "the killed process and one replacement"
