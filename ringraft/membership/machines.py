"""Reads the GPUs and the cost of each machine from its heartbeats.

Heartbeats come from other machines and from older versions, so every field may be missing or of the wrong type.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sized
from dataclasses import dataclass, field
from typing import Any, Final

from ringraft.membership.base import Member, MemberState

IDLE_PERCENT: Final = 5
"""A GPU below this utilisation counts as idle even while an item holds it, so that a hung program is noticed."""
WORK_IDS_MAX: Final = 8
"""Maximum number of work ids that are listed for one GPU or machine."""
FIGURE_MAX: Final = 1e12
MEASURES: Final = ("percent", "vram_gb", "vram_used_gb", "celsius", "errors", "idle_s", "unused_s", "power_percent")


def is_idle(percent: float | None, *, is_held: bool) -> bool:
    """Return True if a GPU is idle. Without a utilisation figure, as on a MIG slice, it is idle if no item holds it."""
    return not is_held if percent is None else percent < IDLE_PERCENT


def figure(value: Any) -> float | None:
    """Return ``value`` if it is a number in a plausible range, or else None."""
    return value if type(value) in (int, float) and 0 <= value < FIGURE_MAX else None


@dataclass(slots=True)
class GpuUse:
    index: int
    name: str
    measures: dict[str, float | None]
    """The GPU's reported value for each name in ``MEASURES``."""
    work_ids: list[str]

    @property
    def is_idle(self) -> bool:
        return is_idle(self.measures["percent"], is_held=bool(self.work_ids))


@dataclass(slots=True)
class Machine:
    member: Member
    cost_per_hour: float | None
    lease_count: int
    gpus: list[GpuUse] = field(default_factory=list)

    @property
    def is_up(self) -> bool:
        return self.member.state in (MemberState.ALIVE, MemberState.SUSPECT)

    @property
    def is_idle_worker(self) -> bool:
        return "worker" in self.member.roles and not self.lease_count


def machines(members: Iterable[Member], leases: Mapping[str, Sized]) -> list[Machine]:
    """Return one ``Machine`` per member. ``leases`` has each node's leased items, by lower-case node id.

    Nodes that share a host report the same GPUs. Each GPU is listed once, under a running worker if there is one,
    and preferably one with a price.
    """
    rows = [
        Machine(one, figure(one.resources.get("cost_per_hour")), len(leases.get(one.node_id.lower(), ())))
        for one in members
    ]
    rows.sort(key=lambda machine: (*_rank(machine), machine.member.node_id))
    by_uuid: dict[str, GpuUse] = {}
    for machine in sorted(rows, key=lambda machine: (*_rank(machine), not machine.cost_per_hour)):
        for index, reported in enumerate(machine.member.gpus):
            fields = reported if isinstance(reported, Mapping) else {"name": reported}
            gpu, uuid = _gpu(index, fields), fields.get("uuid")
            first = by_uuid.setdefault(uuid, gpu) if isinstance(uuid, str) else gpu
            if first is gpu:
                machine.gpus.append(gpu)
            elif machine.is_up:
                first.work_ids += gpu.work_ids
    return rows


def _rank(machine: Machine) -> tuple[bool, bool]:
    return not machine.is_up, "worker" not in machine.member.roles


def _gpu(index: int, fields: Mapping[str, Any]) -> GpuUse:
    name, work_ids = fields.get("name"), fields.get("work_ids")
    return GpuUse(
        index,
        name if isinstance(name, str) else "GPU",
        {measure: figure(fields.get(measure)) for measure in MEASURES},
        [one for one in work_ids[:WORK_IDS_MAX] if isinstance(one, str)] if isinstance(work_ids, list) else [],
    )
