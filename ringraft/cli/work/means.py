"""``work compare --over``: one row for the items that differ only in some parameters, such as their seed."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from statistics import fmean, stdev
from typing import Any

import click

from ringraft.base.run_config import CODE_FIELDS
from ringraft.cli.support.output import OutputFormat, output_format
from ringraft.cli.support.tables import Heading, print_table
from ringraft.training.ratings import scatter

STATISTICS = ("mean", "sd", "low", "high", "count")
"""What is known of each reported number. ``low`` and ``high`` bound the 95 % interval of the mean."""

Table = Mapping[str, Any]


def means_of(table: Table, over: Sequence[str], sorted_by: str | None) -> dict[str, Any]:
    """Group all rows of a table. Only completed items that did not diverge count toward a mean."""
    parameters = [column["name"] for column in table["columns"] if column["kind"] == "param"]
    for name in over:
        if name not in parameters:
            raise click.UsageError(f"--over {name}: the parameters that vary are {', '.join(parameters) or 'none'}")
    shared = [name for name in parameters if name not in over and not _varies_by_reruns_alone(table, name)]
    reported = [column["name"] for column in table["columns"] if column["kind"] != "param"]
    members: dict[tuple[Any, ...], list[Mapping[str, Any]]] = {}
    for row in table["items"]:
        members.setdefault(tuple(row[name] for name in shared), []).append(row)
    groups: list[dict[str, Any]] = []
    for values, rows in members.items():
        counted = [row for row in rows if row["state"] == "COMPLETED" and not row["diverged"]]
        repeats: dict[tuple[Any, ...], list[Mapping[str, Any]]] = {}
        for row in counted:
            repeats.setdefault(tuple(row[name] for name in over), []).append(row)
        group = {
            "parameters": dict(zip(shared, values, strict=True)),
            "work_ids": [row["work_id"] for row in rows],
            "counted": len(counted),
            "diverged": sum(row["diverged"] for row in rows),
            "with_other_code": sum(_has_other_code(table, row) for row in counted),
            "repeated": len(counted) - len(repeats),
            "values": {name: _statistics(repeats.values(), name) for name in reported},
        }
        groups.append(group)
    if sorted_by in reported:
        sign = -1 if table["sort"].startswith("-") else 1
        groups.sort(key=lambda group: _rank(group["values"][sorted_by]["mean"], sign))
    return {"over": list(over), "sort": table["sort"], "notes": table["notes"], "groups": groups}


def _has_other_code(table: Table, row: Mapping[str, Any]) -> bool:
    return "code" in table.get("reruns", {}).get(row["work_id"], {}).get("changed", ())


def _varies_by_reruns_alone(table: Table, name: str) -> bool:
    """Return whether this is the code, and only reruns have another. They stay with the seeds that did not fail."""
    if name.partition(".")[0] not in CODE_FIELDS:
        return False
    return len({row[name] for row in table["items"] if not _has_other_code(table, row)}) <= 1


def _rank(mean: float | None, sign: int) -> tuple[bool, float]:
    return mean is None, sign * (mean or 0)


def _statistics(repeats: Iterable[Sequence[Mapping[str, Any]]], name: str) -> dict[str, Any]:
    """The items of one seed are not independent, so their mean counts once."""
    numbers = ([row[name] for row in rows if isinstance(row[name], int | float)] for rows in repeats)
    values = [fmean(of_seed) for of_seed in numbers if of_seed]
    statistics: dict[str, Any] = dict.fromkeys(STATISTICS) | {"count": len(values)}
    if len(values) >= scatter.RUNS_MIN:
        interval = scatter.mean_of(values)
        statistics |= {"mean": interval.value, "sd": stdev(values), "low": interval.low, "high": interval.high}
    elif values:
        statistics["mean"] = values[0]
    return statistics


def print_means(answer: Table, sorted_by: str | None) -> None:
    """Print each number's mean and standard deviation, and the interval of the mean by which the rows are sorted."""
    groups = answer["groups"]
    shared, reported = (list(groups[0]["parameters"]), list(groups[0]["values"])) if groups else ([], [])
    if output_format() is OutputFormat.CSV:
        from ringraft.cli.support.spreadsheet import print_csv

        cells = [(name, part) for name in reported for part in STATISTICS]
        print_csv(
            [*shared, "items", *(f"{name}.{part}" for name, part in cells)],
            (
                [*group["parameters"].values(), len(group["work_ids"]), *(group["values"][n][p] for n, p in cells)]
                for group in groups
            ),
        )
        return
    headings = [Heading(name, "!") for name in shared]
    headings += [Heading(name, "!#" if name == sorted_by else "#") for name in reported]
    rows = (
        (
            f"{group['counted']} of {len(group['work_ids'])}",
            *group["parameters"].values(),
            *map(_mean_text, group["values"].values()),
            _interval_text(group["values"].get(sorted_by)),
            _note(group),
        )
        for group in groups
    )
    print_table(("ITEMS", *headings, "95% INTERVAL", "?NOTE~"), rows, empty="no item matches")


def _mean_text(statistics: Mapping[str, Any]) -> str | None:
    if statistics["mean"] is None:
        return None
    spread = "" if statistics["sd"] is None else f" ± {statistics['sd']:.2g}"
    return f"{statistics['mean']:.5g}{spread}"


def _interval_text(statistics: Mapping[str, Any] | None) -> str | None:
    if statistics is None or statistics["low"] is None:
        return None
    return f"{statistics['low']:.5g} to {statistics['high']:.5g}"


def _note(group: Mapping[str, Any]) -> str | None:
    counts = {"diverged": group["diverged"], "with other code": group["with_other_code"], "repeated": group["repeated"]}
    return ", ".join(f"{count} {what}" for what, count in counts.items() if count) or None
