"""``ringraft work metrics``: plots the metrics of one item, of several, or of the best of a group."""

from __future__ import annotations

import math
import re
import shutil
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from itertools import islice, zip_longest
from typing import TYPE_CHECKING, Any

import click

from ringraft.base.dotted import flat
from ringraft.cli.support import completion
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.output import (
    OutputFormat,
    as_text,
    clip,
    count_bar,
    echo,
    echo_err,
    escape_controls,
    output_format,
    plural,
    render,
    stdout_console,
    wants_document,
)
from ringraft.cli.support.text_plot import CURVES_MAX, Curve, marker, text_plot
from ringraft.cli.work import compare
from ringraft.cli.work.compared_rows import rows_of
from ringraft.cli.work.output import RANK
from ringraft.client.items import Items

if TYPE_CHECKING:
    from ringraft.client import Client
    from ringraft.responses.work import ComparisonTable, Divergence, Metrics

PLOTS_MAX = 12
PLOT_COLUMNS_MAX = 120
GROUP_CURVES = 5
"""A terminal has too few dots to tell more curves apart."""
LABEL_PARAMETERS_MAX = 3
LABEL_CHARS_MAX = 60
LOOP_ID = re.compile(r"loop-[0-9a-f]{12}")

Answers = dict[str, "Metrics"]
"""The answer of ``GET /work/item/{id}/metrics`` for each id."""


@click.command()
@click.argument("first", required=False, metavar="[WORK_ID]…", shell_complete=completion.work_ids)
@click.argument("rest", nargs=-1, metavar="[NAME]…", shell_complete=completion.work_ids)
@click.option("--group", help="This group's first items with the metric, in the order of work compare.")
@compare.SORT
@click.option(
    "--limit", type=click.IntRange(1), help=f"How many items of the group. Default: {GROUP_CURVES} in a plot, else all."
)
@click.option("--log", "is_log", is_flag=True, help="Use a logarithmic scale.")
@click.option("--attempt", type=click.IntRange(1), metavar="N", help="Only the Nth attempt; default all.")
@RANK
@cluster_command
async def metrics(
    target: Target, first: str | None, rest: tuple[str, ...], group: str | None, sort: str | None, limit: int | None,
    is_log: bool, attempt: int | None, rank: int,
) -> None:  # fmt: skip
    """Plot the metrics that items' programs have written.

    Each numeric field, or each NAME, gets a plot with one curve for each item. A program appends JSON lines such as
    {"step": 10, "loss": 0.4} to the file named by RINGRAFT_METRICS_FILE.

    \b
    Examples:
      ringraft work metrics train-1
      ringraft work metrics train-1 train-2 loss --log
      ringraft work metrics --group sweep loss -o csv
    """
    from ringraft.client.comparison import read_metrics
    from ringraft.client.output import selection

    words = () if first is None else (first, *rest)
    if group is None and (not words or sort or limit):
        raise click.UsageError("--sort and --limit need --group" if words else "give work ids or --group")
    is_plot = not wants_document() and output_format() is not OutputFormat.CSV
    params, names, labels = selection(attempt, rank), list(words), dict[str, str]()
    table: ComparisonTable | None = None
    if group is None:
        answers, names = await _named(target.client, words, params)
    else:
        limit = limit or (GROUP_CURVES if is_plot else None)
        is_selective = bool(names) or is_plot
        table = await compare.read(target.client, group, (), {"sort": sort}, None if is_selective else limit)
        if limit and is_selective:
            # A higher limit would not show the rows that lack the metrics.
            table["total"] -= len(table["items"]) - len(_rows_with(table, names, len(table["items"])))
            table["items"] = _rows_with(table, names, limit)
        with count_bar("reading") as progress:
            answers = await read_metrics(target.client, [row.work_id for row in rows_of(table)], params, progress)
        if is_plot:
            labels = _labels(group, table)
    subject = f"group {group}" if group else ", ".join(answers)
    known = _names(answers.values()) | dict.fromkeys(table["metrics"] if table else ())
    for name in names:
        if name not in known:
            also = "" if group else ", and no item has that id"
            detail = f"{subject} has no metric {name!r}{also}; it has: {', '.join(known) or 'none'}"
            if table and any((column["name"], column["kind"]) == (name, "result") for column in table["columns"]):
                detail += f". {name!r} is a result, one for each item: `ringraft work compare --group {group}` lists it"
            raise CommandFailed(ExitCode.NOT_FOUND, detail)
    if is_plot:
        if table:
            _announce(table)
        _plot_all(answers, labels, names, subject, is_log=is_log)
    else:
        answers = {work_id: _only(one, names) for work_id, one in answers.items()}
        rows = [{"work_id": work_id, **answer} for work_id, answer in answers.items()]
        is_one = len(answers) == 1 and group is None
        render(next(iter(answers.values())) if is_one else {"items": rows}, lambda _: _print_csv(answers))


async def _named(client: Client, words: Sequence[str], params: Mapping[str, Any]) -> tuple[Answers, list[str]]:
    """Tell the ids from the names. The first word is an id. Another is a name if an item has such a metric."""
    from ringraft.base.schema import ID, Checker

    answers: Answers = {}
    names = []
    for word in words:
        if word in _names(answers.values()) or (answers and not Checker(ID).accepts(word)):
            names.append(word)
            continue
        try:
            work_id = await compare.full_id(client, word)
        except CommandFailed as error:
            if not answers or error.code != ExitCode.NOT_FOUND:
                raise
            names.append(word)
        else:
            answers[work_id] = await Items(client).metrics(work_id, **params)
    return answers, names


def _rows_with(table: ComparisonTable, names: Sequence[str], limit: int) -> list[dict[str, Any]]:
    """The first ``limit`` rows that have the named metrics, or any metric if none is named.

    A loop's stages write different metrics, so the names take turns in choosing a row.
    """
    rows = table["items"]
    headings = {column["name"] for column in table["columns"] if column["kind"] != "param"}
    positions_by_name = []
    for wanted in [[name] for name in names] or [table["metrics"]]:
        columns = headings & {prefix + name for name in wanted for prefix in ("", "metric.", "result.")}
        positions = (at for at, row in enumerate(rows) if any(row.get(column) is not None for column in columns))
        positions_by_name.append(list(islice(positions, limit)))
    in_turns = dict.fromkeys(at for turn in zip_longest(*positions_by_name) for at in turn if at is not None)
    return [rows[at] for at in sorted(islice(in_turns, limit))] or rows[:limit]


def _announce(table: ComparisonTable) -> None:
    shown = len(table["items"])
    if shown < table["total"]:
        diverged = f"; {table['diverged']} of all diverged" if table["diverged"] else ""
        echo_err(f"{shown} of {table['total']} items, {compare.describe_order(table)}{diverged}; --limit shows more")


def _labels(group: str, table: ComparisonTable) -> dict[str, str]:
    """Name each item by the parameters that vary, as the dashboard does. Where they do not tell it, add its id."""
    if LOOP_ID.fullmatch(group):  # A loop's trainings differ only in hashes and seeds.
        return {row.work_id: row.work_id.removeprefix(f"{group}.") for row in rows_of(table)}
    names = [column["name"] for column in table["columns"] if column["kind"] == "param"]
    if len(names) > LABEL_PARAMETERS_MAX:
        return {}
    texts = {}
    for row in rows_of(table):
        text = " ".join(f"{name}={as_text(row.cells[name])}" for name in names if row.cells.get(name) is not None)
        texts[row.work_id] = clip(escape_controls(" ".join(text.split())), LABEL_CHARS_MAX)
    counts = Counter(texts.values())
    return {work_id: text if counts[text] == 1 else f"{text} {work_id}" for work_id, text in texts.items() if text}


def _number(value: Any) -> float | None:
    """Return a metric value as a float, or None if it is not numeric. The API sends NaN and infinity as strings."""
    return float(value) if type(value) in (int, float) or value in ("NaN", "Infinity", "-Infinity") else None


def _names(answers: Iterable[Metrics]) -> dict[str, None]:
    points = (flat(point) for answer in answers for point in answer["items"])
    return dict.fromkeys(name for point in points for name, value in point.items() if _number(value) is not None)


def _only(answer: Metrics, names: Sequence[str]) -> Metrics:
    if not names:
        return answer
    chosen = [point for point in map(flat, answer["items"]) if point.keys() & names]
    kept = (answer["x"], *names)
    return {**answer, "items": [{key: value for key, value in one.items() if key in kept} for one in chosen]}


def _print_csv(answers: Answers) -> None:
    from ringraft.cli.support.spreadsheet import print_csv

    points = [(work_id, flat(point)) for work_id, answer in answers.items() for point in answer["items"]]
    names = list(dict.fromkeys(name for _, point in points for name in point))
    print_csv(["work_id", *names], ([work_id, *map(point.get, names)] for work_id, point in points))


def _plot_all(answers: Answers, labels: Mapping[str, str], names: Sequence[str], subject: str, *, is_log: bool) -> None:
    if len(answers) > CURVES_MAX:
        raise click.UsageError(f"a plot has at most {CURVES_MAX} curves, not {len(answers)}; -o csv prints any number")
    known, steps = _names(answers.values()), {answer["x"] for answer in answers.values()}
    shown = list(names) or [name for name in known if name not in steps] or list(known)
    if not shown:
        echo_err(
            f"{subject} has no metrics so far; a program can append JSON lines to $RINGRAFT_METRICS_FILE, which a warm "
            'command finds as "metrics_file" in its line, or write TensorBoard files and flush them'
        )
    for name in shown[:PLOTS_MAX]:
        _plot(name, answers, labels, is_log=is_log)
    if len(shown) > PLOTS_MAX:
        echo_err(f"not shown: {', '.join(shown[PLOTS_MAX:])}; name them to plot them")


def _plot(name: str, answers: Answers, labels: Mapping[str, str], *, is_log: bool) -> None:
    series = {work_id: _points(name, answer) for work_id, answer in answers.items()}
    labels = {work_id: labels.get(work_id, work_id) for work_id in answers}
    title, width = escape_controls(name), max(map(len, labels.values()))
    if len(answers) > 1:
        echo(title)
    curves = []
    for number, (work_id, (x_name, points)) in enumerate(series.items()):
        diverged = answers[work_id]["diverged"].get(name)
        facts = _facts(points, diverged, is_log=is_log)
        if len(answers) > 1:
            stdout_console().print(marker(number).append(f" {labels[work_id]:<{width}}  {facts}"))
        else:
            echo(f"{title}: {facts}")
        drawn = [(at, value) for at, value in points if math.isfinite(value) and (value > 0 or not is_log)]
        curves.append(Curve(drawn, diverged["at"] if diverged and (diverged["x"] or "point") == x_name else None))
    x_names = " or ".join(dict.fromkeys(x_name for x_name, points in series.values() if points))
    columns = min(shutil.get_terminal_size().columns, PLOT_COLUMNS_MAX)
    for line in text_plot(curves, x_names, columns, is_log=is_log):
        stdout_console().print(line)
    echo()


def _points(name: str, answer: Metrics) -> tuple[str, list[tuple[float, float]]]:
    """The name of the x axis, and the metric's points."""
    x = answer["x"] or ""
    points = map(flat, answer["items"])
    rows: list[Any] = [(point.get(x), value) for point in points if (value := _number(point.get(name))) is not None]
    if all(type(at) in (int, float) for at, _ in rows):
        return x, rows
    return "point", [(number, value) for number, (_, value) in enumerate(rows, 1)]


def _facts(points: Sequence[tuple[float, float]], diverged: Divergence | None, *, is_log: bool) -> str:
    if not points:
        return "no points"
    finite = [value for _, value in points if math.isfinite(value)]
    if diverged:
        facts = [f"diverged, {diverged['value']} from {diverged['x'] or 'point'} {diverged['at']:.10g}"]
        facts += [f"last finite {value:.6g}" for value in finite[-1:]]
    else:
        facts = [f"last {points[-1][1]:.6g}"]
    if finite:
        facts += [f"min {min(finite):.6g}"] + [f"max {max(finite):.6g}"] * (not diverged)
    if len(finite) < len(points) and not diverged:
        first = next(at for at, value in points if not math.isfinite(value))
        facts.append(f"{plural(len(points) - len(finite), 'point')} not finite (the first at {first:.10g})")
    if is_log and (hidden := sum(value <= 0 for value in finite)):
        facts.append(f"{plural(hidden, 'point')} not positive")
    return ", ".join(facts)
