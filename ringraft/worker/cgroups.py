"""Control groups of Linux: an item's programs in one of their own, with limits, which is ended as a whole.

The group that the worker was started in is divided, if the worker is alone there and may write: systemd gives such a
one with ``Delegate=yes``. Version 2 has one tree of groups, version 1 one for each controller. In version 2 a group
that is divided holds no process itself, so there the worker goes into a group beside those of the items.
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
from ringraft.worker.container import cpu_quota, memory, own_folders
from ringraft.worker.launch import PROCESSES_FILE
from ringraft.worker.resources import GIB

logger = logging.getLogger(__name__)

CONTROLLERS: Final = ("cpu", "memory", "pids")
WORKER: Final = "worker"
ITEM: Final = "item-"
MEMORY_SHARE: Final = 0.9
"""Of what there is, for one item: the worker renews its lease with the rest."""
PERIOD_US: Final = 100_000
END_S: Final = 5.0
POLL_S: Final = 0.005


class GroupConfig(Protocol):
    """Whether items have groups, and what one item may use. None: nine tenths of the memory, all processors."""

    @property
    def groups(self) -> GroupUse: ...
    @property
    def item_memory_gb(self) -> float | None: ...
    @property
    def item_processes_max(self) -> int: ...
    @property
    def item_cpus(self) -> float | None: ...


class NoGroups(Exception):
    """Programs share the worker's control group; the message says why."""


class Group:
    """The control group of one item: a folder, in version 1 one for each controller."""

    def __init__(self, folders: Mapping[str, Path]) -> None:
        """``folders`` by controller."""
        self._folders = folders
        self.paths = tuple(dict.fromkeys(folders.values()))
        """What its first process enters."""

    def make(self, limits: Mapping[str, str]) -> None:
        """``limits``: what is written to which file. Raises OSError."""
        for path in self.paths:
            path.mkdir()
        for name, value in limits.items():
            (self._folders[name.partition(".")[0]] / name).write_text(value)

    def lack_of_memory(self) -> str | None:
        """What to say when the kernel has ended a process of it for that."""
        folder = self._folders["memory"]
        limit, events = folder / "memory.max", folder / "memory.events"
        if not limit.exists():
            limit, events = folder / "memory.limit_in_bytes", folder / "memory.oom_control"
        if dict(line.split() for line in events.read_text().splitlines()).get("oom_kill", "0") == "0":
            return None
        most_gb = int(limit.read_text()) / GIB
        return (
            "the kernel ended it, or a part of it, for lack of memory; "
            f"one item may have {most_gb:.3g} GiB here (worker.item_memory_gb)"
        )

    def kill(self) -> None:
        """End what is in it. Nothing new begins there, so whoever forks does not get away."""
        with contextlib.suppress(FileNotFoundError):
            (self._folders["pids"] / "pids.max").write_text("0")
            for folder in _with_those_below(self._folders["pids"]):
                for pid in (folder / PROCESSES_FILE).read_text().split():
                    with contextlib.suppress(ProcessLookupError):
                        os.kill(int(pid), signal.SIGKILL)

    async def end(self) -> None:
        """Remove it, once all that was in it is gone."""
        ends_s = asyncio.get_running_loop().time() + END_S
        while True:
            self.kill()
            try:
                for path in self.paths:
                    for folder in _with_those_below(path):
                        folder.rmdir()
                return
            except OSError as error:
                if asyncio.get_running_loop().time() > ends_s:
                    # Such as one that waits for a disk that does not answer.
                    logger.error("what an item began does not end action=group_stays error=%s", error)
                    return
            await asyncio.sleep(POLL_S)


class Groups:
    """The worker's own group, divided among what runs."""

    def __init__(self, own: Mapping[str, Path], config: GroupConfig) -> None:
        """``own``: the folder of the worker's group by controller, all the same in version 2."""
        self._own = own
        total_bytes, item_gb = memory(own["memory"]).total, config.item_memory_gb
        memory_bytes = int(MEMORY_SHARE * total_bytes if item_gb is None else min(item_gb * GIB, total_bytes))
        cpus, above = config.item_cpus, cpu_quota(own["cpu"])
        # Version 1 refuses a quota that is larger than that of a group above.
        quota_us = None if cpus is None else int(min(cpus, above[0] if above else cpus) * PERIOD_US)
        # The weights are those of ``launch.NICE``, which counts only among the processes of one group.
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
        """A group for a run. Raises OSError."""
        group = Group({controller: folder / (ITEM + name) for controller, folder in self._own.items()})
        group.make(self._limits)
        return group


def divide(config: GroupConfig) -> Groups | NoGroups:
    """Groups for items, or why there are none. Raises NoGroups where the settings require them."""
    if config.groups is GroupUse.NEVER:
        return NoGroups("worker.groups is never")
    try:
        return Groups(take(own_folders()), config)
    except (NoGroups, OSError) as error:
        if config.groups is GroupUse.REQUIRED:
            raise NoGroups(
                f"worker.groups is required, and items can have no control groups here: {error}; "
                "start the worker by systemd with Delegate=yes (ringraft fleet unit --worker)"
            ) from None
        logger.info("items have no control groups of their own: %s action=no_groups", error)
        return NoGroups(str(error))


def take(found: Mapping[str, Path]) -> dict[str, Path]:
    """The folder to make groups in, by controller. Raises NoGroups, OSError."""
    own = {name: found[name] for name in CONTROLLERS if name in found}
    has_one_tree = not own and "" in found
    if has_one_tree:
        offered = (found[""] / "cgroup.controllers").read_text().split()
        own = {name: found[""] for name in CONTROLLERS if name in offered}
    lacking = [name for name in CONTROLLERS if name not in own]
    if lacking:
        raise NoGroups(f"there is no controller for {', '.join(lacking)}")
    for folder in set(own.values()):
        others = set((folder / PROCESSES_FILE).read_text().split()) - {str(os.getpid())}
        if others:
            raise NoGroups(f"{folder} is not the worker's alone (process {min(others, key=int)} is there too)")
        if not os.access(folder, os.W_OK):
            raise NoGroups(f"{folder} is not the worker's to divide")
    if has_one_tree:
        (found[""] / WORKER).mkdir()
        (found[""] / WORKER / PROCESSES_FILE).write_text("0")
        (found[""] / "cgroup.subtree_control").write_text(" ".join(f"+{name}" for name in CONTROLLERS))
    return own


def _with_those_below(folder: Path) -> Iterator[Path]:
    """The groups that a program made within its own, then that one."""
    return (Path(path) for path, _, _ in os.walk(folder, topdown=False))
