"""The list of all faults, with look-up by name and by family."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import fields
from typing import Any

from chaos.live.environment import Ability
from chaos.nemesis.base import Family, Nemesis
from chaos.nemesis.clocks import ClockJump, ClockRate, ClockStrobe
from chaos.nemesis.damage import Corruption, Wipe
from chaos.nemesis.disks import FullDisk, KillAtSyscall, PowerCut, ReadOnlyDisk, SlowSync, SyscallError
from chaos.nemesis.leadership import TransferStorm
from chaos.nemesis.members import Replace
from chaos.nemesis.networks import BadLinks, BandwidthLimit, ChangingDelay, Resets
from chaos.nemesis.overload import Overload
from chaos.nemesis.partitions import Bridge, FlappingLink, Halves, InterfaceDown, Isolate, Reject, Ring
from chaos.nemesis.processes import FlappingPause, Kill, Pause, RestartAll, RollingRestart, Stop
from chaos.nemesis.resources import Freeze, OutOfMemory, SlowCpu
from chaos.nemesis.stale_files import StaleFile
from chaos.nemesis.workers import WorkerKill, WorkerZombie

ALL: tuple[type[Nemesis], ...] = (
    Kill, Pause, FlappingPause, Freeze, Stop, RollingRestart, RestartAll,
    Isolate, Reject, Halves, Ring, Bridge, FlappingLink, InterfaceDown,
    Resets, BandwidthLimit, BadLinks, ChangingDelay, SlowCpu, OutOfMemory, Overload,
    SlowSync, SyscallError, KillAtSyscall, PowerCut, FullDisk, ReadOnlyDisk,
    ClockJump, ClockStrobe, ClockRate,
    Corruption, StaleFile, Wipe, TransferStorm, Replace, WorkerKill, WorkerZombie,
)  # fmt: skip

CATALOGUE: Mapping[str, type[Nemesis]] = {nemesis.name: nemesis for nemesis in ALL}


def of_families(families: Iterable[Family]) -> list[type[Nemesis]]:
    """Return all faults of these families."""
    chosen = set(families)
    return [nemesis for nemesis in ALL if nemesis.family in chosen]


def possible(
    nemeses: Iterable[type[Nemesis]], abilities: Mapping[Ability, str]
) -> tuple[list[type[Nemesis]], dict[str, str]]:
    """Return the faults that these abilities support, and the missing abilities of each other fault."""
    done, missing = [], {}
    for nemesis in nemeses:
        lacks = [f"{need} ({abilities[need]})" for need in sorted(nemesis.needs) if abilities[need]]
        if lacks:
            missing[nemesis.name] = ", ".join(lacks)
        else:
            done.append(nemesis)
    return done, missing


def parameters(nemesis: Nemesis) -> dict[str, Any]:
    """Return a fault's parameters as JSON values."""
    found = {}
    for field in fields(nemesis):  # type: ignore[arg-type]
        if field.init:
            value = getattr(nemesis, field.name)
            found[field.name] = list(value) if isinstance(value, tuple) else value
    return found


def build(name: str, given: Mapping[str, Any]) -> Nemesis:
    """Build a fault from its name and parameters. Raises ValueError if they are invalid."""
    if name not in CATALOGUE:
        raise ValueError(f"unknown fault {name!r}; the faults are {', '.join(sorted(CATALOGUE))}")
    values: dict[str, Any] = {key: tuple(value) if isinstance(value, list) else value for key, value in given.items()}
    try:
        return CATALOGUE[name](**values)
    except TypeError as error:
        raise ValueError(f"{name}: {error}") from None
