"""Which release's workers can read a game.yaml. A worker refuses a field or a placeholder that it does not know.

A release is its minor version: 11 stands for 0.11.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from ringraft.games.loop_settings import SETTINGS
from ringraft.state.records import NodeRecord
from ringraft.state.training.releases import release_of, release_of_command_version

OLDEST_SUPPORTED: Final = 11
"""Earlier workers get no items."""
ADDED_IN: Final[dict[int, tuple[str, ...]]] = {
    12: ("python", "selfplay.function", "train.function", "match.function", "tune.function", "train.{best_model}"),
}
"""The fields and placeholders that each later release added, such as ``gate``, ``train.files`` or ``train.{state}``.

The settings under ``loop`` declare their own ``since``.
"""
_RELEASE_OF: Final = {
    **{feature: release for release, features in ADDED_IN.items() for feature in features},
    **{f"loop.{name}": release_of_command_version(setting.since) for name, setting in SETTINGS.items()},
}


def is_unsupported(version: str) -> bool:
    """Whether ringraft of this version is too old to get items."""
    release = release_of(version)
    return release is not None and release < OLDEST_SUPPORTED


def is_unsupported_worker(node: NodeRecord) -> bool:
    """Whether this is a ringraft worker that is too old to get items. Other programs have versions of their own.

    It is registered without work types. If older voters registered it, it has ``plan``, as only ringraft's workers do.
    """
    work_types = node.work_types
    is_ringraft = node.is_worker and work_types is not None and (not work_types or "plan" in work_types)
    return is_ringraft and is_unsupported(node.version)


def oldest_release(features: Iterable[str]) -> int:
    """Return the oldest release that knows all these fields and placeholders, which are named as in ``ADDED_IN``."""
    return max([OLDEST_SUPPORTED, *(_RELEASE_OF.get(feature, OLDEST_SUPPORTED) for feature in features)])
