"""Verifies that every game and model of the demo counts once, from the files on disk and the items' histories.

A game counts if the run's dataset lists its file, because that is what trainings get. Nim writes one line for each.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ringraft.responses.training import PlayedItem
    from ringraft.responses.work import WorkItem


@dataclass(frozen=True, slots=True)
class Audit:
    """Counts of games."""

    asked: int
    played: int
    """The games in intact files that the dataset lists for a completed item."""
    lost: int
    """The requested games that are not in ``played``."""
    twice: int
    """The games that were accepted or listed once more."""
    strangers: int
    """The games that the dataset lists for no completed item."""
    files: int

    @property
    def is_correct(self) -> bool:
        """Whether every requested game counts exactly once."""
        return self.lost == self.twice == self.strangers == 0 and self.played == self.asked


def audit(directory: Path, asked: int, items: Sequence[WorkItem], dataset: Iterable[PlayedItem]) -> Audit:
    """Count the games that the nodes under ``directory`` store. ``items`` are those of self-play."""
    accepted = {item["work_id"]: completions(item) for item in items}
    seeds = {item["work_id"]: item["config"]["seed"] for item in items}
    counted_seeds: set[int] = set()
    played = twice = strangers = files = 0
    for entry in dataset:
        work_id = entry["work_id"] or ""
        games = sum(len((read_stored(directory, file["sha256"]) or b"").splitlines()) for file in entry["files"])
        files += len(entry["files"])
        if not accepted.get(work_id):
            strangers += games
        elif seeds[work_id] in counted_seeds:
            twice += games
        else:
            counted_seeds.add(seeds[work_id])
            played += games
            twice += games * (accepted[work_id] - 1)
    return Audit(asked, played, max(asked - played, 0), twice, strangers, files)


@dataclass(frozen=True, slots=True)
class FileAudit:
    """Counts of models."""

    made: int
    lost: int
    """The models of which no node has an intact copy."""
    twice: int
    """The models whose training was accepted more than once."""

    @property
    def is_correct(self) -> bool:
        return self.lost == self.twice == 0


def audit_models(directory: Path, trainings: Iterable[WorkItem]) -> FileAudit:
    """Verify that the nodes under ``directory`` store the model of each completed training."""
    outcomes: Counter[str] = Counter()
    for item in trainings:
        if item["state"] == "COMPLETED":
            outcomes["made"] += 1
            outcomes["lost"] += read_stored(directory, item["result"]["model"]) is None
            outcomes["twice"] += completions(item) > 1
    return FileAudit(outcomes["made"], outcomes["lost"], outcomes["twice"])


def read_stored(directory: Path, sha256: str) -> bytes | None:
    """Return a file's content from any node that has it intact."""
    copies = (path.read_bytes() for path in directory.glob(f"*/files/{sha256[:2]}/{sha256}"))
    return next((content for content in copies if hashlib.sha256(content).hexdigest() == sha256), None)


def completions(item: WorkItem) -> int:
    """Count the item's attempts that were accepted as completed. More than one is a bug."""
    return sum(1 for entry in item["history"] if entry["outcome"] == "completed")
