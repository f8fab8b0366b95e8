"""What the declaration of a loop's setting must say. ``loop_settings`` has the declarations."""

from __future__ import annotations

import dataclasses
from dataclasses import dataclass, replace
from enum import Enum, StrEnum, auto
from typing import Any, Final, NamedTuple, TypeVar

from ringraft.base.schema import Field

T = TypeVar("T")
_KEY: Final = "setting"


class LoopKind(StrEnum):
    """A kind of loop, worded to follow "has no effect". A loop without self-play is of two kinds."""

    ENDLESS = "on an endless loop"
    WITH_END = "on a loop with an end"
    WITHOUT_SELFPLAY = "with games_from"
    TRAINER_PLAYS = "if the trainer plays its own games"


class Stage(Enum):
    SELFPLAY = auto()
    TRAIN = auto()
    MATCH = auto()


class Warn(Enum):
    """When a loop that continues a run warns that a setting differs from the earlier loop's."""

    ALWAYS = auto()
    IF_OMITTED = auto()
    NEVER = auto()


class Guard(Enum):
    """Which values of a setting need a higher role than a loop does, by whichever request they arrive."""

    NONE = auto()
    MODELS = auto()
    """A SHA-256 anywhere in the value counts as a model that workers load."""
    ROLLBACK = auto()
    """The value ``rollback``, with which a loop restores code."""


class GameDefault(StrEnum):
    """Where game.yaml has a setting's default. Each value is the error for writing it under ``loop``."""

    UNDER_LOOP = ""
    UNDER_PARAMS = "has its default under params, at the top of the file"
    UNDER_STAGES = "has its default under each stage's requirements"
    NOWHERE = "belongs to one run; give it to 'ringraft loop start'"


@dataclass(frozen=True, slots=True, kw_only=True)
class Traits:
    """How a setting is treated during the life of a run. No trait has a default, so that none is forgotten."""

    can_change: bool
    """Whether ``loop set`` takes it."""
    is_restored: bool
    """Whether a recovery puts back its earlier value. The trainer's state from before such a change is kept."""
    is_compared: bool
    """Whether a comparison of runs shows it."""
    is_audited: bool
    """Whether the audit entry of a loop's start shows it. That of ``loop set`` shows every change."""
    guard: Guard
    warns: Warn
    game_default: GameDefault

    def __post_init__(self) -> None:
        if self.is_restored and not self.can_change:
            raise ValueError("a recovery cannot restore a setting that cannot change")


class Summary(NamedTuple):
    """The line of a main setting in ``ringraft loop start --help``."""

    text: str
    value: str = ""
    """What follows the equals sign, if the setting has no fixed default."""


@dataclass(frozen=True, slots=True)
class Setting:
    """One declaration. ``setting`` describes the fields."""

    name: str
    attribute: str
    field: Field
    default: Any
    traits: Traits
    unused_in: tuple[LoopKind, ...]
    affects: tuple[Stage, ...]
    since: int
    summary: Summary | None


def setting(
    field: Field,
    *,
    default: T,
    traits: Traits,
    unused_in: tuple[LoopKind, ...],
    affects: tuple[Stage, ...],
    since: int,
    summary: Summary | None = None,
    name: str = "",
) -> T:
    """Declare an attribute of a dataclass as a setting.

    - ``field`` has the schema and the help, in which ``{default}`` stands for the default.
    - ``default`` is None if the setting is off by default, or if its default depends on the game or on other settings.
    - ``unused_in`` has the kinds of loop that ignore the setting. A request that gives it to one gets a warning.
    - ``affects`` has the stages whose programs give other results when the setting changes in a run that has a model.
      A recovery excludes the games since a change that affects self-play.
    - ``since`` is the command version from which every voter acts on the setting. Before it, a request is refused.
    - ``name`` is the setting's name, if that cannot be the attribute's.
    """
    described = replace(field, doc=field.doc.replace("{default}", as_typed(default)))
    declared = Setting(name, "", described, default, traits, unused_in, affects, since, summary)
    return dataclasses.field(default=default, metadata={_KEY: declared})


def declared_in(cls: Any, *, besides: tuple[str, ...] = ()) -> dict[str, Setting]:
    """Return a dataclass's settings by name. Raises TypeError for an attribute that was not declared as one."""
    settings = {}
    for attribute in dataclasses.fields(cls):
        if attribute.name in besides:
            continue
        if _KEY not in attribute.metadata:
            raise TypeError(f"{cls.__name__}.{attribute.name} has no traits: declare it with setting()")
        declared = attribute.metadata[_KEY]
        name = declared.name or attribute.name
        settings[name] = replace(declared, name=name, attribute=attribute.name)
    return settings


def as_typed(value: object) -> str:
    """Write a value as a user types it."""
    return str(value).lower() if isinstance(value, bool) else str(value)
