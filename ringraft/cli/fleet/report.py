"""Prints the results of fleet commands, as tables or as JSON."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from ringraft.cli.support.output import echo, echo_err, format_duration, render
from ringraft.cli.support.quantity import Quantity
from ringraft.cli.support.tables import print_table

if TYPE_CHECKING:
    from ringraft.fleet.facts import Facts
    from ringraft.fleet.fanout import Result
    from ringraft.responses.cluster import Health

SURVEY = ("NODE", "!SSH", "STATE", "ROLE", "RELEASE", "?UPTIME#", "DISK#", "?NAT", "?CONTAINER", "!ADVICE~")
RESULTS = ("NODE", "STATE", "TOOK#", "!DETAIL~")


def print_survey(
    results: Sequence[Result],
    *,
    differences: Sequence[str] | None = None,
    leader_id: str | None = None,
    has_other_limits: bool = False,
    intent: str | None = None,
    warnings: Sequence[str] = (),
) -> None:
    """Print a row for each machine, then the differences between the hosts file and the cluster."""

    def for_people(_: object) -> None:
        print_table(SURVEY, map(survey_row, results))
        for result in results:
            if result.detail:
                first, *rest = result.detail.split("\n")
                echo(f"{result.name}: {first}", *(f"  {line}" for line in rest))
        if differences is not None:
            exception = ", except in cluster-wide settings" if has_other_limits else ""
            verdict = "" if differences else f"; the hosts file matches the cluster{exception}"
            echo(f"leader {leader_id or 'none'}{verdict}", *differences)

    answer: dict[str, Any] = {"hosts": [result.as_json() for result in results]}
    if differences is not None:
        answer |= {"differences": list(differences), "leader_id": leader_id}
    render(answer | {"warnings": list(warnings)} | ({} if intent is None else {"intent": intent}), for_people)
    _print_advice(results, warnings)


def _print_advice(results: Sequence[Result], warnings: Sequence[str]) -> None:
    """Print one command that adds all unknown host keys, and the warnings. They come last, so that they are seen."""
    if remedies := [result.facts["remedy"] for result in results if "remedy" in result.facts]:
        commands = dict.fromkeys(command for remedy in remedies for command in remedy.split(" && "))
        echo_err("If these are your machines' fingerprints, add their keys, and run this again:")
        echo_err("  " + "; ".join(commands), wrap=False)
    for warning in warnings:
        echo_err(f"WARNING: {warning}")


def survey_row(result: Result) -> tuple[str, ...]:
    facts = result.facts
    if not result.is_ok:
        return (result.name, str(result.kind), *("-" for _ in SURVEY[3:]), str(facts.get("advice", "-")))
    health = facts["health"]
    body: Health | None = health["body"] if health else None
    if not isinstance(body, dict):  # Another program may have the port.
        body = None
    running = "not running" if facts["pid"] is None else str(body["status"]) if body else "no answer"
    return (
        result.name,
        "ok",
        running,
        str(body["role"]) if body else "-",
        facts["current"] or "-",
        (format_duration(body["uptime_s"]) if body else None) or "-",
        Quantity.of(f"{facts['disk_percent']:.0f} %", percent=facts["disk_percent"]),
        nat(facts),
        "yes" if facts["is_container"] else "no",
        str(facts["advice"]),
    )


def nat(facts: Facts) -> str:
    """Return the NAT column: ``yes`` if the machine's own address differs from the one that SSH connected to.

    The result is ``-`` if either address is unknown.
    """
    if facts.get("address") is None or facts.get("reached_at") is None:
        return "-"
    return "no" if facts["address"] == facts["reached_at"] else "yes"


def print_results(results: Sequence[Result], *, more: Mapping[str, Any], warnings: Sequence[str] = ()) -> None:
    """Print the outcome for each machine."""
    rows = [(r.name, "ok" if r.is_ok else str(r.kind), format_duration(r.took_s) or "-", r.detail) for r in results]
    render(
        {"hosts": [result.as_json() for result in results], **more, "warnings": list(warnings)},
        lambda _: print_table(RESULTS, rows),
        lambda _: echo(f"{sum(result.is_ok for result in results)} of {len(results)} succeeded"),
    )
    _print_advice(results, warnings)
