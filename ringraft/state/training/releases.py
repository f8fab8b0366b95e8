"""Releases as numbers, so that a worker's can be compared with the one that a game needs. 6 stands for 0.6."""

from __future__ import annotations

import re
from typing import Final

FIRST_WITH_GAMES: Final = 2
FIRST_WITH_STATES: Final = 3
"""It also brought models that are directories."""
FIRST_WITH_OWN_GAMES: Final = 6
"""Earlier workers fail a training that has no games."""
FIRST_WITH_BUILDS: Final = 10
"""Earlier workers also ignore the named parameters of a search whose step they take."""
_VERSION: Final = re.compile(r"0\.([1-9][0-9]{0,3})\.")


def release_of(version: str) -> int | None:
    """Return the release of a node's version, or None if the version is not one of ringraft's."""
    parsed = _VERSION.match(version)
    return None if parsed is None else int(parsed[1])


def release_of_command_version(command_version: int) -> int:
    """Return the release that has this command version. Each release raises it by one, and 0.1 had version 5."""
    return command_version - 4
