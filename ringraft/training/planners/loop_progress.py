"""What a loop with an end has done so far. It is stored in the config of its next step, beside its settings.

During an upgrade, workers of earlier releases read and write the same fields.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from ringraft.training.planners.standing import Earlier
from ringraft.training.planners.steps import ConfigPart

START: Final = "play"
AFTER_PLAY: Final = "train"
AFTER_TRAINING: Final = "judge"
AFTER_GATE: Final = "promote"
AFTER_LAST_MATCHES: Final = "end"
"""A step is named for the items that it waits for. The values are stored and public, and say what it does next."""


class Progress(ConfigPart):
    ALWAYS_STORED = ("generation", "best", "first", "tries", "positions", "promoted")

    loop: str = ""
    """The loop's id, which is that of its first step."""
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
    promoted: str | None = None
    """The run's best model at the last step, or at the start of an endless loop."""
    first: str | None = None
    """The opponent of the final match."""
    earlier: Earlier | None = None
    choices: int = 0
    """How often the best model had been set from outside when the last step was taken."""
    resumed: bool = False
    """Whether this step repeats one that has failed."""
    repeats: int = 0
    """How often work was repeated, which needs new ids and seeds."""
    past: Sequence[int] = ()
    """``RunGames.past`` at the start of a loop with a ``seed``, unless its run was new. It is a part of the seeds."""

    played: int = 0
    ahead: int = 0
    """The games that were played for the current generation, and for the next one."""
    is_short: bool = False
    """Whether one of their items was stopped before it had its games."""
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
