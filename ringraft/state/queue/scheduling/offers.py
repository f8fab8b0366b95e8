"""What a worker offers to run, beyond its work types.

The offer is a packed map ``{"code": bool, "secrets": [name, …], "types": {work type: [game, …]}}``. ``code`` means that
the worker runs uploaded code. The queue does not read the lists of games.
"""

from __future__ import annotations

from functools import lru_cache
from typing import NamedTuple

from ringraft.state.matching import unpack_map

NO_GAME, NO_CODE = "game", "allow_code"
"""The reasons why a worker cannot play an item: it lacks the game, or it does not run bundles."""
TOO_OLD = "release"
"""The reason of a worker whose release would run the game wrongly."""

UNNAMED_GAMES_RELEASES = ("0.1.", "0.2.")
"""The releases whose workers may not list their games. A 0.2 worker registers again soon after an upgrade."""


class WorkerOffer(NamedTuple):
    """The games, secrets and permission to run code that a worker has registered."""

    allows_code: bool
    by_type: dict[str, frozenset[str]]
    is_first_release: bool
    secrets: frozenset[str]
    """The names in the worker's ``worker.secrets`` setting."""

    def names(self, work_type: str) -> frozenset[str] | None:
        """The games that the worker can play for a work type; None if it accepts any game."""
        return self.by_type.get(work_type)


@lru_cache(maxsize=256)
def offer_of(packed: bytes) -> WorkerOffer:
    """Decode the games that a worker offers. Raises ValueError if the data is invalid."""
    given = unpack_map(packed)
    types = given.get("types", {})
    if not isinstance(types, dict) or not all(
        isinstance(names, list) and all(isinstance(name, str) for name in names) for names in types.values()
    ):
        raise ValueError("not a map of work types to lists of names")
    secrets = given.get("secrets", [])
    if not isinstance(secrets, list) or not all(isinstance(name, str) for name in secrets):
        raise ValueError("not a list of secret names")
    by_type = {work_type: frozenset(names) for work_type, names in types.items()}
    return WorkerOffer(given.get("code") is True, by_type, given.get("first_release") is True, frozenset(secrets))


def offer_fault(packed: bytes) -> str | None:
    """The validation error of a worker's packed list of games, or None if it is valid."""
    try:
        offer_of(packed)
    except ValueError as error:
        return f"is {error}"
    return None
