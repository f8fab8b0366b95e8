"""Renders the report of a week as a self-contained HTML page."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from html import escape
from typing import Final

from bench.week.plan import DAY_S, HOUR_S, Week
from bench.week.summary import KINDS, Report
from bench.week.world import Course
from ringraft.cli.support.plot import Axes, page

TYPES: Final = ("selfplay", "training", "gauntlet", "tournament")
SHOWN: Final = ("selfplay", "gauntlet", "tournament", "people")
"""Kinds whose longest wait has a chart."""
STYLE: Final = """
:root { --a: #1769aa; --b: #c8553d; --c: #3c8d5a; --d: #d9a441 }
@media (prefers-color-scheme: dark) { :root { --a: #6db3ea; --b: #ec8b73; --c: #74c794; --d: #ecc46f } }
.a { --own: var(--a) } .b { --own: var(--b) } .c { --own: var(--c) } .d { --own: var(--d) }
.area { fill: var(--own); stroke: none } .plain { fill: none; stroke: var(--own); stroke-width: 2 }
.key { font-size: 13px; color: var(--dim); margin: 0 1rem 0 0 }
.key::before {
  content: ""; display: inline-block; width: .8em; height: .8em; margin-right: .4em; background: var(--own)
}
.wide td, .wide th { padding: .15rem 1rem .15rem 0; text-align: right } .wide th:first-child { text-align: left }
.wide { display: block; overflow-x: auto }
"""


def html(report: Report, repeat: str) -> str:
    """Render the page. ``repeat`` is the command that reproduces it."""
    week, courses = report.week, report.courses
    parts = [
        "<h2>What it shows</h2><ul>", *(f"<li>{escape(found)}</li>" for found in report.findings()), "</ul>",
        f"<h2>Waiting, in minutes</h2>{_waits(courses)}",
        "<p>From being asked for to the first grant; of self-play, which is always wanted, from one grant of a "
        "config to its next. What still waits at the end counts with its wait so far.</p>",
        *(_shares(course) for course in courses),
        *(_oldest(kind, courses) for kind in SHOWN),
        f"<h2>Hours of GPUs that played for each config</h2>{_configs(week, courses)}",
        f"<p>Made by <code>{escape(repeat)}</code></p>",
    ]  # fmt: skip
    return page(f"A week of {len(week.machines)} machines", report.facts(), parts, STYLE)


def _table(head: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    first = "".join(f"<th>{escape(cell)}</th>" for cell in head)
    rest = "".join(
        f"<tr><th>{escape(row[0])}</th>{''.join(f'<td>{escape(cell)}</td>' for cell in row[1:])}</tr>" for row in rows
    )
    return f'<table class="wide"><tr>{first}</tr>{rest}</table>'


def _waits(courses: Sequence[Course]) -> str:
    head = ["", *(f"{course.scheduler} {name}" for course in courses for name in ("p50", "p99", "max"))]
    rows = []
    for kind, told in KINDS.items():
        waits = [course.wait(kind) for course in courses]
        if all(waits):
            rows.append([told, *(f"{wait_s / 60:,.1f}" for wait in waits for wait_s in wait.values())])
    return _table(head, rows)


def _configs(week: Week, courses: Sequence[Course]) -> str:
    head = ["", "games before", *(course.scheduler for course in courses)]
    rows = [
        [one.name, f"{one.games:,}", *(f"{course.selfplay_s[one.name] / HOUR_S:,.0f}" for course in courses)]
        for one in week.configs
    ]
    return _table(head, rows)


def _shares(course: Course) -> str:
    """Chart the use of the available GPUs per hour."""
    hours = sorted(course.up_by_hour_s)
    axes = Axes(f"{course.scheduler}: what the GPUs run", "days", "percent", (0, course.length_s / DAY_S), (0, 100))
    below, marks = dict.fromkeys(hours, 0.0), []
    for mark, work_type in zip("abcd", TYPES, strict=True):
        busy = course.busy_by_hour_s[work_type]
        above = {hour: below[hour] + 100 * busy.get(hour, 0.0) / (course.up_by_hour_s[hour] or 1.0) for hour in hours}
        edge = [_at(axes, hour, above[hour]) for hour in hours] + [_at(axes, hour, below[hour]) for hour in hours[::-1]]
        marks.append(f'<polygon class="area {mark}" points="{" ".join(edge)}"/>')
        below = above
    return axes.figure(marks, _key(dict(zip("abcd", TYPES, strict=True))))


def _at(axes: Axes, hour: int, value: float) -> str:
    across, up = axes.place((hour + 0.5) * HOUR_S / DAY_S, min(100.0, value))
    return f"{across},{up}"


def _oldest(kind: str, courses: Sequence[Course]) -> str:
    """Chart the age of the oldest waiting item."""
    most_s = max((wait_s for course in courses for _, wait_s in course.oldest_s[kind]), default=0.0)
    title, length_days = f"{KINDS[kind]}: the longest wait", courses[0].length_s / DAY_S
    axes = Axes(title, "days", "hours", (0, length_days), (0, max(1.0, most_s / HOUR_S)))
    marks, names = [], {}
    for mark, course in zip("ab", courses, strict=False):
        places = (axes.place(at_s / DAY_S, wait_s / HOUR_S) for at_s, wait_s in course.oldest_s[kind])
        line = " ".join(f"{across},{up}" for across, up in places)
        marks.append(f'<polyline class="plain {mark}" points="{line}"/>')
        names[mark] = course.scheduler
    return axes.figure(marks, _key(names))


def _key(names: Mapping[str, str]) -> str:
    keys = "".join(f'<span class="key {mark}">{escape(name)}</span>' for mark, name in names.items())
    return f"<figcaption>{keys}</figcaption>"
