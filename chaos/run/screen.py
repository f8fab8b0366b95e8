"""Shows a run's progress: a live panel on a terminal, and otherwise one line per phase."""

from __future__ import annotations

from types import TracebackType

from rich.console import Console
from rich.live import Live
from rich.table import Table

from chaos.run.trial import Trial


class Screen:
    """The progress display of one run."""

    def __init__(self, console: Console) -> None:
        self._console = console
        self._live = Live(console=console, refresh_per_second=4, transient=True)
        self._phase = ""

    def __enter__(self) -> Screen:
        if self._console.is_terminal:
            self._live.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._console.is_terminal:
            self._live.stop()

    def show(self, phase: str, trial: Trial) -> None:
        """Update the display. Called whenever the phase or an observation changes."""
        if self._console.is_terminal:
            self._live.update(_panel(phase, trial))
        elif phase != self._phase:
            at_s = trial.watch.now_s() if trial.watch is not None else 0.0
            self._console.print(f"{at_s:7.1f} s  {phase}", highlight=False)
        self._phase = phase


def _panel(phase: str, trial: Trial) -> Table:
    table = Table(show_header=False, box=None, padding=(0, 2, 0, 0))
    watch, scene, outcome = trial.watch, trial.scene, trial.outcome
    at_s = watch.now_s() if watch is not None else 0.0
    seconds = trial.schedule.seconds if trial.schedule is not None else trial.plan.duration_s
    table.add_row("phase", f"{phase}, {at_s:.0f} s elapsed; the fault phase lasts {seconds:.0f} s")
    if watch is not None:
        looks = sorted(watch.latest().values(), key=lambda look: look.node)
        table.add_row("nodes", "  ".join(f"{look.node} {look.role}" for look in looks))
        table.add_row("leader", f"{watch.leader() or 'none'}, {outcome.terms or len({x.term for x in looks})} terms")
    if scene is not None:
        ops = scene.record.ops
        done = sum(op.is_done for op in ops[-200:])
        table.add_row("operations", f"{len(ops)}, {done} of the last {min(200, len(ops))} done")
    table.add_row("faults", f"{len(outcome.struck)} healed; active: {', '.join(trial.open.values()) or 'none'}")
    if phase == "drain":
        table.add_row("unfinished", f"{trial.left} items")
    table.add_row("violations", str(len(outcome.violations)))
    return table
