"""Which release's workers can read a game.yaml. A worker refuses a field or a placeholder that it does not know.

A release is its minor version: 6 stands for 0.6.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from ringraft.games.loop_settings import SETTINGS
from ringraft.state.training.releases import FIRST_WITH_GAMES, release_of_command_version

ADDED_IN: Final = {
    3: (
        "gate",
        "setup_files",
        "setup_secrets",
        "selfplay.data",
        "train.{state}",
        "train.{files_list}",
        "train.{total_games}",
        "train.{total_rows}",
    ),
    5: ("loop",),
    6: (
        "boards",
        "selfplay.opponent",
        "selfplay.{opponent}",
        "train.opponent",
        "train.{opponent}",
        "match.simulations",
        "match.{first_game}",
        "match.{candidate_simulations}",
        "match.{opponent_simulations}",
        "match.{agents_simulations}",
    ),
    7: ("selfplay.parallel_games", "match.parallel_games", "points", "match.deals_per_round", "train.stable_names"),
    8: ("selfplay.continuous", "selfplay.report_s", "selfplay.{models_dir}"),
    9: (
        "selfplay.secrets",
        "train.secrets",
        "match.secrets",
        "tune.secrets",
        "selfplay.files",
        "train.files",
        "match.files",
        "tune.files",
    ),
}
"""The fields and placeholders that each release added. The settings under ``loop`` declare their own ``since``."""
_RELEASE_OF: Final = {
    **{feature: release for release, features in ADDED_IN.items() for feature in features},
    **{f"loop.{name}": release_of_command_version(setting.since) for name, setting in SETTINGS.items()},
}


def oldest_release(features: Iterable[str]) -> int:
    """Return the oldest release that knows all these fields and placeholders, which are named as in ``ADDED_IN``."""
    return max([FIRST_WITH_GAMES, *(_RELEASE_OF.get(feature, FIRST_WITH_GAMES) for feature in features)])
