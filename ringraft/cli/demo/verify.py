"""Verifies that every requested game was recorded once, from the files on disk and the items' histories.

A game is identified by its seed, which derives from its item's seed. A game counts if it is in the file that the item's
accepted result names, with the same path and content. Another file with the same game would be trained on twice, unless
the history explains it: an attempt on that node lost its lease, and its result was not accepted.
"""

from __future__ import annotations

import hashlib
import zipfile
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import asdict, dataclass
from enum import Enum
from pathlib import Path
from typing import Any

Item = Mapping[str, Any]


class FileKind(Enum):
    """Classifies a games file on disk: named by its item's accepted result, left by another attempt, or unexplained."""

    COUNTED = "the games file that the item's accepted result names"
    CHANGED = "a file at the path that the accepted result names, but with different content"
    EXPLAINED = "the file of an attempt whose result was not accepted"
    EXTRA = "an unexplained duplicate"
    UNOWNED = "a games file that no work item produced"


@dataclass(frozen=True, slots=True)
class Audit:
    """Counts of games. A correct run has ``played == asked``, and none lost, counted twice or without an item."""

    asked: int
    played: int
    """The number of distinct games on disk that belong to an accepted result."""
    lost: int
    """The number of requested games that are not counted in ``played``."""
    twice: int
    """The number of games that are in several accepted results, or on disk twice without a lost lease to explain it."""
    strangers: int
    """The number of games on disk that are in no item's result."""
    repeated: int
    """The number of games that were replayed after a lost lease. Their files remain on disk but do not count."""
    files: int

    @property
    def is_correct(self) -> bool:
        """Whether every requested game exists exactly once."""
        return self.lost == self.twice == self.strangers == 0 and self.played == self.asked

    def to_json(self) -> dict[str, int]:
        return asdict(self)


def audit(directory: Path, items: Iterable[Item]) -> Audit:
    """Compare the games in the NPZ files under ``directory``, which has one subdirectory per worker, with the items."""
    items = list(items)
    accepted: Counter[int] = Counter()
    owner: dict[int, Item] = {}
    for item in items:
        for seed in _accepted_seeds(item):
            accepted[seed] += completions(item)
            owner[seed] = item
    found: dict[FileKind, Counter[int]] = {kind: Counter() for kind in FileKind}
    # A trainer's window holds copies of stored files, not further games.
    files = sorted(set(directory.rglob("*.npz")).difference(directory.glob("*/files/windows/**/*.npz")))
    for path in files:
        seeds = seeds_in(path)
        owners = {id(item): item for item in (owner.get(seed) for seed in seeds)}
        kinds = {key: _file_kind(path, directory, item) for key, item in owners.items()}
        for seed in seeds:
            found[kinds[id(owner.get(seed))]][seed] += 1
    counted = found[FileKind.COUNTED]
    asked = sum(int(item["config"]["num_games"]) for item in items)
    played = sum(1 for seed in counted if accepted[seed])
    twice = sum(1 for seed in owner if accepted[seed] > 1 or counted[seed] > 1 or found[FileKind.EXTRA][seed])
    return Audit(
        asked=asked,
        played=played,
        lost=max(asked - played, 0),
        twice=twice,
        strangers=found[FileKind.UNOWNED].total(),
        repeated=found[FileKind.EXPLAINED].total(),
        files=len(files),
    )


@dataclass(frozen=True, slots=True)
class FileAudit:
    """The result of verifying the files that accepted results refer to. ``made`` is the number of those files."""

    made: int
    lost: int
    """The number of files of which no node has an intact copy."""
    twice: int
    """The number of files that more than one accepted result refers to."""

    @property
    def is_correct(self) -> bool:
        """Whether each file has an intact copy, and only one accepted result refers to it."""
        return self.lost == self.twice == 0


def audit_files(directory: Path, items: Iterable[Item], member: str) -> FileAudit:
    """Verify that the files of completed items exist in the nodes' file stores under ``directory``.

    ``member`` is the field of each item's result that holds the file's SHA-256.
    """
    named: Counter[str] = Counter()
    for item in items:
        if item["state"] == "COMPLETED" and item["result"]:
            named[item["result"][member]] += completions(item)
    lost = sum(not is_stored(directory, sha256) for sha256 in named)
    return FileAudit(len(named), lost, sum(count > 1 for count in named.values()))


def is_stored(directory: Path, sha256: str) -> bool:
    """Whether any node has the file intact."""
    return any(
        hashlib.sha256(path.read_bytes()).hexdigest() == sha256
        for path in directory.glob(f"*/files/{sha256[:2]}/{sha256}")
    )


def completions(item: Item) -> int:
    """Count the item's attempts that were accepted as completed. More than one is a bug."""
    return sum(1 for entry in item["history"] if entry["outcome"] == "completed")


def seeds_in(path: Path) -> list[int]:
    """The seeds of the games in a file. A damaged file has none."""
    import numpy as np  # numpy comes with the extra "selfplay", and this module must load without it.

    try:
        with path.open("rb") as file, np.load(file, allow_pickle=False) as arrays:
            seeds = arrays["seed"].tolist()
            lengths = arrays["history_length"].tolist()
            moves = len(arrays["history"])
    except (OSError, ValueError, KeyError, zipfile.BadZipFile, EOFError):
        return []
    if len(lengths) != len(seeds) or sum(lengths) != moves or not all(lengths):
        return []
    return [int(seed) for seed in seeds]


def _accepted_seeds(item: Item) -> Iterator[int]:
    if item["state"] == "COMPLETED" and item["result"]:
        yield from (int(seed) for seed in item["result"]["seeds"])


def _file_kind(path: Path, directory: Path, item: Item | None) -> FileKind:
    if item is None:
        return FileKind.UNOWNED
    for artifact in item["artifacts"] or ():
        if Path(artifact["path"]).resolve() == path.resolve():
            whole = hashlib.sha256(path.read_bytes()).hexdigest() == artifact["sha256"]
            return FileKind.COUNTED if whole else FileKind.CHANGED
    # A node whose attempt was not accepted still wrote its file, under the item's name.
    unaccepted = {entry["node_id"] for entry in item["history"] if entry["outcome"] != "completed"}
    explained = path.relative_to(directory).parts[0] in unaccepted and path.name == f"{item['work_id']}.npz"
    return FileKind.EXPLAINED if explained else FileKind.EXTRA
