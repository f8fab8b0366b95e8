"""What a loop with an end has done so far.

Such a loop is a chain of *steps*. Each is a work item that waits for a round of other items, records how they ended,
and adds the next round and the next step (``rounds/planner.py``). ``Progress`` is all that one step hands to the next,
in that step's config. Earlier releases read and write the same fields during an upgrade, so their names cannot change.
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

    # -- where the loop is --

    loop: str = ""
    """The loop's id, which is that of its first step."""
    step: str = START
    """The round that this step waits for."""
    plan: int = 0
    """The number of this step, which ends its id."""
    resumed: bool = False
    """Whether this step repeats one that has failed."""
    generation: int = 0
    """How many models this loop has judged. The run may have had others before."""
    first_generation: int = 0
    """Added to ``generation``, it gives the run's number of the current generation. Release 0.2 left it at 0."""
    history: Sequence[Mapping[str, Any]] = ()
    """A report on each of the newest judged models, oldest first."""

    # -- its models, each as a SHA-256 --

    best: str | None = None
    """The loop's best model, which need not be the run's."""
    promoted: str | None = None
    """The run's best model at the last step, or at the start of an endless loop."""
    first: str | None = None
    """The opponent of the final match."""
    earlier: Earlier | None = None
    """The former best models that are opponents in rating games."""
    choices: int = 0
    """The run's rollbacks and promotions by hand up to the last step. After another, the round is dropped."""

    # -- what makes ids and seeds differ --

    repeats: int = 0
    """How often a round was added again. Its items then need new ids and seeds."""
    past: Sequence[int] = ()
    """(generations, self-play items) of the run before a loop with a ``seed``, so that it replays no earlier games."""
    retrained: Sequence[int] = ()
    """Mixed into the training's seed. It changes after a model that could not play, and after a timeout."""

    # -- self-play and training --

    played: int = 0
    """The self-play games of the current generation."""
    ahead: int = 0
    """The games that were played for the next generation during this one's training."""
    is_short: bool = False
    """Whether a self-play item was stopped before it had all its games."""
    window_files: int | None = None
    """The number of files in the last training's window."""
    files: Sequence[str] | None = None
    """The window itself, only in a loop without a dataset (``legacy.file_lists``)."""
    files_left_out: int = 0
    """The files that did not fit into ``files``."""
    tries: int = 0
    """The failed trainings of this round."""
    waited: Sequence[int] | None = None
    """While it waits for the games of ``games_from``: (waits, waits since the last new game, games so far)."""

    # -- the gate --

    candidate: str | None = None
    """The model that is being judged."""
    positions: float | None = None
    """The positions that its training reported."""
    losses: Sequence[float | None] | None = None
    """(policy loss, value loss) of its training."""
    judged: Sequence[Any] = ()
    """The gate's games in earlier steps, as the fields of a ``Tally``."""
    by_worker: Mapping[str, Any] | None = None
    """The same games by worker, as a stored ``checking.Ledger``."""
    checked: Sequence[str] = ()
    """(id, error) of a failed item of the gate, while both models play themselves to show which one is broken."""

    # -- for the status --

    first_error: str | None = None
    """The first failure among the newest rating games."""
    warning: str | None = None
    """A doubt about the last gate or the final match, such as repeated games."""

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
