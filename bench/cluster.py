"""A local cluster for benchmarks, with CPU accounting, kills and restarts."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
import tempfile
from collections.abc import Mapping
from contextlib import AsyncExitStack
from pathlib import Path
from ssl import SSLContext
from types import TracebackType
from typing import Any

import psutil

from chaos.live.processes import Nodes
from chaos.live.starters import Interpreters
from ringraft.client import Client, ClientError
from ringraft.config import isolated_environment
from ringraft.tls.authority import Authority, make_authority, write
from ringraft.tls.channel import trusting

SETTLE_S = 30.0
"""How long a cluster may take to elect a leader or to bring a restarted voter up to date."""
POLL_S = 0.05
FAULTS = {"kill": signal.SIGKILL, "stop": signal.SIGSTOP, "graceful": signal.SIGTERM}
"""The signal that causes each fault."""


async def run_command(*arguments: str) -> None:
    """Run ``ringraft`` without the user's contexts and variables. Raises SystemExit if it fails."""
    with tempfile.TemporaryDirectory(prefix="ringraft-home-") as home:
        process = await asyncio.create_subprocess_exec(
            sys.executable, "-m", "ringraft", *arguments,
            stdout=asyncio.subprocess.DEVNULL, stderr=asyncio.subprocess.PIPE,
            cwd=Path(__file__).parent.parent, env=isolated_environment(Path(home)),
        )  # fmt: skip
        _, errors = await process.communicate()
    if process.returncode:
        raise SystemExit(f"ringraft {arguments[0]} failed:\n{errors.decode(errors='replace')[-2000:]}")


def plan_nodes(directory: Path, voters: int, workers: int, secret: Path, worker_settings: Mapping[str, str]) -> Nodes:
    """Configure a cluster with workers. ``secret`` is the file with its secret."""
    starter = Interpreters(directory / "home")
    settings = {"auth.secret_file": str(secret)}
    return Nodes.plan(directory, voters, starter, settings, workers=workers, worker_settings=worker_settings)


class Cluster:
    """Voter processes on loopback in a temporary directory.

    >>> async with Cluster(voters=3) as cluster:
    ...     leader = await cluster.wait_leader()
    """

    headers: Mapping[str, str] = {}
    """No headers: without ``secret``, loopback needs no authentication."""
    ssl: SSLContext | bool
    """The TLS context with which clients verify the voters."""

    def __init__(
        self,
        voters: int,
        settings: dict[str, str] | None = None,
        *,
        has_tls: bool = False,
        secret: str | None = None,
    ) -> None:
        self._folder = tempfile.TemporaryDirectory(prefix="ringraft-bench-", ignore_cleanup_errors=True)
        folder = Path(self._folder.name)
        certificates = folder / "tls"
        self._ca_file = _certify(certificates, voters) if has_tls else None
        self.ssl = trusting(self._ca_file) if self._ca_file is not None else True
        flags = ("--tls", str(certificates)) if has_tls else ()
        assignments = dict(settings or {})
        if secret is not None:
            assignments["auth.secret"] = secret
        self._secret = secret
        self._nodes = Nodes.plan(folder, voters, Interpreters(folder / "home"), assignments)
        for node in self._nodes.voters:
            node.arguments += flags
        self._scheme = "https" if has_tls else "http"
        self._stack = AsyncExitStack()
        self._client: Client | None = None

    async def __aenter__(self) -> Cluster:
        await self._stack.enter_async_context(self._nodes.running())
        urls = [self.url(node_id) for node_id in self.voters]
        self._client = Client(urls, token=self._secret, ca_file=self._ca_file, timeout_s=SETTLE_S)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._client is not None:
            await self._client.close()
        await self._stack.aclose()
        self._folder.cleanup()

    @property
    def voters(self) -> list[str]:
        """The ids of all voters, including those that are down."""
        return [node.node_id for node in self._nodes.voters]

    @property
    def client(self) -> Client:
        """A client with the secret, if there is one."""
        assert self._client is not None, "the cluster is not started"
        return self._client

    def flags(self) -> list[str]:
        """The options with which a ``ringraft`` command reaches the cluster."""
        options = {"--addr": self.url("n1"), "--token": self._secret, "--ca-file": self._ca_file}
        return [f"{name}={value}" for name, value in options.items() if value is not None]

    def pid(self, node_id: str) -> int:
        return self._nodes.nodes[node_id].pid

    def url(self, node_id: str) -> str:
        """Return a voter's URL, also while it is down."""
        return f"{self._scheme}://{self._nodes.nodes[node_id].address}"

    def enter(self) -> None:
        """Do nothing: loopback needs no change of network namespace."""

    def pids(self) -> list[int]:
        """Return the pids of the running voters."""
        return [node.pid for node in self._nodes.voters if node.is_running]

    def cpu_s(self) -> float:
        """Return the CPU seconds that the running voters have used so far."""
        times = [psutil.Process(pid).cpu_times() for pid in self.pids()]
        return sum(used.user + used.system for used in times)

    def signal(self, node_id: str, number: signal.Signals) -> None:
        """Send a voter's process a signal."""
        os.kill(self._nodes.nodes[node_id].pid, number)

    async def inject(self, node_id: str, fault: str) -> None:
        """Inject one of ``FAULTS``."""
        self.signal(node_id, FAULTS[fault])

    async def heal(self, node_id: str, fault: str) -> None:
        """Undo a fault: resume a stopped process, or restart one that has exited."""
        if fault == "stop":
            self.signal(node_id, signal.SIGCONT)
        else:
            await self.restart(node_id)

    async def term(self) -> int:
        """Return the highest term of any voter."""
        return max(int(status["term"]) for status in (await self.statuses()).values())

    async def restart(self, node_id: str) -> None:
        """Start a killed voter again and wait until it is ready."""
        node = self._nodes.nodes[node_id]
        await node.stop()
        await node.start()
        await node.ready()

    async def statuses(self) -> dict[str, dict[str, Any]]:
        """Return ``/status`` of each voter that responds."""
        assert self._client is not None
        found = {}
        for node in self._nodes.voters:
            if node.is_running:
                try:
                    found[node.node_id] = await self._client.get(
                        "/status", address=self.url(node.node_id), deadline_s=1.0
                    )
                except ClientError:
                    continue
        return found

    async def wait_leader(self) -> str:
        """Wait until all running voters agree on a leader, and return its id. Raises TimeoutError."""
        async with asyncio.timeout(SETTLE_S):
            while True:
                statuses = await self.statuses()
                leaders = {status["leader_id"] for status in statuses.values()}
                running = sum(node.is_running for node in self._nodes.voters)
                if len(statuses) == running and len(leaders) == 1 and None not in leaders:
                    return str(leaders.pop())
                await asyncio.sleep(POLL_S)

    async def wait_caught_up(self) -> None:
        """Wait until every voter has applied the highest index that was committed at the time of the call."""
        async with asyncio.timeout(SETTLE_S):
            goal = max(status["commit_index"] for status in (await self.statuses()).values())
            while True:
                applied = [status["applied_index"] for status in (await self.statuses()).values()]
                if len(applied) == len(self.voters) and min(applied) >= goal:
                    return
                await asyncio.sleep(POLL_S)


def _certify(directory: Path, voters: int) -> Path:
    """Create the voters' certificates in the layout of ``ringraft tls``, and return the CA certificate's path."""
    made = make_authority("bench")
    directory.mkdir()
    write(directory / "ca.pem", made.certificate, is_secret=False)
    for number in range(1, voters + 1):
        signed = Authority(made).issue(f"n{number}", (), is_voter=True)
        write(directory / f"n{number}.pem", signed.certificate, is_secret=False)
        write(directory / f"n{number}.key", signed.key, is_secret=True)
    return directory / "ca.pem"


def quantile(values: list[float], share: float) -> float:
    """Return the nearest-rank quantile."""
    ordered = sorted(values)
    return ordered[min(len(ordered) - 1, round(share * (len(ordered) - 1)))]
