"""What a completion meant for training in versions 4 to 8. Each class has what differs from the version after it."""

from __future__ import annotations

from typing import Any

from ringraft.state.model import NewItem
from ringraft.state.queue.commands import Complete
from ringraft.state.queue.decision import EntryContext, RecordId
from ringraft.state.queue.records import End
from ringraft.state.training.completion import Completion


class CompletionOfVersion8(Completion):
    """Items had no origins."""

    def with_origins(self, op: Complete) -> Complete:
        return op


class CompletionOfVersion6(CompletionOfVersion8):
    """There were no datasets, and no rating games."""

    def _add_to_dataset(
        self, records: dict[RecordId, Any], trainer_state: dict[RecordId, Any], end: End, at: EntryContext
    ) -> None:
        pass

    def _new_games(self) -> int | None:
        return None


class CompletionOfVersion5(CompletionOfVersion6):
    """The cluster added no gate after a training."""

    def _gate_step(self) -> NewItem | None:
        return None


COMPLETIONS: dict[int, type[Completion]] = {
    4: CompletionOfVersion5,
    5: CompletionOfVersion5,
    6: CompletionOfVersion6,
    7: CompletionOfVersion8,
    8: CompletionOfVersion8,
}
"""By command version. The others have today's rule."""
