"""The cluster that the cases run against, the three ways to reach it, and its CPU time."""

from __future__ import annotations

import contextlib
import ctypes
import itertools
import resource
import subprocess
import sys
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import NamedTuple

import psutil

from chaos.live.processes import NodeProcess, Nodes
from ringraft.client import SyncQueue
from ringraft.config import isolated_environment


class Times(NamedTuple):
    """A step's wall time, and the CPU time of each part. A worker's includes its programs."""

    wall_s: float
    client_s: float
    voters_s: float
    worker_s: float

    @property
    def cpu_s(self) -> float:
        return self.client_s + self.voters_s + self.worker_s


class Rig:
    """Its methods block, and raise SystemExit if a command fails."""

    def __init__(self, nodes: Nodes, root: Path, token: str, queue: SyncQueue) -> None:
        self.nodes = nodes
        self.token = token
        self.queue = queue
        self.url = nodes.urls[0]
        self.inputs = root / "inputs"
        """A directory that is emptied before each preparation."""
        self.outputs = root / "outputs"
        """A directory that is emptied before each step. Commands run in it."""
        self.cleanup = contextlib.ExitStack()
        """It is closed after the last step with an input."""
        self._numbers = itertools.count()
        self._environment = isolated_environment(root / "home") | {
            "PYTHONPATH": str(Path(__file__).parents[2]),
            "RINGRAFT_TOKEN": token,
        }

    def new_name(self) -> str:
        """A name for an item or a group that nothing has yet."""
        return f"bench-{next(self._numbers)}"

    def run(self, *command: object, url: str | None = None) -> bytes:
        """Run a program, and return its standard output."""
        words = [str(word) for word in command]
        environment = self._environment | {"RINGRAFT_ADDR": url or self.url}
        ran = subprocess.run(
            words, stdin=subprocess.DEVNULL, capture_output=True, cwd=self.outputs, env=environment, check=False
        )
        if ran.returncode:
            raise SystemExit(f"{' '.join(words)[:200]} failed:\n{ran.stderr.decode(errors='replace')[-2000:]}")
        return ran.stdout

    def ringraft(self, *arguments: object, url: str | None = None) -> bytes:
        return self.run(sys.executable, "-m", "ringraft", *arguments, url=url)

    def curl(self, *arguments: object) -> bytes:
        return self.run("curl", "-fsS", "--noproxy", "*", "-H", f"Authorization: Bearer {self.token}", *arguments)

    def timed(self, step: Callable[[], object]) -> Times:
        voters_s, worker_s = _cpu_s(self.nodes.voters), _cpu_s(self.nodes.workers)
        client_s, begun_s = _own_cpu_s(), time.perf_counter()
        step()
        wall_s, client_s = time.perf_counter() - begun_s, _own_cpu_s() - client_s
        return Times(wall_s, client_s, _cpu_s(self.nodes.voters) - voters_s, _cpu_s(self.nodes.workers) - worker_s)


def _own_cpu_s() -> float:
    commands = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.process_time() + commands.ru_utime + commands.ru_stime


def _cpu_s(nodes: Iterable[NodeProcess]) -> float:
    """A process's own time is read from its clock, because /proc counts in steps of 10 ms."""
    total_s, clock, libc = 0.0, ctypes.c_int(), ctypes.CDLL(None)
    for node in map(psutil.Process, (node.pid for node in nodes)):
        for process in (node, *node.children(recursive=True)):
            with contextlib.suppress(psutil.Error, OSError):
                if libc.clock_getcpuclockid(process.pid, ctypes.byref(clock)) == 0:
                    times = process.cpu_times()
                    total_s += time.clock_gettime(clock.value) + times.children_user + times.children_system
    return total_s
