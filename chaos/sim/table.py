"""Summarizes recorded simulator runs as Markdown tables."""

from __future__ import annotations

import re
from collections import Counter

from chaos.sim.results import Row, clean_seeds

ALL = "all"
HEAD = """\
| commit | seeds | passing seeds of 120 s | simulated hours | hours per CPU minute \
| histories checked | undecided | violations: failing seeds |
|---|--:|--:|--:|--:|--:|--:|---|"""
KINDS_HEAD = """\
| options | passing seeds of 120 s | operations per seed | terms with a leader per seed |
|---|--:|--:|--:|"""
LOAD_OPTIONS = re.compile(r"--dense|--(?:ops|nodes|mode|without)[ =]\S+")
"""Matches the command-line options that change the load or the faults of a full-length seed."""


def render(rows: list[Row]) -> str:
    """Return a table with the totals of each commit, and a last row with the totals of all commits."""
    commits: dict[str, list[Row]] = {}
    for row in rows:
        commits.setdefault(row["commit"], []).append(row)
    lines = [_line(commit, found) for commit, found in commits.items()]
    return "\n".join([HEAD, *lines, _line(ALL, rows)])


def render_kinds(rows: list[Row]) -> str:
    """Return a table of the passing seeds by command-line options, because a light load proves less than a heavy one.

    Each seed is counted under the options of its latest run.
    """
    kinds: dict[str, list[Row]] = {}
    newest: dict[int, str] = {}
    for row in rows:
        if seeds := clean_seeds([row]):
            kind = " ".join(sorted(LOAD_OPTIONS.findall(row["command"])))
            kinds.setdefault(kind, []).append(row)
            newest.update(dict.fromkeys(seeds, kind))
    clean = Counter(newest[seed] for seed in clean_seeds(rows))
    return "\n".join([KINDS_HEAD, *(_kind_line(kind, clean[kind], kinds[kind]) for kind in sorted(clean))])


def _kind_line(kind: str, clean: int, rows: list[Row]) -> str:
    seeds = sum(row["seeds"] for row in rows)
    ops = sum(sum(row["ops"].values()) for row in rows)
    terms = sum(row["elections"] for row in rows)
    name = f"`{kind}`" if kind else "no option"
    return f"| {name} | {clean:,} | {ops / seeds:,.0f} | {terms / seeds:.0f} |"


def _line(name: str, rows: list[Row]) -> str:
    hours = sum(row["simulated_hours"] for row in rows)
    cpu_minutes = sum(row["cpu_s"] for row in rows) / 60
    seeds = [violation["seed"] for row in rows for violation in row["violations"]]
    cells = [
        name,
        f"{sum(row['seeds'] for row in rows):,}",
        f"{len(clean_seeds(rows)):,}",
        f"{hours:.1f}",
        f"{hours / cpu_minutes:.2f}" if cpu_minutes else "",
        f"{sum(row['faults'].get('histories', 0) for row in rows):,}",
        f"{sum(row['faults'].get('undecided', 0) for row in rows):,}",
        str(len(seeds)) if name == ALL or not seeds else f"{len(seeds)}: {', '.join(map(str, sorted(seeds)))}",
    ]
    return f"| {' | '.join(cells)} |"
