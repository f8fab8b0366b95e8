"""Shows the demo's progress: a live display on a terminal, and occasional lines in a log."""

from __future__ import annotations

import sys
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from types import TracebackType
from typing import TYPE_CHECKING, Any

from ringraft.cli.support.output import echo_err, fit_line, stderr_console
from ringraft.cli.support.tables import Table

if TYPE_CHECKING:
    from rich.live import Live

LINE_EVERY_S = 3.0
RATE_WINDOW_S = 5.0
STATES = ("PENDING", "ASSIGNED", "RUNNING", "COMPLETED", "FAILED")


class Screen:
    """A context manager that shows the demo's progress on stderr."""

    def __init__(self, games: int) -> None:
        from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn

        self.games = games
        self._live: Live | None = None
        self._progress = Progress(
            TextColumn("games"), BarColumn(40), MofNCompleteColumn(), TextColumn("{task.fields[rate]}")
        )
        self._task = self._progress.add_task("games", total=games, rate="")
        self._seen: list[tuple[float, int]] = []
        self._line_s = 0.0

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

    def show(
        self, status: Mapping[str, Any], items: Sequence[Mapping[str, Any]], done: int, killed: str | None
    ) -> None:
        """Update the display with the current state of the cluster and the games."""
        from rich.console import Group

        states = Counter(str(item["state"]) for item in items)
        rate = f"{self._rate(done):.1f} games/s"
        self._progress.update(self._task, completed=done, rate=rate)
        if self._live is not None:
            self._live.update(Group(self._progress, cluster_table(status, killed), states_table(states)))
        elif time.monotonic() - self._line_s >= LINE_EVERY_S or done >= self.games:
            self._line_s = time.monotonic()
            counts = ", ".join(f"{states[state]} {state.lower()}" for state in STATES if states[state])
            echo_err(f"{done}/{self.games} games, {rate}; items: {counts}; leader {status['leader_id'] or 'none'}")

    def _rate(self, done: int) -> float:
        now_s = time.monotonic()
        self._seen.append((now_s, done))
        while len(self._seen) > 2 and now_s - self._seen[0][0] > RATE_WINDOW_S:
            self._seen.pop(0)
        first_s, first = self._seen[0]
        return (done - first) / (now_s - first_s) if now_s > first_s else 0.0


def cluster_table(status: Mapping[str, Any], killed: str | None) -> Table:
    """The voters with their roles and log positions."""
    rows = []
    for voter in status["voters"]:
        if voter["node_id"] == killed:
            rows.append((voter["node_id"], "killed", None, None, voter["url"]))
        else:
            role = "leader" if voter["node_id"] == status["leader_id"] else "follower"
            rows.append((voter["node_id"], role, voter["applied_index"], voter["behind"], voter["url"]))
    return Table(("VOTER", "STATE", "APPLIED#", "BEHIND#", "URL"), rows)


def states_table(states: Mapping[str, int]) -> Table:
    """The number of work items in each state."""
    shown = [state for state in STATES if state != "FAILED" or states.get(state)]
    return Table([f"{state}#" for state in shown], [[states.get(state, 0) for state in shown]])
