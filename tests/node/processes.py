"""Real voter processes on loopback, for tests that kill them."""

from __future__ import annotations

import json
import signal
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import aiohttp

from ringraft.cli.demo.ports import free_ports as free_ports
from tests import forking
from tests.waiting import HANG_S, until

ROOT = Path(__file__).parents[2]

STEADY = ("--set", "raft.heartbeat_ms=100", "--set", "raft.election_min_ms=1500", "--set", "raft.election_max_ms=2000")
"""Election timeouts with which a busy machine starts no election.

The bootstrap and the election after a leader's exit do not wait for the timeout.
"""


def with_timers(flags: Sequence[str]) -> list[str]:
    """Add ``STEADY`` to ``flags`` unless they set Raft timers, because a node rejects a setting that is given twice."""
    has_own = any(flag.startswith(("raft.heartbeat_ms=", "raft.election_")) for flag in flags)
    return [*(() if has_own else STEADY), *flags]


class VoterProcess:
    """One ``ringraft-voter``."""

    def __init__(self, directory: Path, node_id: str, bind: str, peers: str | None = None, *flags: str) -> None:
        self.node_id = node_id
        self.data_dir = directory / node_id
        self._errors = directory / f"{node_id}.err"
        self._arguments = ["--node-id", node_id, "--bind", bind, "--data-dir", str(self.data_dir), *flags]
        if peers is not None:
            self._arguments += ["--peers", peers]
        self.process: forking.Forked | subprocess.Popen[str] | None = None
        self.ready: dict[str, Any] = {}
        self.url = f"http://{bind}"

    def start(self) -> None:
        with self._errors.open("a") as errors:
            self.process = forking.start(["ringraft.cli.voter", *self._arguments], errors)

    def wait_ready(self) -> None:
        """Read the ready line. If there is none, fail with the process's stderr."""
        assert self.process is not None
        assert self.process.stdout is not None
        line = self.process.stdout.readline()
        assert line, f"{self.node_id} ended with {self.process.wait()}: {self.errors()}"
        self.ready = json.loads(line)
        self.url = self.ready["url"]

    def kill(self) -> None:
        """Send SIGKILL, so that the process neither notifies its peers nor flushes anything."""
        self._end(signal.SIGKILL)

    def stop(self) -> int:
        """Send SIGTERM and return the exit code."""
        return self._end(signal.SIGTERM)

    def run(self) -> tuple[int, str, str]:
        """Run the process until it exits, and return (exit code, stdout, stderr). For starts that are refused."""
        found = forking.run("ringraft.cli.voter", *self._arguments)
        return found.returncode, found.stdout, found.stderr

    def errors(self) -> str:
        return self._errors.read_text()[-4000:] if self._errors.exists() else ""

    def _end(self, number: signal.Signals) -> int:
        if self.process is None:
            return 0
        self.process.send_signal(number)
        code = self.process.wait(timeout=HANG_S)
        if self.process.stdout is not None:
            self.process.stdout.close()
        self.process = None
        return code


class Cluster:
    """Voter processes, three by default, and an HTTP session for them."""

    def __init__(self, directory: Path, *flags: str, voters: int = 3) -> None:
        ports = free_ports(voters)
        peers = ",".join(f"n{i + 1}=127.0.0.1:{port}" for i, port in enumerate(ports))
        self.voters = {
            f"n{i + 1}": VoterProcess(directory, f"n{i + 1}", f"127.0.0.1:{port}", peers, *with_timers(flags))
            for i, port in enumerate(ports)
        }
        self.session: aiohttp.ClientSession

    async def __aenter__(self) -> Cluster:
        self.session = aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=HANG_S))
        try:
            self.start()
            # A voter that starts late follows the leader before it may vote.
            await until(self._are_ready)
        except BaseException:
            await self.__aexit__()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.session.close()
        for voter in self.voters.values():
            voter.kill()

    def start(self) -> None:
        for voter in self.voters.values():
            voter.start()
        for voter in self.voters.values():
            voter.wait_ready()

    async def _are_ready(self) -> bool:
        for voter in self.voters.values():
            async with self.session.get(voter.url + "/readyz") as answer:
                if answer.status != 200:
                    return False
        return True

    async def get(self, node_id: str, path: str) -> Any:
        async with self.session.get(self.voters[node_id].url + path) as answer:
            return await answer.json()

    async def post(self, node_id: str, path: str, body: Any, **headers: str) -> tuple[int, Any]:
        url = self.voters[node_id].url + path
        async with self.session.post(url, json=body, headers=headers) as answer:
            return answer.status, await answer.json()

    async def leader(self, among: list[str] | None = None) -> str:
        """Wait until the nodes agree on a leader that is running, and return its id."""
        names = among or list(self.voters)

        async def agreed() -> str | None:
            leader, *others = {(await self.get(name, "/health"))["leader_id"] for name in names}
            is_gone = leader in self.voters and self.voters[leader].process is None
            return None if others or is_gone else leader

        return str(await until(agreed))

    async def digests(self) -> set[tuple[int, str]]:
        """The set of the nodes' (index, state digest) pairs. It has one element if they agree."""
        found = set()
        for name in self.voters:
            digest = (await self.get(name, "/status"))["state_digest"]
            found.add((digest["index"], digest["sha256"]))
        return found
