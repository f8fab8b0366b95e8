"""Kills real voters at a chosen system call, makes the call fail, or fills their disk.

Faults hit at start-up or under load. A voter whose WAL or snapshot write fails must log the failure and exit, while the
others keep serving. Its acknowledged writes must be present after the restart.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import signal
from typing import NamedTuple

from chaos.disk.cluster import POLL_S, SETTLE_S, Cluster
from chaos.live import tracer
from chaos.live.processes import NodeProcess

KILLABLE_CALLS = ("pwrite64", "fdatasync", "fsync", "rename", "unlink", "openat", "ftruncate")
FAILABLE_CALLS = ("pwrite64", "fdatasync", "fsync", "rename", "unlink")
ERRORS = ("EIO", "ENOSPC")
WHEN_MEAN = {
    "pwrite64": 20.0, "fdatasync": 8.0, "openat": 4.0, "fsync": 3.0, "rename": 2.0, "unlink": 2.0, "ftruncate": 0.5,
}  # fmt: skip
"""The approximate rate of each call per second. It is the mean of the call number at which a fault hits."""
REACH_S = 1.0
"""The time that a voter has to make the chosen system call. After that it is killed anyway."""
END_S = 10.0
"""The time that a voter has to exit after a WAL call has failed."""
FULL_SHARE = 0.1
DISK_FAILURE_MESSAGES = ("action=consensus_failed", "this node is stopping: free up space or repair the disk")
"""The messages that a voter logs when its disk fails: while running, and during start-up."""
LOG_DIRECTORIES = ("/data/log", "/data/snapshot")


class Injection(NamedTuple):
    """A fault for strace to inject."""

    call: str
    fault: str
    """``signal=KILL`` or ``error=EIO``."""
    when: int

    def __str__(self) -> str:
        return f"{self.call}:{self.fault}:when={self.when}"

    @property
    def is_kill(self) -> bool:
        return self.fault.startswith("signal")


class SystemCalls:
    """Injects a fault at a system call of one voter or of all voters."""

    def __init__(self) -> None:
        self._numbers = itertools.count()

    async def inject(self, cluster: Cluster) -> None:
        """Inject the fault or fill the disk, wait for the voter to exit, and restart it."""
        rng = cluster.rng
        cluster.results.faults += 1
        names = cluster.names if rng.random() < 0.25 else [rng.choice(cluster.names)]
        if rng.random() < FULL_SHARE:
            # Only one voter: without a majority nothing would be written, so the fault would have no effect.
            names = names[:1]
            await self._fill(cluster, names[0])
        else:
            await self._trace(cluster, names)
        if len(names) * 2 < len(cluster.names):
            await self._wait_for_write(cluster)
        await cluster.voters.kill(names)
        for name in names:
            cluster.volumes[name].free()
            cluster.report(cluster.votes.read_log(name, cluster.voters.nodes[name].log))
        await cluster.voters.start(names)

    async def _fill(self, cluster: Cluster, name: str) -> None:
        """Fill a voter's disk and check that the voter stops."""
        node = cluster.voters.nodes[name]
        log_offset = len(node.log.read_text("utf-8", "replace"))
        cluster.volumes[name].fill()
        await self._must_stop(cluster, node, "a full disk", [], log_offset)
        cluster.results.count("disk full")

    async def _trace(self, cluster: Cluster, names: list[str]) -> None:
        rng = cluster.rng
        is_kill = rng.random() < 0.6
        call = rng.choice(KILLABLE_CALLS if is_kill else FAILABLE_CALLS)
        fault = "signal=KILL" if is_kill else f"error={rng.choice(ERRORS)}"
        injection = Injection(call, fault, 1 + int(rng.expovariate(1 / WHEN_MEAN[call])))
        at_start = rng.random() < 0.4
        if at_start:
            await cluster.voters.kill(names)
        await asyncio.gather(*(self._inject_into(cluster, name, injection, at_start=at_start) for name in names))

    async def _inject_into(self, cluster: Cluster, name: str, injection: Injection, *, at_start: bool) -> None:
        node = cluster.voters.nodes[name]
        out = node.output_dir / f"{name}.{next(self._numbers)}.trace"
        log_offset = len(node.log.read_text("utf-8", "replace"))
        if at_start:
            await node.start(is_held=True)
            await stopped(node.pid)
        tracing = await asyncio.to_thread(tracer.attach, node.pid, str(injection), out)
        try:
            if at_start:
                os.kill(node.pid, signal.SIGCONT)
            await ended(node, REACH_S)
            calls = tracer.injected_calls(out)
            if not injection.is_kill and any(place in call for call in calls for place in LOG_DIRECTORIES):
                await self._must_stop(cluster, node, str(injection), calls, log_offset)
            reached = bool(calls) or (injection.is_kill and not node.is_running)
        finally:
            await asyncio.to_thread(tracer.detach, tracing)
        what = ("killed at" if injection.is_kill else "refused") if reached else "never came to"
        cluster.results.count(f"{what} {injection.call}")

    async def _must_stop(
        self, cluster: Cluster, node: NodeProcess, what: str, calls: list[str], log_offset: int
    ) -> None:
        """Check that a voter logs its failed write and exits."""
        await ended(node, END_S)
        if node.is_running:
            cluster.report([f"{node.node_id} is still running after {what}: {calls}"])
            return
        code = await node.wait()
        logged = node.log.read_text("utf-8", "replace")[log_offset:]
        if code not in (1, 2) or not any(message in logged for message in DISK_FAILURE_MESSAGES):
            cluster.report(
                [
                    f"{node.node_id} did not log a disk failure and exit with 1 or 2 after {what} "
                    f"(exit code {code}): {node.log_tail()}: {calls}"
                ]
            )

    async def _wait_for_write(self, cluster: Cluster) -> None:
        before = cluster.ledger.acknowledged
        end_s = asyncio.get_running_loop().time() + SETTLE_S
        while cluster.ledger.acknowledged == before:
            if asyncio.get_running_loop().time() > end_s:
                cluster.report([f"the running voters acknowledged no write within {SETTLE_S:g} s"])
                return
            await asyncio.sleep(POLL_S)


async def stopped(pid: int) -> None:
    """Wait until a process has stopped itself with SIGSTOP."""
    async with asyncio.timeout(SETTLE_S):
        while not tracer.is_stopped(pid):  # noqa: ASYNC110  # strace and the kernel send no notification
            await asyncio.sleep(POLL_S)


async def ended(node: NodeProcess, within_s: float) -> None:
    """Wait up to ``within_s`` for the node to exit."""
    with contextlib.suppress(TimeoutError):
        await asyncio.wait_for(node.wait(), within_s)
