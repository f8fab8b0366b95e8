"""The work types that a game's stages run, for built-in and registered games alike."""

from __future__ import annotations

from typing import Final

STAGE_NAMES: Final = {
    "selfplay": "selfplay", "training": "train", "evaluation": "match", "tournament": "match", "cmaes": "tune",
}  # fmt: skip
"""The stage of a game that runs each work type."""
DEFAULT_GAMES: Final = {"selfplay": 100, "evaluation": 20, "cmaes": 40}
"""The default ``num_games`` of each work type."""
NO_SEARCH_STEPS: Final = "cmaes_steps"
"""A worker lists no games for this name, as if it were a work type, if it lacks the package that plans CMA-ES."""
