"""Measures the number of seeds that the simulator needs to find a planted bug."""

from __future__ import annotations

import contextlib
import json
import logging
import multiprocessing
import signal
import statistics
from collections.abc import Iterable, Iterator
from dataclasses import asdict, dataclass
from pathlib import Path
from types import FrameType

from chaos.machine import commit
from chaos.mutants.catalogue import MUTANTS
from chaos.sim.batch import Asked, play

START_APART = 100_000
"""The distance between the first seeds of two searches, so that they never overlap."""
STUCK_S = 120
"""A seed that runs longer than this in real time counts as finding nothing."""


@dataclass(frozen=True, slots=True)
class Hunt:
    """The parameters of a search for one planted bug. The search tries the random seeds from ``first`` on."""

    mutant: str
    first: int
    seeds_max: int
    seconds: float
    nodes: int | None = None
    mode: str | None = None


@dataclass(frozen=True, slots=True)
class Catch:
    """The result of a search."""

    mutant: str
    first: int
    seeds: int
    """The number of seeds tried."""
    rule: str | None
    """The check that caught the bug, or None."""
    told: str = ""
    """The violation's message. The field name is a key in the recorded results."""
    seed: int | None = None


def hunt(asked: Hunt) -> Catch:
    """Simulate one seed after another, until a seed fails with the bug and passes without it."""
    mutant = MUTANTS[asked.mutant]
    for count, seed in enumerate(range(asked.first, asked.first + asked.seeds_max), 1):
        with mutant.planted():
            found = _violation(seed, asked)
        if found is not None and _violation(seed, asked) is None:
            rule, told = found
            return Catch(asked.mutant, asked.first, count, rule, told, seed)
    return Catch(asked.mutant, asked.first, asked.seeds_max, None)


def _violation(seed: int, asked: Hunt) -> tuple[str, str] | None:
    with contextlib.suppress(_Stuck), _limited():
        found = play(Asked(seed, asked.seconds, asked.nodes, mode=asked.mode)).violation
        return None if found is None else (found.rule, found.message)
    return None


class _Stuck(BaseException):
    """Aborts a run that exceeds ``STUCK_S``. It is not an ``Exception``, so that simulated code cannot catch it."""


@contextlib.contextmanager
def _limited() -> Iterator[None]:
    def stop(_signal: int, _frame: FrameType | None) -> None:
        raise _Stuck

    before = signal.signal(signal.SIGALRM, stop)
    signal.alarm(STUCK_S)
    try:
        yield
    finally:
        signal.alarm(0)
        signal.signal(signal.SIGALRM, before)


def hunt_many(asked: Iterable[Hunt], *, jobs: int) -> Iterator[Catch]:
    """Run the searches in ``jobs`` processes and yield the results as they finish."""
    with multiprocessing.get_context("spawn").Pool(jobs, initializer=_quiet, maxtasksperchild=4) as pool:
        yield from pool.imap_unordered(hunt, asked)


def _quiet() -> None:
    logging.disable(logging.CRITICAL)


@dataclass(frozen=True, slots=True)
class Row:
    """The summary of all searches for one mutant."""

    mutant: str
    starts: int
    caught: int
    seeds_median: float
    seeds_worst: int
    rules: tuple[str, ...]
    """The checks that caught the bug, most frequent first."""


def row(mutant: str, catches: list[Catch]) -> Row:
    seeds = [catch.seeds for catch in catches]
    rules = [catch.rule for catch in catches if catch.rule is not None]
    ordered = tuple(sorted(set(rules), key=lambda rule: (-rules.count(rule), rule)))
    return Row(mutant, len(catches), len(rules), statistics.median(seeds), max(seeds), ordered)


def record(path: Path, command: str, catch: Catch) -> None:
    """Append a result to ``path``, with the commit and the command."""
    line = {"commit": commit(), "command": command, **asdict(catch)}
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("a", encoding="utf-8") as file:
        file.write(json.dumps(line, sort_keys=True) + "\n")


def recorded(path: Path) -> dict[str, list[Catch]]:
    """The latest result for each mutant and first seed."""
    newest: dict[tuple[str, int], Catch] = {}
    for line in path.read_text("utf-8").splitlines():
        fields = json.loads(line)
        catch = Catch(**{name: fields[name] for name in Catch.__slots__})
        newest[catch.mutant, catch.first] = catch
    catches: dict[str, list[Catch]] = {}
    for (mutant, _), catch in newest.items():
        catches.setdefault(mutant, []).append(catch)
    return catches


def render(catches: dict[str, list[Catch]]) -> str:
    """Summarise the search results as a Markdown table."""
    lines = ["| planted bug | caught | seeds, median | worst | by |", "|---|--:|--:|--:|---|"]
    for one in (row(name, of_one) for name, of_one in catches.items()):
        seeds = f"{one.seeds_median:g} | {one.seeds_worst}"
        lines.append(f"| {one.mutant} | {one.caught} of {one.starts} | {seeds} | {', '.join(one.rules)} |")
    return "\n".join(lines)
