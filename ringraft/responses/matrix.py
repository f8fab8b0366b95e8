"""The response about who beats whom among a run's generations."""

from typing import NotRequired, TypedDict

from ringraft.responses.ratings import MatchPoints


class Side(TypedDict):
    """The generations from ``first`` to ``last``, or else a named agent or the key of another run."""

    first: int | None
    last: int | None
    agent: str | None


class Cell(TypedDict):
    row: int
    column: int
    """Both are indexes into ``sides``."""
    score: float
    """That of the row, where 0.5 is even for any number of players."""
    low: float
    high: float
    """The score's 95 % interval."""
    games: int
    wins: int
    draws: int
    losses: int
    void: int
    points: NotRequired[MatchPoints]


class Matrix(TypedDict):
    config: str
    num_players: int
    generations_per_side: int
    sides: list[Side]
    """The generations, oldest first, then the named agents and the other runs. Those are only columns."""
    cells: list[Cell]
    """Only the pairs that have played."""
    newest_generation: int
    abandoned: int
    """The models in the range that are left out, because a rollback has abandoned them."""
    ratings_age_s: int
