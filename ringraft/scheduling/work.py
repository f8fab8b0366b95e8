"""What an item takes of a worker, and for which party.

Parties form a tree: the resource, a submitter, one of its work types and variants, and a loop or campaign of that.
Only siblings are compared. Amounts are in GPUs, or in CPUs for work without GPUs.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntEnum
from functools import lru_cache
from typing import Final

from ringraft.state.matching import WHOLE_GPU, need_of
from ringraft.state.records import CAMPAIGN_SOURCE, Item, QueueKey
from ringraft.state.tables import Tables
from ringraft.state.training.continuous import SELFPLAY, plays_continuously

Party = tuple[str, ...]
"""A path in the tree, such as ``("gpu", "alice", "ringraft.run/", "")``."""
GPU: Final = "gpu"
CPU: Final = "cpu"
SUBMITTER, KIND, SOURCE = 2, 3, 4
"""The lengths of the paths at each level."""
GAME_TYPES: Final = (SELFPLAY, "evaluation", "tournament")


class Length(IntEnum):
    """How long work keeps its place. The log has these numbers in ``Reservation.awaits``."""

    ENGINE = 0
    """Until it is stopped, which can be at any report."""
    STAGE = 1
    """For one item of a loop or a campaign, or for some games."""
    JOB = 3
    """Nobody knows."""


@dataclass(slots=True, eq=False)
class Work:
    """One item on one worker, whether it waits or runs."""

    key: QueueKey
    """Only its shape and source."""
    party: Party
    size: float
    """What it holds on that worker."""
    length: Length
    requirements: bytes
    shared_gpu: int | None = None
    worker: str = ""
    item: Item | None = None
    """Set if it runs under a lease."""

    @property
    def is_loop_stage(self) -> bool:
        """Whether it is a loop's training or match."""
        return is_loop(self.key.source) and self.key.shape.work_type != SELFPLAY

    def placed(self, worker: str, requirements: bytes, shared_gpu: int | None, item: Item | None = None) -> Work:
        """Return such work on a worker, where its requirements may name the model of its GPUs."""
        return Work(self.key, self.party, self.size, self.length, requirements, shared_gpu, worker, item)


def is_loop(source: str) -> bool:
    return bool(source) and not source.startswith(CAMPAIGN_SOURCE)


@lru_cache(maxsize=8192)
def levels_of(party: Party) -> tuple[Party, Party, Party]:
    """Return a source's party with those above it."""
    return party[:SUBMITTER], party[:KIND], party


@lru_cache(maxsize=8192)
def rivals_of(own: Party, other: Party) -> tuple[Party, Party]:
    """Return the two siblings that two different parties of one resource belong to."""
    level = next(level for level in (SUBMITTER, KIND, SOURCE) if own[:level] != other[:level])
    return own[:level], other[:level]


def describe_work(tables: Tables, key: QueueKey, *, is_of_gpu_loop: bool) -> Work:
    """Return what the items of a queue have in common.

    All stages of a loop count as its self-play. If one of them has GPUs, the others are GPU work of size 0.
    """
    shape, requirements = key.shape, tables.requirements_of(key.shape)
    need = need_of(requirements)
    if need.gpus or is_of_gpu_loop:
        resource, size = GPU, need.fraction / WHOLE_GPU or need.gpus
    else:
        resource, size = CPU, need.cpus / 1000 or 1
    work_type = SELFPLAY if is_loop(key.source) else shape.work_type
    party = (resource, shape.submitter, f"{work_type}/{shape.variant}", key.source)
    return Work(key, party, size, _length_of(tables, key), requirements)


def _length_of(tables: Tables, key: QueueKey) -> Length:
    shape = key.shape
    if plays_continuously(tables, shape.work_type, shape.variant):
        # An item that a user has added is played to its last game.
        return Length.ENGINE if key.source else Length.JOB
    if key.source or (shape.variant and shape.work_type in GAME_TYPES):
        return Length.STAGE
    return Length.JOB
