"""Control groups (version 1) for freezing nodes and limiting their CPU and memory.

The groups outlive a killed harness. Their names contain its pid, so ``make`` can remove the groups of dead harnesses.
"""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import os
import signal
import time
from collections.abc import Sequence
from pathlib import Path

ROOT = Path("/sys/fs/cgroup")
CONTROLLERS = ("freezer", "cpu", "memory")
PERIOD_US = 100_000
FROZEN_S = 5.0
EMPTY_S = 5.0
POLL_S = 0.005
"""The polling interval. cgroup v1 has no notification that a group is frozen or empty."""
NO_LIMIT = "-1"


class CgroupError(Exception):
    """A control group operation failed."""


def missing(controller: str) -> str:
    """Return the reason that a controller is unavailable, or ""."""
    if os.geteuid() != 0:
        return "control groups need root"
    if not (ROOT / controller / "cgroup.procs").exists():
        return f"no cgroup v1 hierarchy is mounted at {ROOT / controller}"
    return "" if os.access(ROOT / controller, os.W_OK) else f"{ROOT / controller} is read-only"


class Groups:
    """One group per node and controller, named prefix-pid.node."""

    def __init__(self, prefix: str, names: Sequence[str], owner: int | None = None) -> None:
        """``owner`` is the pid of the process that created the groups; by default this process."""
        self._prefix = prefix
        self._owner = os.getpid() if owner is None else owner
        self._names = names

    def path(self, controller: str, name: str) -> Path:
        return ROOT / controller / f"{self._prefix}-{self._owner}.{name}"

    def paths(self, name: str) -> list[Path]:
        """Return the groups that the node's process must join."""
        return [self.path(controller, name) for controller in CONTROLLERS]

    def make(self) -> None:
        """Create empty groups, after removing those of dead harnesses and killing their processes."""
        self._remove_abandoned()
        for name in self._names:
            for path in self.paths(name):
                path.mkdir()

    def _remove_abandoned(self) -> None:
        # Harnesses that start together find the same groups, so they take turns.
        with Path(ROOT, "freezer", "cgroup.procs").open("rb") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            for left in {path.name.partition(".")[0] for path in ROOT.glob(f"*/{self._prefix}-*.*")}:
                owner = left.removeprefix(f"{self._prefix}-")
                if owner.isdecimal() and not Path("/proc", owner).exists():
                    remove(left)

    def close(self) -> None:
        """Kill the processes in the groups and remove the groups."""
        remove(f"{self._prefix}-{self._owner}")

    # Freezer

    async def freeze(self, name: str) -> bool:
        """Freeze the node's group and wait for it. Returns whether the group holds any process."""
        state = self.path("freezer", name) / "freezer.state"
        state.write_text("FROZEN")
        async with asyncio.timeout(FROZEN_S):
            while state.read_text().strip() != "FROZEN":  # noqa: ASYNC110  # cgroup v1 sends no notification
                await asyncio.sleep(POLL_S)
        return bool((self.path("freezer", name) / "cgroup.procs").read_text().split())

    def thaw(self, name: str) -> None:
        (self.path("freezer", name) / "freezer.state").write_text("THAWED")

    # CPU

    def limit_cpu(self, name: str, share: float) -> None:
        """Limit the node to this fraction of one CPU."""
        group = self.path("cpu", name)
        (group / "cpu.cfs_period_us").write_text(str(PERIOD_US))
        (group / "cpu.cfs_quota_us").write_text(str(int(share * PERIOD_US)))

    def unlimit_cpu(self, name: str) -> None:
        (self.path("cpu", name) / "cpu.cfs_quota_us").write_text(NO_LIMIT)

    def throttled(self, name: str) -> int:
        """Return the number of periods in which the group was throttled."""
        lines = (self.path("cpu", name) / "cpu.stat").read_text().splitlines()
        return int(dict(line.split() for line in lines)["nr_throttled"])

    # Memory

    def limit_memory(self, name: str, headroom_bytes: int) -> None:
        """Limit memory to the current usage plus ``headroom_bytes``. A negative value forces reclaim or an OOM kill."""
        group = self.path("memory", name)
        used = int((group / "memory.usage_in_bytes").read_text())
        limit = max(used + headroom_bytes, 4096)
        with contextlib.suppress(OSError):
            # The write fails if too little memory can be reclaimed.
            (group / "memory.limit_in_bytes").write_text(str(limit))

    def unlimit_memory(self, name: str) -> None:
        (self.path("memory", name) / "memory.limit_in_bytes").write_text(NO_LIMIT)

    def out_of_memory(self, name: str) -> int:
        """Return how often the group has hit its memory limit."""
        return int((self.path("memory", name) / "memory.failcnt").read_text())


def remove(owned: str) -> None:
    """Kill the processes in one harness's groups and remove the groups. Raises CgroupError on failure."""
    for controller in CONTROLLERS:
        for group in (ROOT / controller).glob(f"{owned}.*"):
            if controller == "freezer":
                # A frozen process cannot exit.
                (group / "freezer.state").write_text("THAWED")
            _end(group)
            group.rmdir()


def _end(group: Path) -> None:
    end_s = time.monotonic() + EMPTY_S
    while pids := (group / "cgroup.procs").read_text().split():
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(pid), signal.SIGKILL)
        if time.monotonic() > end_s:
            raise CgroupError(f"processes {', '.join(pids)} are still in {group} {EMPTY_S:g} s after SIGKILL")
        time.sleep(POLL_S)
