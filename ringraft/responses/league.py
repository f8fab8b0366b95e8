"""The pool of opponents in a loop's status."""

from __future__ import annotations

from typing import Literal, TypedDict


class LeagueRow(TypedDict):
    kind: Literal["best", "earlier", "agent", "model", "run"]
    """The loop's best model, one of its ancestors, or what the setting ``league`` names."""
    agent: str | None
    """A model's SHA-256 or a fixed agent's name. Null for a run that has no best model yet."""
    run: str | None
    generation: int | None
    share: float
    """The share of the items that get it as their opponent."""
    score: float | None
    """That of the loop's best models in their newest ``games`` against it. 0.5 is even for any number of players."""
    games: int
    failure: str | None
    """The newest failed item with its error, if the member is left out because it fails where others work."""
