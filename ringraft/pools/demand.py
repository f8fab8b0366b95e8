"""Computes how many workers the queue needs, by GPU model, from the state and from measured run times.

``survey`` copies the inputs out of the state. ``wanted`` is slower and does not read the state, so it can run in a
thread.

Pending items should start within a given time, and campaigns should reach their target rates. Each goal translates into
a number of items that must run concurrently. Those items are placed on the existing workers, most constrained first.
The remainder asks for more workers with the smallest GPU that fits. Queue length alone would ask for as many machines
for a thousand short items as for a thousand long ones.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Container, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from heapq import nlargest
from itertools import islice
from typing import Final

from ringraft.scheduling.headroom import Headroom
from ringraft.state.gpu_names import fold_gpu_name
from ringraft.state.matching import WHOLE_GPU, mismatch, need_of, unpack_map
from ringraft.state.model import Applied
from ringraft.state.queue.scheduling.policy import is_drained, is_quarantined
from ringraft.state.records import Item, ShapeKey
from ringraft.state.tables import Tables
from ringraft.state.training.campaigns import productive_campaigns

SHAPES_MAX: Final = 2048
"""Maximum number of shapes of pending items examined: about 20 ms of the event loop."""
NEEDS_MAX: Final = 256
"""Only this many kinds of work are placed, the largest first. The rest hardly change the result."""
CLASSES_MAX: Final = 64
"""Maximum number of GPU models. Nodes choose the names, and each name is a series in ``/metrics``."""
OFFERS_MAX: Final = 8
"""Maximum number of distinct worker configurations checked per GPU model."""
NAME_CHARS_MAX: Final = 48
NO_GPU, ANY_GPU, OTHER = "none", "any", "other"
KINDS_MAX: Final = 4096
"""Kinds of work whose run times are remembered."""
EXITS_MAX: Final = 16_384
"""Exits that are remembered until their items complete."""
RUNS_WEIGHED: Final = 20
"""A run time is a moving average over about this many runs."""

WorkerProfile = tuple[tuple[str, ...] | None, bytes]
"""(work types, capabilities) of a worker."""


class RunTimes:
    """Mean time of completed items in their slots, by work type and variant. The slot is free during the upload."""

    def __init__(self, default_run_s: float) -> None:
        """``default_run_s`` is the assumed run time for a work type and variant with no completed item."""
        self._default_run_s = default_run_s
        self._means: dict[tuple[str, str], tuple[float, int]] = {}
        self._exits_ms: dict[int, int] = {}
        """The log time at which a program exited, by the token of its lease."""

    def applied(self, tables: Tables, applied: Applied) -> None:
        """Record the run times of the items that an entry completed. Called during apply; does not block or raise."""
        for event in applied.events:
            if event.type == "WORK_EXITED":
                if len(self._exits_ms) >= EXITS_MAX:
                    del self._exits_ms[next(iter(self._exits_ms))]
                self._exits_ms[event.data["token"]] = tables.log_ms
            elif event.type == "WORK_COMPLETED":
                item = tables.item(event.data["work_id"])
                if item is not None and item.grant is not None and item.grant.started_log_ms is not None:
                    ended_ms = self._exits_ms.pop(item.grant.token, tables.log_ms)
                    self.note(item.spec.shape.type_and_variant, max(0, ended_ms - item.grant.started_log_ms) / 1000)

    def note(self, kind: tuple[str, str], run_s: float) -> None:
        """Record one run. ``kind`` is (work type, variant)."""
        mean_s, runs = self._means.pop(kind, (0.0, 0))
        runs = min(runs + 1, RUNS_WEIGHED)
        if len(self._means) >= KINDS_MAX:
            del self._means[next(iter(self._means))]
        self._means[kind] = mean_s + (run_s - mean_s) / runs, runs

    def expected_s(self, kind: tuple[str, str]) -> float:
        """Return the expected run time of the next item of this (work type, variant)."""
        measured_s = self.measured_s(kind)
        return self._default_run_s if measured_s is None else measured_s

    def measured_s(self, kind: tuple[str, str]) -> float | None:
        known = self._means.get(kind)
        return None if known is None else known[0]


class Peak:
    """Sliding-window maximum of the number of workers wanted."""

    def __init__(self, now_s: float) -> None:
        self._since_s = now_s
        self._falling: deque[tuple[float, int]] = deque()
        """Monotonic queue of (time, workers): each count is greater than all later ones."""

    def note(self, now_s: float, workers: int, idle_s: float) -> None:
        """Record the current count, and drop samples older than ``idle_s``."""
        falling = self._falling
        while falling and falling[-1][1] <= workers:
            falling.pop()
        falling.append((now_s, workers))
        while falling[0][0] < now_s - idle_s:
            falling.popleft()

    def highest(self, now_s: float, idle_s: float) -> int | None:
        """Return the maximum over the last ``idle_s`` seconds, or None if the window is not full yet."""
        return self._falling[0][1] if now_s - self._since_s >= idle_s else None


@dataclass(frozen=True, slots=True)
class WorkerDemand:
    """The number of workers of one GPU model that are needed, and the number that are available."""

    workers: int
    """Workers that the queue needs."""
    there: int
    """Workers that are up and not drained."""


@dataclass(frozen=True, slots=True)
class Need:
    """The number of items with one work type and one set of requirements that must run concurrently."""

    work_type: str
    requirements: bytes
    at_once: float
    is_late: bool = False
    """An item has waited too long. The busy workers are not keeping up, so this need is added on top of them."""


@dataclass(slots=True)
class GpuClass:
    """The workers of one GPU model, and the work placed on them."""

    vram_gb: float
    offers: dict[WorkerProfile, None] = field(default_factory=dict)
    there: int = 0
    busy: int = 0
    pinned: int = 0
    """Workers that stay needed because they run items which no target rate covers."""
    leases: float = 0.0
    """Leases on these workers. A GPU fraction counts as that fraction, here and in ``due`` and ``late``."""
    due: float = 0.0
    late: float = 0.0

    @property
    def at_once(self) -> float:
        """Items that one such worker runs concurrently."""
        return max(1.0, self.leases / self.busy) if self.busy else 1.0

    def size(self, need: Need) -> float:
        """Return how much of a worker's capacity one item takes: 1, or less if it shares a GPU.

        An item that needs a fraction of a GPU counts for more than that fraction if the busy workers lack the slots or
        CPUs to fill a GPU.
        """
        filled = min(1.0, self.leases / self.busy) if self.busy else 1.0
        return min(1.0, _size(need.requirements) / filled)

    def refusals(self, need: Need) -> Iterator[str | None]:
        """Yield, for each worker configuration, the reason why it cannot run the item, or None if it can."""
        for work_types, capabilities in self.offers:
            if work_types is not None and need.work_type not in work_types:
                yield "work_type"
            else:
                yield mismatch(need.requirements, capabilities)

    def room(self, *, is_late: bool) -> float:
        """Return the number of further items that fit on these workers."""
        left = self.there * self.at_once - self.late - self.due
        return max(0.0, min(left, (self.there - self.busy) * self.at_once - self.late) if is_late else left)

    def place(self, count: float, *, is_late: bool) -> None:
        if is_late:
            self.late += count
        else:
            self.due += count

    def wanted(self) -> WorkerDemand:
        derived = self.pinned + _round_up(self.late / self.at_once)
        return WorkerDemand(max(derived, _round_up((self.late + self.due) / self.at_once)), self.there)


@dataclass(frozen=True, slots=True)
class Survey:
    """The workers by GPU model and the work that needs them, copied from the state."""

    classes: dict[str, GpuClass]
    """The workers by the name of their GPU."""
    needs: list[Need]


def survey(
    headroom: Headroom,
    runs: RunTimes,
    *,
    wait_s: float,
    rates: Mapping[str, float],
    wall_ms: int,
    unwell: Container[str] = (),
) -> Survey:
    """Copy the workers by GPU model, and the work that needs them, from the state.

    ``wait_s`` is the longest time that an item should wait. ``rates`` has the campaigns' units per hour, by
    ``TYPE/CONFIG``. ``unwell`` has the lower-case ids of unhealthy workers, which claim nothing and do not count.
    """
    tables = headroom.tables
    needs = [*islice(_queued(headroom, runs, wait_s, wall_ms), SHAPES_MAX), *_for_target_rates(tables, rates)]
    return Survey(gpu_classes(tables, rates, unwell), nlargest(NEEDS_MAX, needs, key=lambda one: one.at_once))


def wanted(found: Survey) -> dict[str, WorkerDemand]:
    """Return the numbers of needed and available workers by GPU model. Modifies ``found``."""
    classes, choices = found.classes, []
    for need in found.needs:
        fitting = [name for name, one in classes.items() if None in one.refusals(need)]
        fitting.sort(key=lambda name: (classes[name].vram_gb, name))
        choices.append((need, fitting))
    # Place the most constrained work first, and among equals the overdue work.
    choices.sort(key=lambda pair: (len(pair[1]), not pair[0].is_late))
    for need, fitting in choices:
        left = need.at_once
        for name in fitting:
            size = classes[name].size(need)
            count = min(left, classes[name].room(is_late=need.is_late) / size)
            classes[name].place(count * size, is_late=need.is_late)
            left -= count
        asked = fitting[0] if fitting else _model_to_request(need, classes.values())
        if left > 0 and asked is not None:
            more = classes.setdefault(asked, GpuClass(math.inf))
            more.place(left * more.size(need), is_late=need.is_late)
    return {name: one.wanted() for name, one in sorted(classes.items())}


def gpu_classes(tables: Tables, rates: Mapping[str, float], unwell: Container[str]) -> dict[str, GpuClass]:
    """Group the known workers by GPU model."""
    classes: dict[str, GpuClass] = {}
    for node_id, node in tables.nodes.items():
        if not node.is_worker:
            continue
        name, vram_gb = gpu_of(node.capabilities)
        if name not in classes and len(classes) >= CLASSES_MAX:
            name = OTHER
        gpu_class = classes.setdefault(name, GpuClass(vram_gb))
        if len(gpu_class.offers) < OFFERS_MAX:
            gpu_class.offers[node.work_types, node.capabilities] = None
        if not node.is_up or is_drained(tables, node_id) or node_id in unwell:
            continue
        gpu_class.there += 1
        if held := tables.indexes.leases.get(node_id):
            gpu_class.busy += 1
            in_slots = [item for item in map(tables.items.__getitem__, held) if not item.has_exited]
            gpu_class.leases += sum(_size(item.spec.new.requirements) for item in in_slots) or 1.0
            gpu_class.pinned += not rates or any(not _is_rated(tables.items[work_id], rates) for work_id in held)
    return classes


@lru_cache(maxsize=4096)
def gpu_of(capabilities: bytes) -> tuple[str, float]:
    """Return (name, GiB) of a worker's first GPU. The name is normalised to letters and digits."""
    gpus = unpack_map(capabilities).get("gpus") if capabilities else None
    if not gpus:
        return NO_GPU, 0.0
    return _short(gpus[0]["name"]) or OTHER, float(gpus[0].get("vram_gb") or 0)


def _short(name: str) -> str:
    return fold_gpu_name(name)[:NAME_CHARS_MAX]


def _size(requirements: bytes) -> float:
    """Return the share of a GPU that an item occupies.

    Two items of 0.4 fill a GPU, so 0.4 gives 0.5. Items that ask for no fraction give 1.
    """
    fraction = need_of(requirements).fraction
    return 1 / (WHOLE_GPU // fraction) if fraction else 1.0


def _is_rated(item: Item, rates: Mapping[str, float]) -> bool:
    return item.spec.campaign is not None and "/".join(item.spec.shape.type_and_variant) in rates


def _queued(headroom: Headroom, runs: RunTimes, wait_s: float, wall_ms: int) -> Iterator[Need]:
    """Yield the concurrency needed to get through the pending items within ``wait_s``."""
    for shape, count, since_ms in ready_shapes(headroom):
        at_once = min(count, count * runs.expected_s(shape.type_and_variant) / wait_s, headroom.slots_for(shape))
        yield Need(shape.work_type, shape.requirements, at_once, wall_ms - since_ms > wait_s * 1000)


def ready_shapes(headroom: Headroom) -> Iterator[tuple[ShapeKey, float, int]]:
    """Yield each shape that more workers could help with, the slots of its ready items, and since when they wait."""
    tables = headroom.tables
    for key, of_class in tables.indexes.classes.items():
        if not of_class.ready or key.work_type in tables.paused or is_quarantined(tables, key):
            continue
        for shape in of_class.shapes.values():
            top = shape.ready.top()
            if shape.key.target_node is None and top is not None and headroom.slots_for(shape.key):
                yield shape.key, len(shape.ready) * max(1, shape.key.gang_size), _since_wall_ms(tables.items[top[-1]])


def _since_wall_ms(item: Item) -> int:
    """Return the time at which a ready item began to wait."""
    new = item.spec.new
    since_ms = item.history[-1].at_wall_ms if item.history else item.spec.created_wall_ms
    return max(since_ms, new.not_before_wall_ms or 0)


def _for_target_rates(tables: Tables, rates: Mapping[str, float]) -> Iterator[Need]:
    """Yield the concurrency that each campaign's target rate needs: one worker until its speed is measured."""
    units_us: dict[str, list[int]] = {key: [] for key in rates}
    for record in tables.paces.values() if rates else ():
        for work_type, class_key, unit_us in record.paces:
            if (key := f"{work_type}/{class_key}") in units_us:
                units_us[key].append(unit_us)
    for campaign in productive_campaigns(tables) if rates else ():
        order = campaign.order
        # If several campaigns have the same type and variant, the first represents them all.
        measured = units_us.pop(f"{order.work_type}/{order.class_key}", None)
        if measured is not None:
            unit_s = sum(measured) / len(measured) / 1e6 if measured else None
            rate = rates[f"{order.work_type}/{order.class_key}"] / 3600
            yield Need(order.work_type, order.requirements, 1.0 if unit_s is None else rate * unit_s)


def _model_to_request(need: Need, classes: Iterable[GpuClass]) -> str | None:
    """Return the GPU model to request, or None if a requirement other than the GPU excludes the workers."""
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


def _round_up(workers: float) -> int:
    """Round up, ignoring floating-point error."""
    return math.ceil(round(workers, 6))
