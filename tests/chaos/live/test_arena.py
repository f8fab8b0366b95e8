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
from chaos.live.processes import ForkServer, NodeProcess
from chaos.nemesis.base import Arena


class SlowForkServer:
    """A fork server that forks and reports exits only when the test allows it, as on an overloaded machine."""

    def __init__(self) -> None:
        self.may_fork = asyncio.Event()
        self.processes: list[subprocess.Popen[bytes]] = []
        self.ends: list[asyncio.Future[int]] = []

    async def start(self, _arguments: list[str], **_: object) -> tuple[int, asyncio.Future[int]]:
        await self.may_fork.wait()
        process = subprocess.Popen(["sleep", "600"])  # noqa: ASYNC220  # never blocks on the process
        self.processes.append(process)
        self.ends.append(asyncio.get_running_loop().create_future())
        return process.pid, self.ends[-1]

    def tell(self) -> None:
        """Report the exit of the newest process."""
        self.ends[-1].set_result(self.processes[-1].wait(10))


class OneNode:
    """An environment of one node."""

    def __init__(self, folder: Path, fork_server: SlowForkServer) -> None:
        node = NodeProcess("n1", "voter", "127.0.0.1:1", folder / "n1", folder, [], cast(ForkServer, fork_server))
        self.nodes = {"n1": node}
        self.headers: dict[str, str] = {}

    async def start_node(self, name: str) -> None:
        await self.nodes[name].start()


@pytest.fixture
async def place(tmp_path: Path) -> AsyncIterator[SimpleNamespace]:
    fork_server = SlowForkServer()
    environment = OneNode(tmp_path, fork_server)
    try:
        async with Arena(cast(Any, environment), random.Random(1)) as arena:
            yield SimpleNamespace(arena=arena, node=environment.nodes["n1"], fork_server=fork_server)
    finally:
        for process in fork_server.processes:
            process.kill()
            process.wait()


async def test_a_pause_does_not_wait_for_what_the_freezer_holds() -> None:
    # A frozen process handles SIGSTOP only after it is thawed, so it never appears stopped.
    frozen = SimpleNamespace(signal=lambda _number: True, is_running=True, is_stopped=False)
    assert await pause(cast(NodeProcess, frozen), lambda: True)


async def turns() -> None:
    """Let all ready tasks run until they block."""
    for _ in range(20):
        await asyncio.sleep(0)


async def test_a_kill_that_met_a_start_is_not_taken_for_an_end_by_itself(place: SimpleNamespace) -> None:
    arena, node, fork_server = place.arena, place.node, place.fork_server
    arena.hold_down("n1")
    healing = asyncio.create_task(arena.let_go("n1"))
    await turns()
    arena.hold_down("n1")
    assert not node.kill(), "a second fault finds nothing to kill"
    fork_server.may_fork.set()
    await healing
    healing = asyncio.create_task(arena.let_go("n1"))
    await turns()
    fork_server.tell()
    await healing
    await arena.revive()
    assert arena.faults == []
    assert node.is_running, "it is started again once the second fault is over"
    assert len(fork_server.processes) == 2


async def test_an_end_that_was_told_late_is_still_of_the_harness(place: SimpleNamespace) -> None:
    arena, node, fork_server = place.arena, place.node, place.fork_server
    fork_server.may_fork.set()
    await node.start()
    node.kill()
    fork_server.tell()
    await arena.revive()
    assert arena.faults == []
    node.signal(signal.SIGKILL)
    fork_server.tell()
    await arena.revive()
    assert [fault.partition(":")[0] for fault in arena.faults] == ["n1 exited unexpectedly with code -9"]


async def test_a_start_is_whole_though_nobody_waits_for_it_any_more(place: SimpleNamespace) -> None:
    arena, node, fork_server = place.arena, place.node, place.fork_server
    fork_server.may_fork.set()
    await node.start()
    node.kill()
    fork_server.tell()
    fork_server.may_fork.clear()
    reviving = asyncio.create_task(arena.keep_alive())
    await turns()
    reviving.cancel()
    await turns()
    fork_server.may_fork.set()
    await asyncio.wait({reviving})
    assert node.is_running
    assert node.pid == fork_server.processes[-1].pid
    await arena.revive()
    assert len(fork_server.processes) == 2, "the killed process and one replacement"
