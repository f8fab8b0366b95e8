"""The CPUs and memory available to this process: the minimum over the host and all enclosing control groups.

In a container ``/proc`` describes the host, so psutil alone reports too much. A Slurm job's share counts too, because
not every site enforces it with control groups.
"""

from __future__ import annotations

import os
import re
import time
from collections.abc import Iterator
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from statistics import fmean
from typing import Final

import psutil

from ringraft.config import inherited_environment

PROC: Final = Path("/proc/self")


@dataclass(frozen=True, slots=True)
class Memory:
    """The total and available memory, in bytes."""

    total: int
    available: int
    """The page cache counts as available, because the kernel drops it before it kills a process."""

    @property
    def percent(self) -> float:
        """The percentage in use."""
        return round(100 * (1 - self.available / self.total), 1)


def own_folders() -> dict[str, Path]:
    """This process's control group directories, by controller. The key is empty for cgroup v2. Raises OSError."""
    return {name: folder for name, folder, is_own in _mounted_groups() if is_own}


def _mounted_groups() -> tuple[tuple[str, Path, bool], ...]:
    mountinfo, cgroup = ((PROC / name).read_text(errors="replace") for name in ("mountinfo", "cgroup"))
    return _parsed_groups(mountinfo, cgroup)


@lru_cache(maxsize=1)
def _parsed_groups(mountinfo: str, cgroup: str) -> tuple[tuple[str, Path, bool], ...]:
    """Each sample of the load needs them several times, and they rarely change."""
    return tuple(_groups_in(mountinfo, cgroup))


def _groups_in(mountinfo: str, cgroup: str) -> Iterator[tuple[str, Path, bool]]:
    """Yield (controller, directory, whether the directory is this process's own group).

    In some containers the mount does not expose that group. The directory is then the mount point.
    """
    mounts: list[tuple[list[str], str, str]] = []
    for line in mountinfo.splitlines():
        place, _, kind = line.partition(" - ")
        # Spaces in a path are written as octal escapes.
        words = [re.sub(r"\\([0-7]{3})", lambda code: chr(int(code[1], 8)), word) for word in place.split()]
        match words, kind.split():
            case [_, _, _, root, point, *_], ["cgroup2", *_]:
                mounts.append(([""], root, point))
            case [_, _, _, root, point, *_], ["cgroup", _, options]:
                mounts.append((options.split(","), root, point))
    for line in cgroup.splitlines():
        _, names, text = line.split(":", 2)
        path = Path(text)
        for name in names.split(","):
            for controllers, root, point in mounts:
                if name in controllers:
                    is_own = path.is_relative_to(root) and ".." not in path.relative_to(root).parts
                    yield name, Path(point) / path.relative_to(root) if is_own else Path(point), is_own


def _folder(controller: str) -> Path | None:
    """The control group whose limits for ``controller`` apply to this process, or None without control groups."""
    try:
        found = [group for group in _mounted_groups() if group[0] in (controller, "")]
    except OSError:
        return None
    # When both versions are mounted, the controller belongs to cgroup v1.
    return max(found, key=lambda group: (group[0], group[2]))[1] if found else None


def _levels(folder: Path | None) -> tuple[Path, ...]:
    """A control group and its ancestors.

    Directories above the mount point have no limit files, so they are harmless.
    """
    return () if folder is None else (folder, *folder.parents)


def _words(file: Path) -> list[str]:
    try:
        return file.read_text().split()
    except OSError:
        return []


def _number(*files: Path) -> int | None:
    """The number at the start of the first file that has one. ``max`` and -1 mean no limit and are skipped."""
    return next((int(words[0]) for words in map(_words, files) if words and words[0].isdigit()), None)


def _statistics(file: Path) -> dict[str, int]:
    words = _words(file)
    return {name: int(value) for name, value in zip(words[::2], words[1::2], strict=False) if value.isdigit()}


def memory(folder: Path | None = None) -> Memory:
    """The memory limit and usage of a control group, by default this process's."""
    host = psutil.virtual_memory()
    total, available = host.total, host.available
    for level in _levels(folder or _folder("memory")):
        limit = _number(level / "memory.max", level / "memory.limit_in_bytes")
        if limit is None:
            continue
        stat = _statistics(level / "memory.stat")
        # cgroup v1 also reports the limit of ancestors above the mount point.
        limit = min(limit, stat.get("hierarchical_memory_limit", limit))
        if not 0 < limit < host.total:
            continue
        names = ("active_file", "inactive_file", "slab_reclaimable")
        cache = sum(stat.get(f"total_{name}", stat.get(name, 0)) for name in names)
        used = max(0, (_number(level / "memory.current", level / "memory.usage_in_bytes") or 0) - cache)
        total, available = min(total, limit), min(available, max(0, limit - used))
    allocated = _of_slurm_job("MEM_PER_NODE") or _of_slurm_job("MEM_PER_CPU") * _of_slurm_job("CPUS_ON_NODE")
    total = min(total, (allocated << 20) or total)
    return Memory(total, min(available, total))


def free_swap_bytes() -> int:
    """The swap that this process can still use. A Pod usually may use none of its node's."""
    free: int = psutil.swap_memory().free
    for level in _levels(_folder("memory")):
        if (limit := _number(level / "memory.swap.max")) is not None:
            free = min(free, limit - (_number(level / "memory.swap.current") or 0))
        # cgroup v1 limits the sum of memory and swap. Without a limit, it shows a huge number.
        both, own = _number(level / "memory.memsw.limit_in_bytes"), _number(level / "memory.limit_in_bytes")
        if both is not None and own is not None and own < psutil.virtual_memory().total:
            free = min(free, both - own - _statistics(level / "memory.stat").get("total_swap", 0))
    return max(0, free)


def _of_slurm_job(name: str) -> int:
    """A figure of the Slurm job in which this process runs, or 0. Memory is in MiB."""
    variable = f"SLURM_{name}"
    text = inherited_environment(variable).get(variable, "")
    return int(text) if text.isdecimal() else 0


def cpu_quota(folder: Path | None) -> tuple[float, Path] | None:
    """The smallest CPU quota among a control group and its ancestors, in CPUs, and the group that sets it."""
    quotas = []
    for level in _levels(folder):
        words = _words(level / "cpu.max") or _words(level / "cpu.cfs_quota_us") + _words(level / "cpu.cfs_period_us")
        if len(words) == 2 and all(word.isdigit() and int(word) for word in words):
            quotas.append((int(words[0]) / int(words[1]), level))
    return min(quotas, default=None)


def _allowed_cpus() -> set[int]:
    """The CPUs that this process may run on. Linux applies the cpuset to the affinity, but sandboxes may not."""
    allowed = os.sched_getaffinity(0) if hasattr(os, "sched_getaffinity") else set(range(psutil.cpu_count() or 1))
    for level in _levels(_folder("cpuset")):
        for name in ("cpuset.cpus.effective", "cpuset.effective_cpus", "cpuset.cpus"):
            spans = re.findall(r"(\d+)(?:-(\d+))?", " ".join(_words(level / name)))
            if spans:
                cpuset = {cpu for first, last in spans for cpu in range(int(first), int(last or first) + 1)}
                return cpuset if len(cpuset) < len(allowed) else allowed
    return allowed


def cpus() -> float:
    """Return the number of CPUs that the process can keep busy. A quota may make it a fraction."""
    count, quota = len(_allowed_cpus()), cpu_quota(_folder("cpu"))
    count = min(count, _of_slurm_job("CPUS_ON_NODE") or count)
    found = count if quota is None else min(count, round(quota[0], 3))
    return int(found) if found == int(found) else found


class CpuMeter:
    """Measures the CPU utilisation as a share of ``cpus()``."""

    def __init__(self) -> None:
        self._before: tuple[float, float] | None = None
        """The time of the last reading, and the CPU seconds that the group had used by then."""

    def percent(self) -> float:
        """The CPU utilisation since the previous call, in percent. The first call returns 0."""
        allowed, loads = _allowed_cpus(), psutil.cpu_percent(percpu=True)
        folder = _folder("cpu")
        quota = cpu_quota(folder)
        used_s = None if folder is None or quota is None or quota[0] > len(allowed) else _used_s(quota[1], folder)
        if quota is None or used_s is None:
            # LXCFS lists only the container's CPUs, under new numbers.
            own = [loads[cpu] for cpu in allowed] if max(allowed) < len(loads) else loads
            return round(fmean(own or [0]), 1)
        now_s = time.monotonic()
        before, self._before = self._before, (now_s, used_s)
        if before is None or now_s <= before[0]:
            return 0.0
        return round(min(100.0, max(0.0, 100 * (used_s - before[1]) / (now_s - before[0]) / quota[0])), 1)


def _used_s(level: Path, own: Path) -> float | None:
    """The CPU time used by the group ``level``, which is this process's group ``own`` or one of its ancestors."""
    used_us = _statistics(level / "cpu.stat").get("usage_usec")
    if used_us is not None:
        return used_us / 1e6
    # cgroup v1 accounts in a separate controller, which may have its own mount and a different hierarchy.
    levels = _levels(_folder("cpuacct"))
    apart = levels[len(own.parts) - len(level.parts) :][:1] if len(levels) == len(own.parts) else ()
    used_ns = _number(*(folder / "cpuacct.usage" for folder in (level, *apart)))
    return None if used_ns is None else used_ns / 1e9
