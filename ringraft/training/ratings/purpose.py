"""Tells the games that decided a promotion (gate games) from those that only measure strength (rating games).

A model is promoted because it did well in its gate games, so they overstate its strength.

The purpose is part of an item's id. Every stored result has that id, and programs that validate their config see no
new field.
"""

from __future__ import annotations

import re
from typing import Final

GATE_PART: Final = "judge"
"""The part of an id that marks a loop's gate games, as in ``loop-3f9c.g4.judge.20``."""
TEST_PART: Final = "test"
"""The part of an id that marks the games of a gauntlet that promotes no model, as in ``gauntlet-3f9c.test.o1.20``."""
_GATE_ID: Final = re.compile(rf"(\.{GATE_PART}|(?<!\.{TEST_PART})\.o\d+)\.\d+\Z")


def is_gate(work_id: str) -> bool:
    """Return True if the evaluation item with this id played games that may have decided a promotion.

    Releases up to 0.2 marked no gauntlet, so the games of all their gauntlets count as gate games.
    """
    return _GATE_ID.search(work_id) is not None
