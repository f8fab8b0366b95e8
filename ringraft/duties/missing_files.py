"""Finds the files that the state refers to and no node has.

The leader's catalog lags behind the disks by a round, and is empty after a failover. So it only clears files. A file
is missing once every live voter has said that it lacks it, and the state still refers to it afterwards.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from ringraft.duties.file_references import Reference, lacking
from ringraft.state.tables import Tables

ASKED_AT_ONCE: Final = 1000
"""Files in one request to a voter, which is then about 70 KiB."""

Ask = Callable[[str, Sequence[str]], Awaitable[Collection[str]]]
"""Returns which of the files a voter lacks. Raises Undecided."""


class Undecided(Exception):
    """It cannot be told now whether files are missing. The message says why."""


@dataclass(frozen=True, slots=True)
class Missing:
    """The result of one check."""

    references: Sequence[Reference] = ()
    """Each lists only its missing files."""
    files: frozenset[str] = frozenset()
    checked: int = 0
    """The number of files that were looked for."""
    down: Sequence[str] = ()
    """The voters that could not be asked."""


async def find_missing(
    tables: Callable[[], Tables], voters: Mapping[str, bool], is_cleared: Callable[[str], bool], ask: Ask
) -> Missing:
    """Ask the ``voters`` that are up (True) for the files that are not cleared otherwise. Raises Undecided."""
    seen: set[str] = set()
    suspects: list[str] = []

    def note(sha256: str) -> bool:
        if sha256 not in seen:
            seen.add(sha256)
            if not is_cleared(sha256):
                suspects.append(sha256)
        return False

    await lacking(tables(), note)
    gone = await on_no_voter(suspects, voters, ask)
    # A newer checkpoint may have replaced a file meanwhile, or the file may have moved.
    found = await lacking(tables(), lambda sha256: sha256 in gone and not is_cleared(sha256)) if gone else []
    down = sorted(name for name, is_up in voters.items() if not is_up)
    return Missing(found, frozenset().union(*(one.files for one in found)), len(seen), down)


async def on_no_voter(files: list[str], voters: Mapping[str, bool], ask: Ask) -> set[str]:
    """Those of the files that every voter that is up lacks. Raises Undecided."""
    gone: set[str] = set()
    for first in range(0, len(files), ASKED_AT_ONCE):
        gone.update(await _lacking_everywhere(files[first : first + ASKED_AT_ONCE], voters, ask))
    return gone


async def _lacking_everywhere(files: list[str], voters: Mapping[str, bool], ask: Ask) -> list[str]:
    fault = None
    for name, is_up in voters.items():
        if is_up and files:
            try:
                files = sorted(set(files).intersection(await ask(name, files)))
            except Undecided as error:
                fault = error
    if files and fault is not None:
        raise fault
    return files
