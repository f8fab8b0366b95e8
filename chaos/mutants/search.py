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
from chaos.sim.batch import SeedSpec, simulate

SEEDS_APART = 100_000
"""The distance between the first seeds of two searches, so that they never overlap."""
STUCK_S = 120
"""A seed that runs longer than this in real time counts as finding nothing."""


@dataclass(frozen=True, slots=True)
class Search:
    """The parameters of a search for one planted bug. The search tries the random seeds from ``first`` on."""

    mutant: str
    first: int
    seeds_max: int
    seconds: float
    nodes: int | None = None
    mode: str | None = None


@dataclass(frozen=True, slots=True)
class SearchResult:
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


def run_search(search: Search) -> SearchResult:
    """Simulate one seed after another, until a seed fails with the bug and passes without it."""
    mutant = MUTANTS[search.mutant]
    for count, seed in enumerate(range(search.first, search.first + search.seeds_max), 1):
        with mutant.planted():
            found = _violation(seed, search)
        if found is not None and _violation(seed, search) is None:
            rule, message = found
            return SearchResult(search.mutant, search.first, count, rule, message, seed)
    return SearchResult(search.mutant, search.first, search.seeds_max, None)


def _violation(seed: int, search: Search) -> tuple[str, str] | None:
    with contextlib.suppress(_Stuck), _time_limit():
        found = simulate(SeedSpec(seed, search.seconds, search.nodes, mode=search.mode)).violation
        return None if found is None else (found.rule, found.message)
    return None


class _Stuck(BaseException):
    """Aborts a run that exceeds ``STUCK_S``. It is not an ``Exception``, so that simulated code cannot catch it."""


@contextlib.contextmanager
def _time_limit() -> Iterator[None]:
    def stop(_signal: int, _frame: FrameType | None) -> None:
        raise _Stuck

    before = signal.signal(signal.SIGALRM, stop)
    signal.alarm(STUCK_S)
    try:
        yield
    finally:
        signal.alarm(0)
        signal.signal(signal.SIGALRM, before)


def run_searches(searches: Iterable[Search], *, jobs: int) -> Iterator[SearchResult]:
    """Run the searches in ``jobs`` processes and yield the results as they finish."""
    with multiprocessing.get_context("spawn").Pool(jobs, initializer=_quiet, maxtasksperchild=4) as pool:
        yield from pool.imap_unordered(run_search, searches)


def _quiet() -> None:
    logging.disable(logging.CRITICAL)


@dataclass(frozen=True, slots=True)
class Summary:
    """The summary of all searches for one mutant."""

    mutant: str
    starts: int
    caught: int
    seeds_median: float
    seeds_worst: int
    rules: tuple[str, ...]
    """The checks that caught the bug, most frequent first."""


def summarise(mutant: str, results: list[SearchResult]) -> Summary:
    seeds = [result.seeds for result in results]
    rules = [result.rule for result in results if result.rule is not None]
    ordered = tuple(sorted(set(rules), key=lambda rule: (-rules.count(rule), rule)))
    return Summary(mutant, len(results), len(rules), statistics.median(seeds), max(seeds), ordered)


def record(path: Path, command: str, result: SearchResult) -> None:
    """Append a result to ``path``, with the commit and the command."""
    line = {"commit": commit(), "command": command, **asdict(result)}
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("a", encoding="utf-8") as file:
        file.write(json.dumps(line, sort_keys=True) + "\n")


def recorded(path: Path) -> dict[str, list[SearchResult]]:
    """The latest result for each mutant and first seed."""
    newest: dict[tuple[str, int], SearchResult] = {}
    for line in path.read_text("utf-8").splitlines():
        fields = json.loads(line)
        result = SearchResult(**{name: fields[name] for name in SearchResult.__slots__})
        newest[result.mutant, result.first] = result
    results: dict[str, list[SearchResult]] = {}
    for (mutant, _), result in newest.items():
        results.setdefault(mutant, []).append(result)
    return results


def render(results: dict[str, list[SearchResult]]) -> str:
    """Summarise the search results as a Markdown table."""
    lines = ["| planted bug | caught | seeds, median | worst | by |", "|---|--:|--:|--:|---|"]
    for one in (summarise(name, mutant_results) for name, mutant_results in results.items()):
        seeds = f"{one.seeds_median:g} | {one.seeds_worst}"
        lines.append(f"| {one.mutant} | {one.caught} of {one.starts} | {seeds} | {', '.join(one.rules)} |")
    return "\n".join(lines)
