"""Checks the scheduler's starvation bound during a simulated week.

Between two grants to a class, another class of the same submitter gets at most ``v / w + 1`` grants, where ``v`` and
``w`` are the fair-share costs of a grant to the first and the second. The same bound holds between submitters. Only
grants to a machine that could have run the first class's work count.
"""

from __future__ import annotations

from collections.abc import Iterable

from ringraft.state.matching import unpack_map
from ringraft.state.records import ClassKey, ShapeKey, class_of_shape
from ringraft.state.scheduling.policy import cost_of, cost_of_submitter
from ringraft.state.tables import Tables

Party = str | ClassKey
"""A party to fair-share scheduling: a submitter or a class of work."""


class StarvationBound:
    """Counts the grants that pass over each waiting class or submitter, and those that exceed the bound."""

    def __init__(self, tables: Tables) -> None:
        self._tables = tables
        self._vram_gb: dict[bytes, int] = {}
        self._passed: dict[Party, dict[Party, tuple[int, int]]] = {}
        """For each waiting party, the parties served since its last grant: (number of grants, lowest cost of one)."""
        self.grants = 0
        self.violations = 0
        self.first_violation = ""
        """A description of the first violation."""

    def waiting(self, vram_gb: int) -> list[ClassKey]:
        """Return the classes that have work for a free GPU with this much memory."""
        tables, found = self._tables, dict[ClassKey, None]()
        for key, of_class in tables.indexes.classes.items():
            if any(self._needs_gb(shape[2]) <= vram_gb for shape in of_class.shapes):
                found[key] = None
        for campaign in tables.campaigns.values():
            order = campaign.order
            if self._needs_gb(order.requirements) <= vram_gb:
                found[order.work_type, order.class_key, ""] = None
        return list(found)

    def _needs_gb(self, requirements: bytes) -> int:
        known = self._vram_gb.get(requirements)
        if known is None:
            known = self._vram_gb[requirements] = unpack_map(requirements)["gpu"]["min_vram_gb"]
        return known

    def granted(self, shape: ShapeKey, waiting: Iterable[ClassKey]) -> None:
        """Record a grant to one of the waiting classes."""
        key, tables = class_of_shape(shape), self._tables
        submitter, cost, others = key[2], cost_of(tables, key), set[str]()
        self.grants += 1
        before = self.violations
        for other in waiting:
            if other[2] != submitter:
                others.add(other[2])
            elif other != key:
                self._count_skip(other, key, cost_of(tables, other), cost)
        for name in others:
            self._count_skip(name, submitter, cost_of_submitter(tables, name), cost_of_submitter(tables, submitter))
        self._passed.pop(key, None)
        self._passed.pop(submitter, None)
        # A grant that exceeds the bound for several parties counts once.
        self.violations = min(self.violations, before + 1)

    def _count_skip(self, party: Party, by: Party, cost: int, cost_by: int) -> None:
        passed = self._passed.setdefault(party, {})
        count, least = passed.get(by, (0, cost_by))
        count, least = count + 1, min(least, cost_by)
        passed[by] = (count, least)
        allowed = cost // least + 1
        if count > allowed:
            self.violations += 1
            self.first_violation = (
                self.first_violation or f"{by} got {count} grants while {party} waited; the bound is {allowed}"
            )
