"""Corrects the errors with which workers of older releases blame a program for what only they cannot read."""

from __future__ import annotations

import re
from typing import Final

from ringraft.base.endings import ERROR_CHARS_MAX

VOID_GAME: Final = re.compile(r"match gave the result \{[^;]*'void': 1\b[^;]*, which lacks points; expected ")
MISSING_GAMES: Final = re.compile(
    r"match reported \{[^}]*\}, which is (?P<games>\d{1,10}) games; expected them to add up to "
    r"(?:at least 1|\{num_games\}, which is (?P<asked>\d{1,10}))\Z"
)
"""Later workers go on with advice about void games, so only an older one ends its error here."""


def with_true_cause(error: str) -> str:
    """Return an attempt's error, led by the worker's release if that may be its cause.

    The cause comes first, because lists and notices show only an error's start.
    """
    if VOID_GAME.match(error):
        cause = "the match reported a void game, which workers before 0.6 cannot read; upgrade this worker"
    elif (counts := MISSING_GAMES.match(error)) and int(counts["games"]) < int(counts["asked"] or 1):
        cause = "workers before 0.6 cannot read void games; if the match reports any, upgrade this worker"
    else:
        return error
    return f"{cause}. Its error: {error}"[:ERROR_CHARS_MAX]
