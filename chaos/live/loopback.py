"""An environment with all processes on 127.0.0.1. It needs no root and has no network faults."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Callable, Mapping
from contextlib import AsyncExitStack
from pathlib import Path
from types import TracebackType

from chaos.live import clocks, tracer
from chaos.live.clocks import Clock
from chaos.live.environment import Ability, Setup, Unsupported, write_secret
from chaos.live.groups import Groups
from chaos.live.network import Network
from chaos.live.processes import NodeProcess, Nodes
from chaos.live.starters import ForkServer
from chaos.live.volume import Volume
from chaos.live.volume import folder as temporary_folder

PAUSE_TIMEOUT_S = 5.0
POLL_S = 0.002

SHARED = "all nodes share one network on loopback; use --env netns"
UNSUPPORTED: Mapping[Ability, str] = {
    Ability.FREEZE: "needs a control group per node; use --env netns",
    Ability.CUT: SHARED,
    Ability.LINK: SHARED,
    Ability.SHAPE: SHARED,
    Ability.RESET: SHARED,
    Ability.CPU: "needs a control group per node; use --env netns",
    Ability.MEMORY: "needs a control group per node; use --env netns",
    Ability.VOLUME: "needs a file system per node; use --env netns",
}


class Loopback:
    """Runs all nodes on 127.0.0.1, which works on any machine."""

    name = "loopback"
    headers: Mapping[str, str] = {}
    token: str | None = None

    def __init__(self, folder: Path | None = None) -> None:
        """Data and logs go below ``folder``, or a temporary directory that is removed at the end."""
        self._stack = AsyncExitStack()
        self._folder = folder
        self._nodes: Nodes | None = None
        self._clocks: dict[str, Clock] = {}

    async def __aenter__(self) -> Loopback:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.stop()

    @property
    def nodes(self) -> Mapping[str, NodeProcess]:
        return self._nodes.nodes if self._nodes is not None else {}

    @property
    def network(self) -> Network:
        raise Unsupported(Ability.CUT, SHARED)

    @property
    def groups(self) -> Groups:
        raise Unsupported(Ability.FREEZE, UNSUPPORTED[Ability.FREEZE])

    @property
    def volumes(self) -> Mapping[str, Volume]:
        raise Unsupported(Ability.VOLUME, UNSUPPORTED[Ability.VOLUME])

    @property
    def clocks(self) -> Mapping[str, Clock]:
        if not self._clocks:
            raise Unsupported(Ability.CLOCK, clocks.missing() or "not requested in Setup.prepare")
        return self._clocks

    def abilities(self) -> Mapping[Ability, str]:
        return {ability: UNSUPPORTED.get(ability, "") for ability in Ability} | {
            Ability.TRACE: tracer.missing() or "",
            Ability.CLOCK: clocks.missing(),
        }

    async def start(self, setup: Setup) -> None:
        for ability in sorted(setup.prepare):
            if reason := self.abilities()[ability]:
                raise Unsupported(ability, reason)
        folder = self._folder
        if folder is None:
            folder = self._stack.enter_context(temporary_folder())
        fork_server = await self._stack.enter_async_context(ForkServer(setup.mutant))
        settings = dict(setup.settings)
        if setup.needs_secret:
            self.token = write_secret(folder / "secret")
            self.headers = {"Authorization": f"Bearer {self.token}"}
            settings["auth.secret_file"] = str(folder / "secret")
        self._nodes = Nodes.plan(
            folder,
            setup.voters,
            fork_server,
            settings,
            workers=setup.workers,
            worker_settings=setup.worker_settings,
        )
        if Ability.CLOCK in setup.prepare:
            for name, node in self._nodes.nodes.items():
                self._clocks[name] = clock = Clock(name, folder)
                own = ForkServer(setup.mutant, variables=clock.variables())
                node.starter = await self._stack.enter_async_context(own)
        first = {}
        for name in setup.voter_names if setup.first_build is not None else ():
            variables = self._clocks[name].variables() if name in self._clocks else {}
            older = ForkServer(package=setup.first_build, variables=variables)
            first[name] = await self._stack.enter_async_context(older)
        await self._nodes.start(first=first)
        await self._nodes.ready()

    async def stop(self) -> None:
        if self._nodes is not None:
            await self._nodes.kill()
        await self._stack.aclose()

    async def start_node(self, name: str) -> None:
        await self.nodes[name].start()

    async def pause(self, name: str, is_frozen: Callable[[], bool]) -> bool:
        return await pause(self.nodes[name], is_frozen)

    async def resume(self, name: str) -> None:
        self.nodes[name].signal(signal.SIGCONT)


async def pause(node: NodeProcess, is_frozen: Callable[[], bool]) -> bool:
    """Implement ``Environment.pause`` for a local process."""
    if not node.signal(signal.SIGSTOP):
        return False
    async with asyncio.timeout(PAUSE_TIMEOUT_S):
        # A frozen process handles the signal only after it is thawed.
        # a stop sends no notification
        while node.is_running and not node.is_stopped and not is_frozen():  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)
    return node.is_running
