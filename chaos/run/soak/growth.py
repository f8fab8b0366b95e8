"""Extrapolates a few measurements to a month. It is pure.

What a part takes is the sum of a fixed cost, of what stays for ever with each item, generation and machine, and of what
each item takes for a time. Each slope comes from a stage of its own, as the difference between two *readings* of a
paused loop:

- The stages for items, generations and machines run with lowered ages, and are read after all that can expire has.
- Items have two stages, and only what has grown in both counts, owner by owner. A cache that fills once, or a buffer
  that happens to be fuller, would otherwise be multiplied by the millions of a month. Memory has hundreds of those,
  so a class must have grown in every stage, as one that keeps something of each item does.
- The last stage plays items with the month's own ages, so nothing expires. What it adds beyond the first slope is
  kept for a time, and counts for as many items as a month plays in that time.

No slope is per second, so the machine's speed does not matter.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum, auto
from typing import Final, NamedTuple

from ringraft.api.server.visibility.files import NOTED_MAX
from ringraft.api.server.visibility.receipts import REMEMBERED_MAX
from ringraft.consensus.snapshot.coordinator import LOG_BYTES_MAX, TRAILING_BYTES_MAX
from ringraft.data.file_set import NAME_BYTES
from ringraft.data.objects.index import RECENT_BYTES, RECENT_MAX, SHARDS
from ringraft.duties.retention import games_retention_s
from ringraft.settings.tree import Settings
from ringraft.telemetry.process_log import FILE_BYTES_MAX, FILES_KEPT

MB, GB = 10**6, 10**9
MONTH_S: Final = 30 * 86_400
ITEMS, GENERATIONS, MACHINES = 17_000_000, 3000, 2000
WORKERS: Final = 50
MATCHES: Final = 2_000_000
"""Far more for each generation than the run plays, so the slope of their results is scaled up."""
CACHED_FILES: Final = 2000
"""The unused files that a worker keeps beyond those of the last hour."""
RECEIPT_BYTES: Final = 500
"""What a voter takes to remember the sender of one upload, rounded up."""


class Part(StrEnum):
    """What is measured, in bytes."""

    LEADER_RESIDENT = auto()
    LEADER_OBJECTS = auto()
    FOLLOWER_RESIDENT = auto()
    FOLLOWER_OBJECTS = auto()
    LISTS_IN_MEMORY = auto()
    LISTS_IN_STATE = auto()
    STATE = auto()
    ARCHIVE = auto()
    RATINGS = auto()
    RESULTS = auto()
    OUTPUT = auto()
    VOTER_FILES = auto()
    VOTER_COPIES = auto()
    """Of files in the bucket. They stay for a minute, so their size depends on the moment and not on the items."""
    INDEX = auto()
    BUCKET_FILES = auto()
    BUCKET_REST = auto()
    BACKUP_BLOCKS = auto()
    BACKUP_LISTS = auto()
    WORKER_CACHE = auto()
    WORKER_REST = auto()


class Counts(NamedTuple):
    items: int
    """Of self-play. A generation's trainings, plans and matches count with it."""
    generations: int
    machines: int
    matches: int


@dataclass(frozen=True, slots=True)
class Reading:
    counts: Counts
    owners: Mapping[Part, Mapping[str, int]]
    """For each part, the bytes by table, record or class. A part that is measured as a whole has one owner."""
    files: Mapping[Part, int] = field(default_factory=dict)
    """For a part that is limited by a number of files: that number. The run checks the limit itself."""

    def size(self, part: Part) -> int:
        return sum(self.owners[part].values())


class Stage(NamedTuple):
    before: Reading
    after: Reading

    def added(self, part: Part) -> float:
        return self.after.size(part) - self.before.size(part)

    def per_item(self, part: Part, owner: str) -> float:
        return (self.after.owners[part].get(owner, 0) - self.before.owners[part].get(owner, 0)) / self.counts.items

    @property
    def counts(self) -> Counts:
        return Counts(*(after - before for before, after in zip(self.before.counts, self.after.counts, strict=True)))


class Stages(NamedTuple):
    items: Stage
    more_items: Stage
    generations: Stage
    machines: Stage
    held: Stage


class Slopes(NamedTuple):
    """Bytes. A negative slope is noise, and counts as 0."""

    fixed: float = 0
    item_for_a_time: float = 0
    item: float = 0
    generation: float = 0
    machine: float = 0


def slopes(stages: Stages, part: Part) -> Slopes:
    items, more_items, generations, machines, held = stages
    fixed = items.before.size(part)
    if part in (Part.LEADER_RESIDENT, Part.FOLLOWER_RESIDENT, Part.VOTER_COPIES):
        return Slopes(max(stage.after.size(part) for stage in stages))
    if part in held.after.files:
        return Slopes(item_for_a_time=held.after.size(part) / max(1, held.after.files[part]))
    owners = more_items.after.owners[part]
    compared = stages if part in (Part.LEADER_OBJECTS, Part.FOLLOWER_OBJECTS) else (items, more_items)
    item = sum(max(0, min(stage.per_item(part, owner) for stage in compared)) for owner in owners)
    counts = generations.counts
    generation = max(0, generations.added(part) - item * counts.items) / counts.generations
    counts = machines.counts
    machine = max(0, machines.added(part) - item * counts.items - generation * counts.generations) / counts.machines
    if part is Part.RESULTS:
        generation *= max(1, MATCHES / GENERATIONS * generations.counts.generations / generations.counts.matches)
    return Slopes(fixed, max(0, held.added(part) / held.counts.items - item), item, generation, machine)


class Term(NamedTuple):
    part: Part
    kept_items: float = 0
    """For how many items at once the month keeps what is kept for a time."""
    times: float = 1
    """The number of copies."""
    share: float = 1
    """The share of the month's items, generations and machines that it sees."""


class Resource(NamedTuple):
    name: str
    bound: int
    terms: Sequence[Term]
    allowance: int = 0
    """What the run does not fill, but a constant or a setting limits."""


def resources(month: Settings) -> list[Resource]:
    """The resources of a month with these settings, and their bounds."""

    def items_in(age_s: float) -> float:
        return ITEMS * min(1, age_s / MONTH_S)

    queued = items_in(month.queue.retention_s)
    unfolded = max(queued, items_in(month.archive.fold_after_s or MONTH_S))
    stored = max(queued, items_in(games_retention_s(month.data)))
    listed = min(ITEMS, 1.05 * month.campaign.listed_files_max)
    backups, keep = MONTH_S / month.backup.every_s if month.backup.every_s else 0, month.backup.keep

    def states(times: float) -> list[Term]:
        return [Term(Part.STATE, queued, times), Term(Part.LISTS_IN_STATE, listed, times)]

    lists, index = Term(Part.LISTS_IN_MEMORY, listed), Term(Part.INDEX, stored)
    ratings = [Term(Part.RATINGS), Term(Part.RESULTS)]
    recent, raft_log = SHARDS * RECENT_MAX * RECENT_BYTES, LOG_BYTES_MAX + TRAILING_BYTES_MAX
    privacy = REMEMBERED_MAX * RECEIPT_BYTES + NOTED_MAX * NAME_BYTES
    leader = [Term(Part.LEADER_RESIDENT), Term(Part.LEADER_OBJECTS, queued), lists, index]
    follower = [Term(Part.FOLLOWER_RESIDENT), Term(Part.FOLLOWER_OBJECTS, queued), lists]
    logs = raft_log + 2 * month.raft.segment_bytes + (FILES_KEPT + 1) * FILE_BYTES_MAX
    bucket = [Term(Part.BUCKET_FILES, stored), Term(Part.BUCKET_REST), Term(Part.BACKUP_BLOCKS, unfolded)]
    # A block is uploaded when it is new, and again when its items are folded. The whole state counts as changed.
    uploads = [Term(Part.BACKUP_BLOCKS, ITEMS, 2), Term(Part.BACKUP_LISTS, queued, backups), *states(backups)]
    cached = Term(Part.WORKER_CACHE, CACHED_FILES + items_in(3600) / WORKERS)
    return [
        Resource("leader's memory", 2 * GB, leader, raft_log + recent + privacy),
        Resource("follower's memory", 2 * GB, follower, raft_log + privacy),
        Resource("state", 500 * MB, states(1)),
        Resource("archive", 4 * GB, [Term(Part.ARCHIVE, unfolded), *ratings]),
        Resource("ratings", GB, ratings),
        Resource("output", 2 * GB, [Term(Part.OUTPUT, unfolded)]),
        Resource("logs and snapshots", 2 * GB, states(2), logs),
        Resource("voter's other files", 4 * GB, [Term(Part.VOTER_FILES, stored), Term(Part.VOTER_COPIES)]),
        Resource("bucket's index", 500 * MB, [index], recent),
        Resource("bucket", 40 * GB, [*bucket, Term(Part.BACKUP_LISTS, queued, keep), *states(keep)]),
        Resource("backups uploaded", 400 * GB, uploads),
        Resource("worker's disk", GB, [cached, Term(Part.WORKER_REST, queued, share=1 / WORKERS)]),
    ]


@dataclass(frozen=True, slots=True)
class Projection:
    """A resource's slopes, and what it takes on day 30."""

    name: str
    slopes: Slopes
    month: float
    bound: int

    @property
    def is_within(self) -> bool:
        return self.month <= self.bound


def project(stages: Stages, resource: Resource) -> Projection:
    total, month = Slopes(fixed=resource.allowance), float(resource.allowance)
    for term in resource.terms:
        one = Slopes(*(term.times * value for value in slopes(stages, term.part)))
        total = Slopes(*map(sum, zip(total, one, strict=True)))
        grown = one.item * ITEMS + one.generation * GENERATIONS + one.machine * MACHINES
        month += one.fixed + term.share * (grown + one.item_for_a_time * term.kept_items)
    return Projection(resource.name, total, month, resource.bound)
