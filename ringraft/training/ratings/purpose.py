"""Tells the games that decided a promotion (gate games) from those that only measure strength (rating games).

A model is promoted because it did well in its gate games, so they overstate its strength.

The purpose is part of an item's id. Every stored result has that id, and programs that validate their config see no
new field.
"""

from __future__ import annotations

import re
from typing import Final

GATE_PART: Final = "judge"
"""The part of an id that marks gate games, as in ``loop-3f9c.g4.judge.20``."""
_GATE_ID: Final = re.compile(rf"\.{GATE_PART}\.(o\d+\.)?\d+\Z")
_GAUNTLET_ID: Final = re.compile(r"\.o\d+\.\d+\Z")
_REQUESTED_GAUNTLET_ID: Final = re.compile(r"gauntlet-[0-9a-f]+\.o\d+\.\d+\Z")


def is_gate(work_id: str) -> bool:
    """Return True if the evaluation item with this id played games that decide a promotion.

    Releases up to 0.2 did not mark a gauntlet's gate games. There, a gauntlet that no user started was a gate.
    """
    if _GATE_ID.search(work_id):
        return True
    return bool(_GAUNTLET_ID.search(work_id)) and not _REQUESTED_GAUNTLET_ID.match(work_id)
