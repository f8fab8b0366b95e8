"""What a loop with an end has done so far. It is stored in the config of its next step, beside its settings.

During an upgrade, workers of earlier releases read and write the same fields.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, fields
from typing import Any, Final

from ringraft.training.planners.judging import Earlier

START: Final = "play"
AFTER_PLAY: Final = "train"
AFTER_TRAINING: Final = "judge"
AFTER_GATE: Final = "promote"
END: Final = "end"
"""The names of steps: the first, and those that wait for self-play, a training, a gate and the last matches."""
_ALWAYS_STORED: Final = ("generation", "best", "first", "tries", "positions")
"""Earlier releases need these fields even at their defaults, and give a meaning to the absence of others."""


@dataclass(slots=True)
class Progress:
    step: str = START
    plan: int = 0
    """The number of the step."""
    generation: int = 0
    """How many models the loop has judged."""
    first_generation: int = 0
    """The run's number of the current generation, less ``generation``. Release 0.2 left it at 0."""
    history: Sequence[Mapping[str, Any]] = ()
    best: str | None = None
    """The loop's best model, which need not be the run's."""
    first: str | None = None
    """The opponent of the final match."""
    earlier: Earlier | None = None
    choices: int = 0
    """How often the best model had been set from outside when the last step was taken."""
    repeats: int = 0
    """How often work was repeated, which needs new ids and seeds."""
    past: Sequence[int] = ()
    """``RunGames.past`` at the start of a loop with a ``seed``, unless its run was new. It is a part of the seeds."""

    played: int = 0
    ahead: int = 0
    """The games that were played for the current generation, and for the next one."""
    window_files: int | None = None
    files: Sequence[str] | None = None
    files_left_out: int = 0
    """The size of the last window. A loop without a dataset has the other two instead (``legacy.file_lists``)."""
    tries: int = 0
    """The failed trainings since the last repeat."""
    retrained: Sequence[int] = ()
    """A part of the training's seed, which changes after a model that could not play, and after a timeout."""
    waited: Sequence[int] | None = None
    """With ``games_from``: the waits for games, those since the last new game, and the games so far."""

    candidate: str | None = None
    positions: float | None = None
    losses: Sequence[float | None] | None = None
    judged: Sequence[Any] = ()
    by_worker: Mapping[str, Any] | None = None
    """The games of the candidate's gate in earlier steps, as a ``Tally`` and as a ``Ledger``."""
    checked: Sequence[str] = ()
    """While both models play themselves: the id and the error of the gate's item that failed."""

    first_error: str | None = None
    warning: str | None = None

    @classmethod
    def of(cls, config: Mapping[str, Any]) -> Progress:
        return cls(**{field.name: config[field.name] for field in fields(cls) if field.name in config})

    def stored_in(self, config: Mapping[str, Any]) -> dict[str, Any]:
        """Return the config with this progress in place of its own."""
        stored = dict(config)
        for field in fields(self):
            stored[field.name] = getattr(self, field.name)
            if stored[field.name] == field.default and field.name not in _ALWAYS_STORED:
                del stored[field.name]
        return stored

    @property
    def number(self) -> int:
        """The run's number of the current generation."""
        return max(1, self.first_generation) + self.generation

    @property
    def last_number(self) -> int:
        """The run's number of the last generation that the loop has judged; 0 before the first."""
        return int(self.history[-1].get("number", 0)) if self.history else 0

    def renumber(self, number: int) -> None:
        """Give the current generation at least this number. The run also numbers the models that others add."""
        if number > self.number:
            self.first_generation = number - self.generation

    def drop_candidate(self) -> None:
        self.candidate = self.positions = self.losses = self.by_worker = None
        self.judged = self.checked = ()
