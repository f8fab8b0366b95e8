"""Tables of machines that fit the terminal, and the same as JSON."""

from __future__ import annotations

import io
import shutil
import sys
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from rich.console import Console
from rich.table import Table

from ringraft.cli.support.output import UNLIMITED_WIDTH, echo, escape_controls, format_duration, print_json
from ringraft.fleet.fanout import Result

SURVEY = ("NODE", "SSH", "NODE IS", "ROLE", "RELEASE", "UP", "DISK", "NAT", "CONT", "ADVICE")
RESULTS = ("NODE", "OK", "TOOK", "WHAT")


def print_survey(
    found: Sequence[Result],
    *,
    as_json: bool,
    differences: Sequence[str] | None = None,
    leader_id: str | None = None,
    intent: str | None = None,
) -> None:
    """A row for each machine, and what is wrong with the whole."""
    if as_json:
        answer: dict[str, Any] = {"hosts": [result.as_json() for result in found]}
        if differences is not None:
            answer |= {"differences": list(differences), "leader_id": leader_id}
        print_json(answer if intent is None else {**answer, "intent": intent})
        return
    sys.stdout.write(fitted(SURVEY, [survey_row(result) for result in found], terminal_width()))
    for result in found:
        if not result.is_ok:
            echo(f"{result.name}: {result.detail}")
    if differences is not None:
        echo(
            f"leader {leader_id or 'none'}; list and cluster agree"
            if not differences
            else f"leader {leader_id or 'none'}"
        )
        for sentence in differences:
            echo(sentence)


def survey_row(result: Result) -> tuple[str, ...]:
    """One machine."""
    facts = result.facts
    if not result.is_ok:
        return (result.name, str(result.kind), *("-" for _ in SURVEY[3:]), str(facts.get("advice", "-")))
    health = facts["health"] or {}
    body = health.get("body") if isinstance(health.get("body"), Mapping) else None
    running = "not running" if facts["pid"] is None else str(body["status"]) if body else "silent"
    return (
        result.name,
        "ok",
        running,
        str(body["role"]) if body else "-",
        facts["current"] or "-",
        (format_duration(body["uptime_s"]) if body else None) or "-",
        f"{facts['disk_percent']:.0f} %",
        nat(facts),
        "yes" if facts["is_container"] else "no",
        str(facts["advice"]),
    )


def nat(facts: Mapping[str, Any]) -> str:
    """Whether the machine has another address than the one it was reached at; ``-`` when it did not say."""
    if facts.get("address") is None or facts.get("reached_at") is None:
        return "-"
    return "no" if facts["address"] == facts["reached_at"] else "yes"


def print_results(results: Sequence[Result], *, as_json: bool, more: Mapping[str, Any]) -> None:
    """What became of each machine."""
    if as_json:
        print_json({"hosts": [result.as_json() for result in results], **more})
        return
    rows = [(r.name, "ok" if r.is_ok else str(r.kind), format_duration(r.took_s) or "-", r.detail) for r in results]
    sys.stdout.write(fitted(RESULTS, rows, terminal_width()))
    bad = sum(not result.is_ok for result in results)
    echo(f"{len(results) - bad} of {len(results)} went well")


def terminal_width() -> int:
    """Columns to fit into; a file or a pipe is not cut."""
    return shutil.get_terminal_size().columns if sys.stdout.isatty() else UNLIMITED_WIDTH


def fitted(columns: Sequence[str], rows: Sequence[Sequence[str]], width: int) -> str:
    """A table no wider than ``width``: columns in which all rows agree on ``-`` go, then the widest are cut."""
    kept = [i for i in range(len(columns)) if not rows or any(row[i] != "-" for row in rows)]
    table = Table(box=None, pad_edge=False, padding=(0, 2, 0, 0))
    for i in kept:
        # The last column says what matters most and is cut last where it is short; a sentence gives way first.
        table.add_column(columns[i], no_wrap=True, overflow="ellipsis")
    for row in rows:
        table.add_row(*(escape_controls(" ".join(row[i].split())) for i in kept))
    made = io.StringIO()
    Console(file=made, width=width, highlight=False, markup=False, emoji=False).print(table)
    return "".join(_trimmed(made.getvalue()))


def _trimmed(text: str) -> Iterator[str]:
    for line in text.splitlines():
        yield line.rstrip() + "\n"
