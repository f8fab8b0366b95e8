"""Shows the demo's progress: a live display on a terminal, and a line for each generation in a log."""

from __future__ import annotations

import sys
from types import TracebackType
from typing import TYPE_CHECKING

from ringraft.cli.support.output import echo_err, fit_line, stderr_console
from ringraft.cli.support.tables import Table

if TYPE_CHECKING:
    from rich.live import Live

    from ringraft.responses.cluster import ClusterStatus
    from ringraft.responses.training import Loop


class Screen:
    """A context manager that shows the demo's progress on stderr."""

    def __init__(self, generations: int, generation_games: int) -> None:
        from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn

        self._generations = generations
        self._logged_generation = 0
        self._live: Live | None = None
        label = TextColumn(f"generation {{task.fields[generation]}} of {generations}")
        self._progress = Progress(label, BarColumn(40), MofNCompleteColumn(), TextColumn("games"))
        self._task = self._progress.add_task("games", total=generations * generation_games, generation=1)

    def __enter__(self) -> Screen:
        from rich.live import Live

        if sys.stderr.isatty():
            self._live = Live(console=stderr_console(), refresh_per_second=10, transient=False)
            self._live.__enter__()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._live is not None:
            self._live.__exit__(kind, error, trace)

    def note(self, message: str) -> None:
        """Print a message above the live display."""
        if self._live is not None:
            self._live.console.print("\n".join(fit_line(message, stderr=True)))
        else:
            echo_err(message)

    def show(self, cluster: ClusterStatus, loop: Loop, killed: str | None) -> None:
        """Update the display with the status of the cluster and of the loop."""
        from rich.console import Group

        generation = min(loop["generation"] + 1, self._generations)
        self._progress.update(self._task, completed=loop["games"], generation=generation)
        if self._live is not None:
            self._live.update(Group(self._progress, cluster_table(cluster, killed)))
        elif generation != self._logged_generation:
            self._logged_generation = generation
            echo_err(f"generation {generation} of {self._generations}; leader {cluster['leader_id'] or 'none'}")


def cluster_table(status: ClusterStatus, killed: str | None) -> Table:
    """The voters with their roles and log positions."""
    rows: list[tuple[object, ...]] = []
    for voter in status["voters"]:
        if voter["node_id"] == killed:
            rows.append((voter["node_id"], "killed", None, None, voter["url"]))
        else:
            role = "leader" if voter["node_id"] == status["leader_id"] else "follower"
            rows.append((voter["node_id"], role, voter["applied_index"], voter["behind"], voter["url"]))
    return Table(("VOTER", "STATE", "APPLIED#", "BEHIND#", "URL"), rows)
