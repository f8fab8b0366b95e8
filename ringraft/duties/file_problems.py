"""Words the problems of files and disks. ``status``, ``doctor`` and the dashboard all show this one list."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from ringraft.data.catalog import FILES_MAX
from ringraft.duties.missing_files import Missing
from ringraft.state.decide.promotion import GAMES
from ringraft.state.tables import Tables

WARNING_S: Final = 7 * 86_400
"""A disk that will be full within this time is a problem."""
URGENT_S: Final = 86_400
FILES_WARNED: Final = 0.9
FEWER_FILES: Final = "lower data.games_retention_s, or play more games in each item"
NAMES_SHOWN: Final = 3
FREE_SPACE: Final = "enlarge the voters' disks, or set data.games_bytes_max or data.store"


class FileProblem(NamedTuple):
    code: str
    is_urgent: bool
    detail: str
    fix: str


def problems(
    tables: Tables, missing: Missing, full_in_s: Mapping[str, float], files: int = 0, untracked: int = 0
) -> Iterator[FileProblem]:
    """The worst come first. ``full_in_s`` has the time until each voter's disk is full.

    The leader tracks ``files``, and has had to leave out at least ``untracked`` more.
    """
    if missing.files:
        named = [one.by for one in missing.references[:NAMES_SHOWN]]
        which = ", including" if len(missing.references) > NAMES_SHOWN else ":"
        count = "1 file is" if len(missing.files) == 1 else f"{len(missing.files)} files are"
        fix = f"start {', '.join(missing.down)}, which may have them; " if missing.down else ""
        detail = f"{count} missing{which} {', '.join(named)}"
        yield FileProblem("files_missing", True, detail, f"{fix}see ringraft data check")
    paused = tables.paused.get(GAMES)
    if paused is not None and paused.why:
        fix = f"{FREE_SPACE}; self-play then resumes by itself"
        yield FileProblem("disks_full", True, f"self-play is paused: {paused.why}", fix)
    elif full_in_s and (soonest := min(zip(full_in_s.values(), full_in_s, strict=True)))[0] < WARNING_S:
        detail = f"the disk of {soonest[1]} will be full in {_about(soonest[0])} at the present growth of its files"
        yield FileProblem("disk_filling", soonest[0] < URGENT_S, detail, FREE_SPACE)
    if untracked:
        detail = f"{untracked} or more files are neither copied nor expired: the leader tracks at most {FILES_MAX}"
        yield FileProblem("too_many_files", True, detail, FEWER_FILES)
    elif files >= FILES_WARNED * FILES_MAX:
        detail = f"the nodes have {files} files, and the leader tracks at most {FILES_MAX}"
        yield FileProblem("too_many_files", False, detail, FEWER_FILES)
    leased = {work_id: tables.items[work_id] for held in tables.indexes.leases.values() for work_id in held}
    if waiting := [item for item in leased.values() if item.waiting]:
        first = min(waiting, key=lambda item: item.spec.seq)
        others = f" and {len(waiting) - 1} more are" if len(waiting) > 1 else " is"
        detail = f"item {first.spec.work_id}{others} {first.waiting}"
        yield FileProblem("items_waiting", False, detail, f"see ringraft work why {first.spec.work_id}")


def _about(seconds: float) -> str:
    for unit, unit_s in (("days", 86_400), ("hours", 3600), ("minutes", 60)):
        if seconds >= 2 * unit_s:
            return f"about {seconds / unit_s:.0f} {unit}"
    return "less than 2 minutes"
