"""The table of ``chaos/README.md`` from a results file, to which runs are added in parts."""

from __future__ import annotations

from chaos.sim.results import Row, clean_seeds

ALL = "all"
HEAD = """\
| commit | seeds | clean ones of 120 s | simulated hours | hours per CPU minute \
| histories judged | undecided | violations: their seeds |
|---|--:|--:|--:|--:|--:|--:|---|"""


def render(rows: list[Row]) -> str:
    """A line for each commit, its runs added up, and one for all of them."""
    commits: dict[str, list[Row]] = {}
    for row in rows:
        commits.setdefault(row["commit"], []).append(row)
    lines = [_line(commit, found) for commit, found in commits.items()]
    return "\n".join([HEAD, *lines, _line(ALL, rows)])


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
