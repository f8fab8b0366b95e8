"""Linux control groups: each item's processes get their own group, which limits them and is killed as a whole.

The worker creates these groups below its own, which it must be alone in and able to write to. systemd provides such a
group with ``Delegate=yes``. cgroup v2 has one hierarchy, and v1 has one for each controller. In v2 a group with
children cannot hold processes, so the worker moves into a sibling of the items' groups.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import signal
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final, Protocol

from ringraft.settings.choices import GroupUse
from ringraft.worker.machine.container import cpu_quota, memory, own_folders
from ringraft.worker.machine.resources import GIB
from ringraft.worker.process.fork_server import PROCESSES_FILE

logger = logging.getLogger(__name__)

CONTROLLERS: Final = ("cpu", "memory", "pids")
WORKER: Final = "worker"
ITEM: Final = "item-"
MEMORY_SHARE: Final = 0.9
"""The default share of the memory that one item may use. The rest lets the worker renew leases."""
PROCESSES_DEFAULT: Final = 2048
"""The default of ``worker.item_processes_max``. Any other value is a limit that somebody has asked for."""
PERIOD_US: Final = 100_000
END_S: Final = 5.0
POLL_S: Final = 0.005


class GroupConfig(Protocol):
    """Whether items get control groups, and the limits of one item. None means 90% of the memory, or all CPUs."""

    @property
    def groups(self) -> GroupUse: ...
    @property
    def item_memory_gb(self) -> float | None: ...
    @property
    def item_processes_max(self) -> int: ...
    @property
    def item_cpus(self) -> float | None: ...


class NoGroups(Exception):
    """Items cannot get their own control groups. The message gives the reason."""


class Group:
    """The control group of one item: one directory, or in cgroup v1 one for each controller."""

    def __init__(self, folders: Mapping[str, Path]) -> None:
        """``folders`` maps each controller to its directory."""
        self._folders = folders
        self.paths = tuple(dict.fromkeys(folders.values()))
        """The directories that the item's first process joins."""

    def make(self, limits: Mapping[str, str]) -> None:
        """Create the group. ``limits`` maps control files to their values. Raises OSError."""
        for path in self.paths:
            path.mkdir()
        for name, value in limits.items():
            (self._folders[name.partition(".")[0]] / name).write_text(value)

    def oom_message(self) -> str | None:
        """An error message if the OOM killer has killed a process in this group, else None."""
        folder = self._folders["memory"]
        limit, events = folder / "memory.max", folder / "memory.events"
        if not limit.exists():
            limit, events = folder / "memory.limit_in_bytes", folder / "memory.oom_control"
        if dict(line.split() for line in events.read_text().splitlines()).get("oom_kill", "0") == "0":
            return None
        most_gb = int(limit.read_text()) / GIB
        return (
            "the kernel killed the program or one of its children for lack of memory; "
            f"one item may use {most_gb:.3g} GiB here (worker.item_memory_gb)"
        )

    def kill(self) -> None:
        """Kill every process in the group. Forking is disabled first, so that no new child escapes."""
        with contextlib.suppress(FileNotFoundError):
            (self._folders["pids"] / "pids.max").write_text("0")
            for folder in _subtree(self._folders["pids"]):
                for pid in (folder / PROCESSES_FILE).read_text().split():
                    with contextlib.suppress(ProcessLookupError):
                        os.kill(int(pid), signal.SIGKILL)

    async def end(self) -> None:
        """Kill the group's processes, wait for them to exit, and remove the group."""
        ends_s = asyncio.get_running_loop().time() + END_S
        while True:
            self.kill()
            try:
                for path in self.paths:
                    for folder in _subtree(path):
                        folder.rmdir()
                return
            except OSError as error:
                if asyncio.get_running_loop().time() > ends_s:
                    # For example, a process in uninterruptible disk sleep.
                    logger.error("cannot remove an item's control group action=group_stays error=%s", error)
                    return
            await asyncio.sleep(POLL_S)


class Groups:
    """Creates the items' control groups below the worker's own."""

    def __init__(self, own: Mapping[str, Path], config: GroupConfig) -> None:
        """``own`` maps each controller to the directory of the worker's group. In cgroup v2 they are all the same."""
        self._own = own
        total_bytes, item_gb = memory(own["memory"]).total, config.item_memory_gb
        memory_bytes = int(MEMORY_SHARE * total_bytes if item_gb is None else min(item_gb * GIB, total_bytes))
        cpus, above = config.item_cpus, cpu_quota(own["cpu"])
        # cgroup v1 rejects a quota that is larger than an ancestor's.
        quota_us = None if cpus is None else int(min(cpus, above[0] if above else cpus) * PERIOD_US)
        # The CPU weights correspond to ``fork_server.NICE``, which has no effect across groups.
        self._limits = {"pids.max": str(config.item_processes_max)} | (
            {
                "memory.max": str(memory_bytes),
                "memory.oom.group": "1",
                "cpu.weight": "33",
                "cpu.max": f"{quota_us or 'max'} {PERIOD_US}",
            }
            if len(set(own.values())) == 1
            else {
                "memory.limit_in_bytes": str(memory_bytes),
                "cpu.shares": "335",
                "cpu.cfs_period_us": str(PERIOD_US),
                "cpu.cfs_quota_us": str(quota_us or -1),
            }
        )

    def make(self, name: str) -> Group:
        """Create the group for a run. Raises OSError."""
        group = Group({controller: folder / (ITEM + name) for controller, folder in self._own.items()})
        group.make(self._limits)
        return group


def set_up_groups(config: GroupConfig) -> Groups | NoGroups:
    """Set up control groups for items, or return the reason why not. Raises NoGroups if the settings require them."""
    if config.groups is GroupUse.NEVER:
        return NoGroups("worker.groups is never")
    try:
        return Groups(take(own_folders()), config)
    except (NoGroups, OSError) as error:
        if config.groups is GroupUse.REQUIRED:
            raise NoGroups(
                f"worker.groups is required, but control groups cannot be created for items: {error}; "
                "run the worker under systemd with Delegate=yes (ringraft fleet unit --worker)"
            ) from None
        logger.info("items run without their own control groups: %s action=no_groups", error)
        return NoGroups(str(error))


def unenforced_limits(config: GroupConfig, groups: Groups | NoGroups) -> str | None:
    """Name the limits that were set and do not apply, and the reason.

    The defaults are left out, because few containers and no worker that is started from a shell can enforce them.
    """
    processes = None if config.item_processes_max == PROCESSES_DEFAULT else config.item_processes_max
    limits = {"item_memory_gb": config.item_memory_gb, "item_processes_max": processes, "item_cpus": config.item_cpus}
    asked = [f"worker.{name}={value:.10g}" for name, value in limits.items() if value is not None]
    return f"{' and '.join(asked)}, because {groups}" if asked and isinstance(groups, NoGroups) else None


def take(groups: Mapping[str, Path]) -> dict[str, Path]:
    """Take over the worker's group. Returns its directory for each controller. Raises NoGroups, OSError."""
    own = {name: groups[name] for name in CONTROLLERS if name in groups}
    has_one_tree = not own and "" in groups
    if has_one_tree:
        offered = (groups[""] / "cgroup.controllers").read_text().split()
        own = {name: groups[""] for name in CONTROLLERS if name in offered}
    lacking = [name for name in CONTROLLERS if name not in own]
    if lacking:
        raise NoGroups(f"the worker's control group has no controller for {', '.join(lacking)}")
    for folder in set(own.values()):
        others = set((folder / PROCESSES_FILE).read_text().split()) - {str(os.getpid())}
        if others:
            raise NoGroups(f"the worker's control group {folder} is shared with process {min(others, key=int)}")
        if not os.access(folder, os.W_OK):
            raise NoGroups(f"{folder} is not writable by the worker")
    if has_one_tree:
        (groups[""] / WORKER).mkdir()
        (groups[""] / WORKER / PROCESSES_FILE).write_text("0")
        (groups[""] / "cgroup.subtree_control").write_text(" ".join(f"+{name}" for name in CONTROLLERS))
    return own


def _subtree(folder: Path) -> Iterator[Path]:
    """The groups that a program created below ``folder``, deepest first, and then ``folder`` itself."""
    return (Path(path) for path, _, _ in os.walk(folder, topdown=False))
