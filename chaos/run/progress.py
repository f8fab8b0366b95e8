"""Shows a run's progress: a live panel on a terminal, and otherwise one line per phase."""

from __future__ import annotations

from types import TracebackType

from rich.console import Console
from rich.live import Live
from rich.table import Table

from chaos.run.runner import Runner


class ProgressDisplay:
    """The progress display of one run."""

    def __init__(self, console: Console) -> None:
        self._console = console
        self._live = Live(console=console, refresh_per_second=4, transient=True)
        self._phase = ""

    def __enter__(self) -> ProgressDisplay:
        if self._console.is_terminal:
            self._live.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._console.is_terminal:
            self._live.stop()

    def show(self, phase: str, runner: Runner) -> None:
        """Update the display. Called whenever the phase or an observation changes."""
        if self._console.is_terminal:
            self._live.update(_panel(phase, runner))
        elif phase != self._phase:
            at_s = runner.monitor.now_s() if runner.monitor is not None else 0.0
            self._console.print(f"{at_s:7.1f} s  {phase}", highlight=False)
        self._phase = phase


def _panel(phase: str, runner: Runner) -> Table:
    table = Table(show_header=False, box=None, padding=(0, 2, 0, 0))
    monitor, context, outcome = runner.monitor, runner.context, runner.outcome
    at_s = monitor.now_s() if monitor is not None else 0.0
    seconds = runner.schedule.seconds if runner.schedule is not None else runner.plan.duration_s
    table.add_row("phase", f"{phase}, {at_s:.0f} s elapsed; the fault phase lasts {seconds:.0f} s")
    if monitor is not None:
        samples = sorted(monitor.latest().values(), key=lambda sample: sample.node)
        table.add_row("nodes", "  ".join(f"{sample.node} {sample.role}" for sample in samples))
        table.add_row(
            "leader", f"{monitor.leader() or 'none'}, {outcome.terms or len({x.term for x in samples})} terms"
        )
    if context is not None:
        ops = context.record.ops
        done = sum(op.is_done for op in ops[-200:])
        table.add_row("operations", f"{len(ops)}, {done} of the last {min(200, len(ops))} done")
    table.add_row("faults", f"{len(outcome.injected)} healed; active: {', '.join(runner.open.values()) or 'none'}")
    if phase == "drain":
        table.add_row("unfinished", f"{runner.left} items")
    table.add_row("violations", str(len(outcome.violations)))
    return table
