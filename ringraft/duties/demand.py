"""How many workers the queue wants, by GPU: a function of the state and of how long items run.

``survey`` takes from the state what it comes to, and ``wanted``, which takes longer, needs the state no more.

What waits is to begin within a time, and campaigns are to keep the rates that were set for them. Both come to a
number of items that have to run at once. They are placed on the workers there are, the most particular first; what
finds no place asks for more workers with the smallest GPU that will do.
"""

from __future__ import annotations

import math
from collections.abc import Container, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from heapq import nlargest
from itertools import islice
from typing import Final

from ringraft.state.gpu_names import fold_gpu_name
from ringraft.state.matching import WHOLE_GPU, mismatch, need_of, unpack_map
from ringraft.state.model import Applied
from ringraft.state.records import Item
from ringraft.state.scheduling.campaigns import able
from ringraft.state.scheduling.policy import is_drained, offered_classes
from ringraft.state.tables import Tables

SHAPES_MAX: Final = 2048
"""Shapes of waiting items that are looked at: some 20 ms of the loop."""
NEEDS_MAX: Final = 256
"""Kinds of work that are placed, those that need the most workers; the others hardly change the answer."""
CLASSES_MAX: Final = 64
"""Names of GPUs: nodes say them, and each is a series of ``/metrics``."""
OFFERS_MAX: Final = 8
"""Different workers with one GPU that are asked whether they could run something."""
NAME_CHARS_MAX: Final = 48
NO_GPU, ANY_GPU, OTHER = "none", "any", "other"
KINDS_MAX: Final = 4096
"""Kinds of work whose run times are remembered."""
RUNS_WEIGHED: Final = 20
"""A run time is the mean of about so many runs."""

Offer = tuple[tuple[str, ...] | None, bytes]
"""(work types, capabilities) of a worker."""


class RunTimes:
    """How long items run, by work type and config, as seen from their start to their completion."""

    def __init__(self, usual_s: float) -> None:
        """``usual_s``: of a kind of which nothing was completed yet."""
        self._usual_s = usual_s
        self._means: dict[tuple[str, str], tuple[float, int]] = {}

    def applied(self, tables: Tables, applied: Applied) -> None:
        """Called in apply: neither blocks nor raises."""
        for event in applied.events:
            if event.type == "WORK_COMPLETED":
                item = tables.item(event.data["work_id"])
                if item is not None and item.grant is not None and item.grant.started_log_ms is not None:
                    self.note(item.spec.shape[:2], max(0, tables.log_ms - item.grant.started_log_ms) / 1000)

    def note(self, kind: tuple[str, str], run_s: float) -> None:
        """One run; ``kind`` is (work type, config)."""
        mean_s, runs = self._means.pop(kind, (0.0, 0))
        runs = min(runs + 1, RUNS_WEIGHED)
        if len(self._means) >= KINDS_MAX:
            del self._means[next(iter(self._means))]
        self._means[kind] = mean_s + (run_s - mean_s) / runs, runs

    def expected_s(self, kind: tuple[str, str]) -> float:
        """How long the next one will probably run."""
        known = self._means.get(kind)
        return self._usual_s if known is None else known[0]


@dataclass(frozen=True, slots=True)
class Wanted:
    """Of one GPU."""

    workers: int
    """How many the queue wants."""
    there: int
    """How many are up and not drained."""


@dataclass(frozen=True, slots=True)
class Need:
    """Items of one kind that have to run at once."""

    work_type: str
    requirements: bytes
    at_once: float
    is_late: bool = False
    """One has waited too long: those at work do not get through, so it counts beside them."""


@dataclass(slots=True)
class GpuClass:
    """The workers with one GPU, and what was placed on them."""

    vram_gb: float
    offers: dict[Offer, None] = field(default_factory=dict)
    there: int = 0
    busy: int = 0
    kept: int = 0
    """Busy with something that no target rate accounts for."""
    leases: float = 0.0
    """An item that asks for a fraction of a GPU counts as that fraction, here and in ``due`` and ``late``."""
    due: float = 0.0
    late: float = 0.0

    @property
    def at_once(self) -> float:
        """How many items one of them runs at once."""
        return max(1.0, self.leases / self.busy) if self.busy else 1.0

    def size(self, need: Need) -> float:
        """What one item of a need counts as here. A fraction counts for more where the busy workers do not fill a GPU,
        for want of slots or CPUs."""
        filled = min(1.0, self.leases / self.busy) if self.busy else 1.0
        return min(1.0, _size(need.requirements) / filled)

    def refusals(self, need: Need) -> Iterator[str | None]:
        """Why each kind of its workers could not run it; None: it could."""
        for work_types, capabilities in self.offers:
            if work_types is not None and need.work_type not in work_types:
                yield "work_type"
            else:
                yield mismatch(need.requirements, capabilities)

    def room(self, *, is_late: bool) -> float:
        """How many more items find a worker here."""
        left = self.there * self.at_once - self.late - self.due
        return max(0.0, min(left, (self.there - self.busy) * self.at_once - self.late) if is_late else left)

    def place(self, count: float, *, is_late: bool) -> None:
        if is_late:
            self.late += count
        else:
            self.due += count

    def wanted(self) -> Wanted:
        beside = self.kept + _whole(self.late / self.at_once)
        return Wanted(max(beside, _whole((self.late + self.due) / self.at_once)), self.there)


@dataclass(frozen=True, slots=True)
class Survey:
    """What there is and what has to run at once, detached from the state."""

    classes: dict[str, GpuClass]
    """The workers by the name of their GPU."""
    needs: list[Need]


def survey(
    tables: Tables,
    runs: RunTimes,
    *,
    wait_s: float,
    rates: Mapping[str, float],
    wall_ms: int,
    unwell: Container[str] = (),
) -> Survey:
    """``wait_s``: how long an item may wait; ``rates``: units an hour of campaigns, by ``TYPE/CONFIG``; ``unwell``:
    workers (lower-case ids) that claim nothing because of their machines, and so are not there."""
    needs = [*islice(_queued(tables, runs, wait_s, wall_ms), SHAPES_MAX), *_rated(tables, rates)]
    return Survey(gpu_classes(tables, rates, unwell), nlargest(NEEDS_MAX, needs, key=lambda one: one.at_once))


def wanted(found: Survey) -> dict[str, Wanted]:
    """How many workers are wanted and there, by GPU; uses the survey up."""
    classes, choices = found.classes, []
    for need in found.needs:
        fitting = [name for name, one in classes.items() if None in one.refusals(need)]
        fitting.sort(key=lambda name: (classes[name].vram_gb, name))
        choices.append((need, fitting))
    # Who has the least choice is placed first, and what has waited too long before the rest.
    choices.sort(key=lambda pair: (len(pair[1]), not pair[0].is_late))
    for need, fitting in choices:
        left = need.at_once
        for name in fitting:
            size = classes[name].size(need)
            count = min(left, classes[name].room(is_late=need.is_late) / size)
            classes[name].place(count * size, is_late=need.is_late)
            left -= count
        asked = fitting[0] if fitting else _lacking(need, classes.values())
        if left > 0 and asked is not None:
            more = classes.setdefault(asked, GpuClass(math.inf))
            more.place(left * more.size(need), is_late=need.is_late)
    return {name: one.wanted() for name, one in sorted(classes.items())}


def gpu_classes(tables: Tables, rates: Mapping[str, float], unwell: Container[str]) -> dict[str, GpuClass]:
    """The workers that are known, by the name of their GPU."""
    classes: dict[str, GpuClass] = {}
    for node_id, node in tables.nodes.items():
        if not node.is_worker:
            continue
        name, vram_gb = gpu_of(node.capabilities)
        if name not in classes and len(classes) >= CLASSES_MAX:
            name = OTHER
        one = classes.setdefault(name, GpuClass(vram_gb))
        if len(one.offers) < OFFERS_MAX:
            one.offers[node.work_types, node.capabilities] = None
        if not node.is_up or is_drained(tables, node_id) or node_id in unwell:
            continue
        one.there += 1
        if held := tables.indexes.leases.get(node_id):
            one.busy += 1
            one.leases += sum(_size(tables.items[work_id].spec.new.requirements) for work_id in held)
            one.kept += not rates or any(not _is_rated(tables.items[work_id], rates) for work_id in held)
    return classes


@lru_cache(maxsize=4096)
def gpu_of(capabilities: bytes) -> tuple[str, float]:
    """(name, GiB) of a worker's first GPU; the name as ``fold_gpu_name`` writes it, so letters and digits only."""
    gpus = unpack_map(capabilities).get("gpus") if capabilities else None
    if not gpus:
        return NO_GPU, 0.0
    return _short(gpus[0]["name"]) or OTHER, float(gpus[0].get("vram_gb") or 0)


def _short(name: str) -> str:
    return fold_gpu_name(name)[:NAME_CHARS_MAX]


def _size(requirements: bytes) -> float:
    """The part of a GPU that an item takes, where only so many fit on one: 0.5 for 0.4. 1 for all other items."""
    fraction = need_of(requirements).fraction
    return 1 / (WHOLE_GPU // fraction) if fraction else 1.0


def _is_rated(item: Item, rates: Mapping[str, float]) -> bool:
    return item.spec.minted is not None and "/".join(item.spec.shape[:2]) in rates


def _queued(tables: Tables, runs: RunTimes, wait_s: float, wall_ms: int) -> Iterator[Need]:
    """What it takes to get through all that waits within ``wait_s``."""
    for key, of_class in offered_classes(tables, None):
        run_s = runs.expected_s(key[:2])
        for shape in of_class.shapes.values():
            work_type, _, requirements, target_node, _, gang_size, _ = shape.key
            top = shape.ready.top()
            # What only one node may run is not sooner done by others.
            if target_node is None and top is not None:
                count = len(shape.ready) * max(1, gang_size)
                is_late = wall_ms - _since_wall_ms(tables.items[top[-1]]) > wait_s * 1000
                yield Need(work_type, requirements, min(count, count * run_s / wait_s), is_late)


def _since_wall_ms(item: Item) -> int:
    """Since when an item that is ready has waited."""
    new = item.spec.new
    since_ms = item.history[-1].at_wall_ms if item.history else item.spec.created_wall_ms
    return max(since_ms, new.not_before_wall_ms or 0)


def _rated(tables: Tables, rates: Mapping[str, float]) -> Iterator[Need]:
    """What it takes to do so many units an hour; one worker, until it is known how fast they are."""
    units_us: dict[str, list[int]] = {key: [] for key in rates}
    for record in tables.paces.values() if rates else ():
        for work_type, class_key, unit_us in record.paces:
            if (key := f"{work_type}/{class_key}") in units_us:
                units_us[key].append(unit_us)
    for campaign in able(tables) if rates else ():
        order = campaign.order
        # Of several campaigns of one kind the first stands for all.
        measured = units_us.pop(f"{order.work_type}/{order.class_key}", None)
        if measured is not None:
            unit_s = sum(measured) / len(measured) / 1e6 if measured else None
            rate = rates[f"{order.work_type}/{order.class_key}"] / 3600
            yield Need(order.work_type, order.requirements, 1.0 if unit_s is None else rate * unit_s)


def _lacking(need: Need, classes: Iterable[GpuClass]) -> str | None:
    """The GPU that somebody would have to have; None where it is for want of something else that nobody fits."""
    reasons = {reason for one in classes for reason in one.refusals(need)}
    if reasons and ("gpu" not in reasons or reasons - {"gpu", "work_type"}):
        return None
    gpu = unpack_map(need.requirements).get("gpu") if need.requirements else None
    if gpu is None:
        return NO_GPU
    asked = {"names": [gpu]} if isinstance(gpu, str) else gpu
    parts = [_short(name) for name in (asked.get("names") or ())[:1]]
    parts += [f"{asked['min_vram_gb']:g}gb"] if asked.get("min_vram_gb") else []
    return "-".join(part for part in parts if part) or ANY_GPU


def _whole(workers: float) -> int:
    """Rounded up, but not for what adding fractions leaves behind."""
    return math.ceil(round(workers, 6))
