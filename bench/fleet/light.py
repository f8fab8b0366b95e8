"""Light workers: hundreds of them share this process.

Each is a real node without its HTTP server and without sampling its machine. It enrols, sends heartbeats, gossips,
keeps its relay connection, claims, renews, transfers files and reports with a worker's own code. Only the program is
replaced, by a sleep. They take self-play alone, so a fleet also needs a few real workers.
"""

from __future__ import annotations

import argparse
import asyncio
import functools
import gc
import logging
import os
import random
import resource
import socket
import ssl
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import replace
from hashlib import sha256
from pathlib import Path
from types import SimpleNamespace
from typing import Any, ClassVar, Final, cast
from unittest import mock

import aiohttp
import uvloop
from aiohttp import web

from bench.fleet import game
from ringraft.api.app import SERVICE
from ringraft.api.server.service import Service
from ringraft.base.filenames import FileName
from ringraft.client import ClientError
from ringraft.config import load_settings
from ringraft.data.traffic import CAUSE
from ringraft.node.app import Node
from ringraft.node.enrolment.keeper import Enrolment
from ringraft.node.process import print_ready
from ringraft.node.relay import build_outgoing
from ringraft.tls.trust import trusting_voters
from ringraft.worker.attempt.driver import Attempt
from ringraft.worker.attempt.states import Event, LeaseLost, Notice, Stop
from ringraft.worker.machine import container

NICENESS: Final = 10
"""On full cores all processes get equal time, so the leader, which needs the most, would be the first to lack it."""
STARTING_AT_ONCE: Final = 4
"""A start ends when a voter has accepted the worker, so joining slows down when the cores are full."""
CONNECTING_AT_ONCE: Final = 32
"""A thousand TLS handshakes in one process would all time out together."""
NEVER: Final = 1_000_000_000
PRINT_S: Final = 5.0
LEADER_CHECK_S: Final = 10.0
LOCAL_CHECK_S: Final = 60.0


class LightAttempt(Attempt):
    """An attempt whose program is a sleep."""

    options: ClassVar[argparse.Namespace]
    begun: ClassVar[Counter[str]] = Counter()
    """The number of attempts, by worker."""

    def handle(self, event: Event) -> None:
        if isinstance(event, LeaseLost | Stop) or event is Notice.START_REFUSED:
            self.task.cancel()
        else:
            super().handle(event)

    async def _run(self) -> None:
        services, executor = self._services, self._offered
        assert executor is not None and executor.resolve is not None and self._bundle is not None
        CAUSE.set(self.loop_id)
        self._log = cast(Any, SimpleNamespace(note=lambda text: None))
        try:
            if await self._start() is not None:
                return
            config = (await executor.resolve(services.cluster, self._item)).config
            self.inputs = executor.files(config)
            if missing := await services.staging.fetch([self._bundle, *self.inputs], lambda text: None):
                raise RuntimeError(missing)
            content = await self._play(config["num_games"])
            self._on_slot_free(self.token)
            name = sha256(content).hexdigest()
            self._files = (name,)
            self._completion = {
                "result": {"games": config["num_games"], "board_type": game.NAME, "num_players": 2},
                "artifacts": [{"name": "games", "sha256": name, "bytes": len(content)}],
            }
            with services.staging.holding(self._files):
                await services.staging.files.append(name, 0, len(content), content, FileName("games"))
                await self._upload()
            await self._capture.close()
            await services.reports.put("complete", self.work_id, self.token, self._completion)
        except ClientError:
            await services.reports.put("release", self.work_id, self.token, {})
        finally:
            self._close()

    async def _play(self, games: int) -> bytes:
        options, node_id = self.options, self._item.node_id
        spread = game.SPREAD_PERCENT / 100
        duration_s = options.item_s * games / game.GAMES_PER_ITEM * random.uniform(1 - spread, 1 + spread)
        self.begun[node_id] += 1
        if not options.ramp_s and self.begun[node_id] <= options.slots:
            # As in a fleet that has run for hours. With items of minutes, the whole ones would then seem to hang.
            duration_s *= random.random()
        name, end_s = f"{node_id}-{self.token}", time.time() + duration_s
        self._note(f"{name} selfplay {time.time()} {round(1000 * duration_s)}")
        try:
            while options.prints and (left_s := end_s - time.time()) > PRINT_S:
                self._capture.write(f"{round(1000 * left_s)} ms are left\n".encode() * round(PRINT_S))
                await asyncio.sleep(PRINT_S)
            await asyncio.sleep(end_s - time.time())
        except asyncio.CancelledError:
            self._note(f"{name} stopped")
            raise
        self._note(f"{name} {time.time()}")
        return name.ljust(game.GAMES_BYTES).encode()

    def _note(self, line: str) -> None:
        with self.options.journal.open("a") as journal:
            journal.write(line + "\n")


class LightNode(Node):
    """A worker that runs only the loops which talk to the cluster."""

    async def _serve(self, bound: socket.socket) -> None:
        assert self.worker is not None
        bound.close()
        self.outgoing = build_outgoing(self._network, self._app[SERVICE].signer, self._address)
        await self._start_detection()
        self._start_reports()
        await self.worker.start()
        self.loops.continuous("worker", self.worker.wait, vital=True)


class NoThreads(ThreadPoolExecutor):
    """Makes each call at once. Beside this busy event loop, a thread would wait for the GIL after every system call."""

    def submit(self, call: Callable[..., Any], /, *arguments: Any, **options: Any) -> Future[Any]:
        future: Future[Any] = Future()
        try:
            future.set_result(call(*arguments, **options))
        except Exception as error:  # noqa: BLE001  # the caller gets it
            future.set_exception(error)
        return future


class NewestFirst:
    """A semaphore that serves the newest waiter. In a long queue, each request would time out just as its turn came."""

    def __init__(self, count: int) -> None:
        self._free = count
        self._waiting: list[asyncio.Future[None]] = []

    async def __aenter__(self) -> None:
        if self._free:
            self._free -= 1
            return
        turn = asyncio.get_running_loop().create_future()
        self._waiting.append(turn)
        try:
            await turn
        except asyncio.CancelledError:
            if not turn.cancelled():
                await self.__aexit__()
            raise

    async def __aexit__(self, *error: object) -> None:
        while self._waiting:
            if not (turn := self._waiting.pop()).cancelled():
                turn.set_result(None)
                return
        self._free += 1


def _app_without_routes(node: Node) -> web.Application:
    app = web.Application()
    app[SERVICE] = Service(node)
    return app


def _lighten(stack: ExitStack, curve: str | None) -> None:
    """Share what each machine would have for itself, and leave out work that causes no request."""
    threads, connecting = NoThreads(), NewestFirst(CONNECTING_AT_ONCE)
    connect = aiohttp.TCPConnector._create_connection

    async def connect_in_turn(*arguments: Any) -> Any:
        async with connecting:
            return await connect(*arguments)

    @functools.cache
    def shared_context(*authorities: str) -> ssl.SSLContext:
        context = trusting_voters(authorities)
        if curve:
            context.set_ecdh_curve(curve)
        return context

    replaced: dict[str, Any] = {
        "ringraft.tls.trust.trusting_voters": lambda authorities: shared_context(*authorities),
        "ringraft.worker.leases.slots.Attempt": LightAttempt,
        "ringraft.node.app.build_app": _app_without_routes,
        "ringraft.node.app.Metrics": lambda *arguments, **options: None,
        "ringraft.data.files.ThreadPoolExecutor": lambda *arguments, **options: threads,
        "ringraft.worker.runtime.ThreadPoolExecutor": lambda *arguments, **options: threads,
        "ringraft.worker.leases.renewals.read_progress": lambda directory: None,
        "ringraft.worker.files.cache.LOOK_S": LOCAL_CHECK_S,
        "ringraft.membership.worker.REVIEWS_PER_PACE": 1,
        "ringraft.data.announcer.LOOK_S": LEADER_CHECK_S,
        "ringraft.worker.machine.container.memory": functools.cache(container.memory),
        "ringraft.worker.machine.container.cpus": functools.cache(container.cpus),
        "ringraft.worker.machine.health.Health.is_cached": True,
        "ringraft.worker.files.directories.KEPT_S": LOCAL_CHECK_S,
        "aiohttp.TCPConnector._create_connection": connect_in_turn,
        "os.fsync": lambda descriptor: None,
        "os.fdatasync": lambda descriptor: None,
    }
    for name, value in replaced.items():
        stack.enter_context(mock.patch(name, value))


async def _run(options: argparse.Namespace) -> None:
    asyncio.get_running_loop().set_default_executor(NoThreads())
    starting = asyncio.Semaphore(STARTING_AT_ONCE)

    given = {
        "auth.join_token": options.join_token,
        "node.node_id": options.directory.name,
        "node.data_dir": str(options.directory),
        "worker.slots": str(options.slots),
        "worker.allow_code": "true",
        "worker.groups": "never",
        "worker.work_types": "selfplay",
        "relay.mode": "never" if options.no_relay else "auto",
    }
    settings = load_settings(given, env={})

    async def start(number: int) -> Node:
        node_id = f"{options.directory.name}-{number}"
        own = replace(settings.node, node_id=node_id, data_dir=options.directory / node_id)
        await asyncio.sleep(options.ramp_s * number / options.count)
        async with starting:
            enrolment = Enrolment(replace(settings, node=own))
            node = LightNode(await enrolment.begin(), enrolment)
            await node.start()
            await node._admitted()
        return node

    print_ready(options.directory.name, "")
    nodes = asyncio.gather(*map(start, range(options.count)))
    while os.getppid() == options.end_with_parent:
        await asyncio.sleep(1)
        if nodes.done():
            nodes.result()  # Raises the error of a failed start.
    os._exit(0)


def _lower_priority() -> None:
    os.nice(NICENESS)
    with suppress(OSError):  # Linux may share the time by session first, and this process has its own.
        Path("/proc/self/autogroup").write_text(str(NICENESS))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for name, kind in (
        ("count", int),
        ("slots", int),
        ("item-s", float),
        ("ramp-s", float),
        ("join-token", str),
        ("end-with-parent", int),
    ):
        parser.add_argument(f"--{name}", type=kind, required=True)
    parser.add_argument("--directory", type=Path, required=True)
    parser.add_argument("--journal", type=Path, required=True)
    parser.add_argument("--curve")
    parser.add_argument("--prints", action="store_true")
    parser.add_argument("--no-relay", action="store_true")
    LightAttempt.options = parser.parse_args()
    logging.basicConfig(level=logging.WARNING, format="%(asctime)s %(name)s %(message)s")
    _lower_priority()
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    gc.set_threshold(20_000, NEVER)  # A pause here would stop all workers, which would then send at once.
    with ExitStack() as stack:
        _lighten(stack, LightAttempt.options.curve)
        uvloop.run(_run(LightAttempt.options))


if __name__ == "__main__":
    main()
