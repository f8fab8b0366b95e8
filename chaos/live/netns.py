"""An environment with each node in its own network namespace. It needs root and supports all faults.

Namespaces and mounts disappear with this process. At start-up it removes the control groups and temporary directories
that killed runs have left.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Callable, Mapping
from contextlib import AsyncExitStack
from pathlib import Path
from types import TracebackType

from chaos.live import clocks, namespaces, tracer, volume
from chaos.live import groups as control_groups
from chaos.live.clocks import Clock
from chaos.live.environment import Ability, Setup, Unsupported, write_secret
from chaos.live.groups import Groups
from chaos.live.loopback import pause
from chaos.live.namespaces import own_namespace, set_namespace
from chaos.live.network import CLIENT, Network
from chaos.live.processes import NodeProcess, Nodes, node_process
from chaos.live.starters import ForkServer
from chaos.live.volume import Volume, enter_mount_namespace
from chaos.live.volume import folder as temporary_folder

PORT = 8770


class Netns:
    """The environment that supports all faults.

    From ``start`` to ``stop``, the calling thread and the sockets that it opens are in the clients' namespace.
    """

    name = "netns"

    def __init__(self, prefix: str = "ringraft", folder: Path | None = None) -> None:
        """Data and logs go below ``folder``, or a temporary directory that is removed at the end."""
        self._prefix = prefix
        self._folder = folder
        self._stack = AsyncExitStack()
        self._nodes = Nodes({})
        self._network: Network | None = None
        self._groups: Groups | None = None
        self._volumes: dict[str, Volume] = {}
        self._clocks: dict[str, Clock] = {}
        self.token: str | None = None

    async def __aenter__(self) -> Netns:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.stop()

    @property
    def nodes(self) -> Mapping[str, NodeProcess]:
        return self._nodes.nodes

    @property
    def headers(self) -> Mapping[str, str]:
        return {"Authorization": f"Bearer {self.token}"} if self.token else {}

    @property
    def network(self) -> Network:
        if self._network is None:
            raise Unsupported(Ability.CUT, namespaces.missing() or "the environment was not started")
        return self._network

    @property
    def groups(self) -> Groups:
        if self._groups is None:
            raise Unsupported(Ability.FREEZE, control_groups.missing("freezer") or "the environment was not started")
        return self._groups

    @property
    def volumes(self) -> Mapping[str, Volume]:
        if not self._volumes:
            raise Unsupported(Ability.VOLUME, "not requested in Setup.prepare")
        return self._volumes

    @property
    def clocks(self) -> Mapping[str, Clock]:
        if not self._clocks:
            raise Unsupported(Ability.CLOCK, clocks.missing() or "not requested in Setup.prepare")
        return self._clocks

    def abilities(self) -> Mapping[Ability, str]:
        network = namespaces.missing()
        return {
            Ability.SIGNAL: network,
            Ability.FREEZE: network or control_groups.missing("freezer"),
            Ability.CUT: network,
            Ability.LINK: network,
            Ability.SHAPE: network,
            Ability.RESET: network,
            Ability.CPU: network or control_groups.missing("cpu"),
            Ability.MEMORY: network or control_groups.missing("memory"),
            Ability.CLOCK: network or clocks.missing(),
            Ability.TRACE: tracer.missing() or "",
            Ability.VOLUME: volume.missing() or "",
            Ability.BUILD: network,
        }

    async def start(self, setup: Setup) -> None:
        for ability in sorted(setup.prepare | {Ability.SIGNAL}):
            if reason := self.abilities()[ability]:
                raise Unsupported(ability, reason)
        folder = self._folder
        if folder is None:
            folder = self._stack.enter_context(temporary_folder())
        names = setup.voter_names + setup.worker_names
        if Ability.VOLUME in setup.prepare:
            self._make_volumes(folder, names)
        if not self.abilities()[Ability.FREEZE]:
            self._groups = Groups(self._prefix, names)
            self._groups.make()
            self._stack.callback(self._groups.close)
        self._network = Network(names, can_degrade=Ability.LINK in setup.prepare)
        self._network.make()
        self._stack.callback(self._network.close)
        self.token = write_secret(folder / "secret")  # Nodes need it to listen beyond 127.0.0.1.
        # TLS is off: it is not under test here, and it would hide the traffic.
        settings = {"auth.secret_file": str(folder / "secret"), "auth.insecure_transport": "true"}
        addresses = {name: f"{self._network.address(name)}:{PORT}" for name in names}
        first = {}
        for name in names:
            wrapper = self._network.hosts[name].wrapper
            variables = {}
            if Ability.CLOCK in setup.prepare:
                self._clocks[name] = clock = Clock(name, folder)
                variables = dict(clock.variables())
            own = ForkServer(setup.mutant, wrapper=wrapper, variables=variables)
            fork_server = await self._stack.enter_async_context(own)
            if setup.first_build is not None and name in setup.voter_names:
                older = ForkServer(package=setup.first_build, wrapper=wrapper, variables=variables)
                first[name] = await self._stack.enter_async_context(older)
            given = {**setup.settings, **(setup.worker_settings if name.startswith("w") else {})}
            node = node_process(name, addresses, folder, fork_server, {**settings, **given})
            node.groups = self._groups.paths(name) if self._groups is not None else []
            self._nodes.nodes[name] = node
        self._enter_client_namespace(self._network)
        await self._nodes.start(first=first)
        await self._nodes.ready()

    def _make_volumes(self, folder: Path, names: list[str]) -> None:
        """Create the volumes in a private mount namespace, which this thread's children inherit."""
        enter_mount_namespace()
        for name in names:
            self._volumes[name] = Volume(folder, name)
            self._stack.callback(self._volumes[name].unmount)
            self._volumes[name].make()

    def _enter_client_namespace(self, network: Network) -> None:
        home = own_namespace()
        self._stack.callback(os.close, home)
        self._stack.callback(set_namespace, home)
        network.hosts[CLIENT].enter()

    async def stop(self) -> None:
        if self._groups is not None:
            for name in self._nodes.nodes:
                self._groups.thaw(name)
        await self._nodes.kill()
        self._nodes.nodes.clear()
        await self._stack.aclose()
        self._volumes.clear()
        self._groups = self._network = None

    async def start_node(self, name: str) -> None:
        await self.nodes[name].start()

    async def pause(self, name: str, is_frozen: Callable[[], bool]) -> bool:
        return await pause(self.nodes[name], is_frozen)

    async def resume(self, name: str) -> None:
        self.nodes[name].signal(signal.SIGCONT)
