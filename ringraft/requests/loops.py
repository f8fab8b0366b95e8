"""Requests that name a loop. The settings that a start and a change take are in ``games.loop_settings``."""

from typing import Annotated

from ringraft.base.schema import Field, Integer, String
from ringraft.requests.plans import NamedPlan

_WORD = "[A-Za-z0-9][A-Za-z0-9._-]*"


class NamedLoop(NamedPlan):
    id: Annotated[
        str,
        Field(
            String(256, 1, f"^{_WORD}(?::(?:-|{_WORD}))?$", "a run as GAME[:NAME], or a loop's id"),
            "A run as `GAME[:NAME]`, for its unfinished loop or else its newest. Or a loop's id, or the start of it.",
        ),
    ]


class LoopRecovery(NamedLoop):
    to: Annotated[
        int | None, Field(Integer(1), "Default: the generation that a collapse's problem names, else the strongest.")
    ] = None
