"""Reads, awaits and prints work items, for the commands that deal with them."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING, Any, TypeVar

import click

from ringraft.base import values
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.output import (
    OutputFormat,
    age,
    as_text,
    clip,
    echo,
    echo_err,
    is_terminal,
    output_format,
    output_options,
    print_fields,
    print_ids,
)
from ringraft.cli.support.quantity import fraction
from ringraft.cli.support.reasons import readable
from ringraft.cli.support.tables import print_table
from ringraft.client import ApiError, ClientError
from ringraft.client.items import Items
from ringraft.client.outages import outlasting_outages
from ringraft.client.records import FINAL
from ringraft.items import not_kept

if TYPE_CHECKING:
    from ringraft.client import Client
    from ringraft.responses.work import WorkItem


T = TypeVar("T")

COLUMNS = ("WORK ID", "TYPE", "STATE", "?PRIO#", "TRY", "NODE", "?AGE#", "ERROR~", "+GROUP", "+CREATED", "+CONFIG")
RESULT_CHARS_MAX = 200
"""The longest field of a result on a terminal. A file, a pipe and ``-o wide`` get the whole result as JSON."""
LIST_CHARS_MAX = 60
MATCHES_SHOWN = 5
ARTIFACTS_SHOWN = 20
"""The most ids that the error for an ambiguous id prefix lists."""
POLL_S = 0.5
"""The polling interval of ``work watch``. A long poll returns only when an item finishes."""
EXPLAIN_AFTER_S = 10.0
"""The delay after which a waiting command prints why its item has not started."""
EXPLAINED_MAX = 10
"""The most items that one search for such a reason asks about."""


async def read(client: Client, work_id: str) -> WorkItem:
    """Return the item with this id, or else the only item in the queue whose id starts with it."""
    try:
        return await Items(client).get(work_id)
    except ApiError as error:
        if error.code != "not_found":
            raise
        matches = await Items(client).all(MATCHES_SHOWN + 1, prefix=work_id)
        if len(matches) > 1:
            some = ", ".join(item["work_id"] for item in matches[:MATCHES_SHOWN])
            more = " and more" if len(matches) > MATCHES_SHOWN else ""
            raise CommandFailed(ExitCode.USAGE, f"{work_id} matches {some}{more}; give more of the id") from None
        if not matches:
            raise
        return matches[0]


async def changes(client: Client, work_ids: Iterable[str]) -> AsyncIterator[WorkItem]:
    """Yield each item now and whenever its state, node or progress changes, until all have finished."""
    import asyncio

    seen: dict[str, tuple[Any, ...]] = {}
    open_ids = list(work_ids)
    while open_ids:
        for work_id in list(open_ids):
            with outlasting_outages():
                item = await Items(client).get(work_id)
            node_id = lease["node_id"] if (lease := item["lease"]) else None
            mark = (item["state"], node_id, item["progress"], item.get("waiting"), item["attempt"])
            if seen.get(work_id) != mark:
                seen[work_id] = mark
                yield item
            if item["state"] in FINAL:
                open_ids.remove(work_id)
        if open_ids:
            await asyncio.sleep(POLL_S)


WAIT_S = click.option(
    "--wait-s", type=click.FloatRange(0), metavar="S", help="Wait at most this many seconds, and then exit with 6."
)
"""The limit of every command that waits for work. It implies the command's ``--wait``."""


@asynccontextmanager
async def within(seconds: float | None) -> AsyncIterator[None]:
    """Exit with the timeout code after ``seconds``. None waits forever."""
    import asyncio

    try:
        async with asyncio.timeout(seconds):
            yield
    except TimeoutError:
        raise CommandFailed(ExitCode.UNKNOWN, f"timed out after {seconds:g} s; the work continues") from None


@asynccontextmanager
async def explaining_delay(client: Client, work_ids: Sequence[str], group: str | None = None) -> AsyncIterator[None]:
    """Print once why one of the items waits, if the ``with`` block takes longer than ``EXPLAIN_AFTER_S``.

    Without this message, a long wait would look like a hang. With the items' ``group``, one is found among any number.
    """
    import asyncio

    async def candidates() -> Sequence[str]:
        wanted = set(work_ids)
        for state in ("PENDING", "BLOCKED") if group is not None else ():
            waiting = await Items(client).all(EXPLAINED_MAX, group=group, state=state)
            if own := [one["work_id"] for one in waiting if one["work_id"] in wanted]:
                return own
        return work_ids[:EXPLAINED_MAX]

    async def explain() -> None:
        while True:
            await asyncio.sleep(EXPLAIN_AFTER_S)
            with suppress(ClientError):  # The wait itself reports a cluster that cannot be reached.
                for work_id in await candidates():
                    try:
                        answer = await Items(client).why(work_id)
                    except ApiError:  # An archived item has no reasons.
                        continue
                    if answer["state"] not in FINAL and answer["reasons"]:
                        reason = readable(answer["reasons"][0]["detail"])
                        echo_err(f"{work_id} is {answer['state']}: {reason}; see ringraft work why {work_id}")
                        return

    task = asyncio.create_task(explain())
    try:
        yield
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


def print_items(found: Sequence[WorkItem], *, quiet: bool = False) -> None:
    """Print a table of the items, or only their ids."""
    if quiet:
        print_ids(item["work_id"] for item in found)
        return
    print_table(COLUMNS, map(_row, found), empty="no work items")


def one_or_all(answers: Sequence[T]) -> T | dict[str, Sequence[T]]:
    """The answer of a command that takes one item or several."""
    return answers[0] if len(answers) == 1 else {"items": answers}


def print_outcomes(items: Sequence[WorkItem], *, quiet: bool = False) -> None:
    """Print finished items with their results.

    A single item is followed by its result or its full error. Several items get a RESULT column.
    """
    if quiet or not output_options().has_headings:
        print_items(items, quiet=quiet)
    elif len(items) == 1:
        (item,) = items
        print_items(items)
        echo()
        result = _shown_result(item)
        if is_terminal() and isinstance(result, dict) and output_format() is not OutputFormat.WIDE:
            print_fields((f"result.{name}", clip(as_text(value), RESULT_CHARS_MAX)) for name, value in result.items())
            result = None
        rest = {"result": None if result is None else as_text(result), "artifacts": _first_artifacts(item)}
        print_fields({**rest, "error": item["error"]}.items(), whole=True)
        if item["state"] == "FAILED":
            echo_err(f"to see its output: ringraft work logs {item['work_id']}")
            if can_reproduce(item):
                echo_err(f"to run it on this machine: ringraft work reproduce {item['work_id']}")
            if _can_resume(item):
                rerun = f"ringraft work rerun {item['work_id']} --resume"
                echo_err(f"to go on from its checkpoint: {rerun}, with a new --workdir or --timeout-s")
    else:
        results = map(_shown_result, items)
        rows = ((*_row(one), result and as_text(result)) for one, result in zip(items, results, strict=True))
        print_table((*COLUMNS, "RESULT~"), rows)


def can_reproduce(item: WorkItem) -> bool:
    """Return whether the item runs uploaded code on one machine, so that ``work reproduce`` is worth suggesting."""
    return bool(item.get("game") or item.get("runs_code")) and not item["gang"]


def _can_resume(item: WorkItem) -> bool:
    """Return whether the item is a user's own command and has left a checkpoint."""
    from ringraft.items.run_config import RUN_TYPE

    return item["work_type"] == RUN_TYPE and "checkpoint" in item and not (item.get("origin") or item.get("campaign"))


def _shown_result(item: WorkItem) -> Any:
    """An item's result. A long list in that of self-play, such as the moves of every game, is only counted."""
    result = item["result"]
    if item["work_type"] != "selfplay" or not isinstance(result, dict) or output_format() is OutputFormat.WIDE:
        return result
    return {
        name: f"a list of {len(value)}; --json shows it"
        if isinstance(value, list) and (name == "moves" or len(as_text(value)) > LIST_CHARS_MAX)
        else value
        for name, value in result.items()
    }


def _row(item: WorkItem) -> tuple[Any, ...]:
    error = next(iter((item["error"] or "").splitlines()), None)
    return (
        *(item["work_id"], item["work_type"], item["state"], item["priority"], attempts(item), node_of(item)),
        *(age(item["created_at"]), error, item["group"], item["created_at"], as_text(item["config"])),
    )


def attempts(item: WorkItem) -> str:
    """Format the item's attempts as started/maximum, such as ``1/3``.

    The count includes a running or completed attempt. The API's ``attempt`` field counts only those that failed or
    expired.
    """
    made = item["attempt"] + bool(item["lease"])
    if item["state"] in FINAL and item["history"] and item["history"][-1]["outcome"] in ("completed", "cancelled"):
        made = item["history"][-1]["attempt"]
    return fraction(made, item["max_attempts"])


def node_of(item: WorkItem) -> str | None:
    """The node that runs the item, or for a finished item the node of its last attempt."""
    if item["lease"]:
        return item["lease"]["node_id"]
    return item["history"][-1]["node_id"] if item["state"] in FINAL and item["history"] else None


def artifact_names(artifacts: object) -> str:
    """The names of an item's artifacts. A worker may report any JSON value, and other shapes are shown as JSON."""
    if not isinstance(artifacts, list):
        return as_text(artifacts) if artifacts else ""
    return ", ".join(as_text(one.get("name", one) if isinstance(one, dict) else one) for one in artifacts)


def _first_artifacts(item: WorkItem) -> str:
    artifacts = item["artifacts"]
    if not isinstance(artifacts, list) or len(artifacts) <= ARTIFACTS_SHOWN:
        return artifact_names(artifacts)
    first = artifact_names(artifacts[:ARTIFACTS_SHOWN])
    return f"{first} and {len(artifacts) - ARTIFACTS_SHOWN} more, which ringraft work show lists"


def not_kept_lines(item: WorkItem) -> str:
    """One line for each file that a job has made and that was not kept, with its size and the reason."""
    return "\n".join(row.text for row in not_kept.rows_of(item))


def exit_code_of(found: Iterable[WorkItem]) -> ExitCode:
    """Return exit code 0 if all items are COMPLETED, else 3."""
    return ExitCode.OK if all(item["state"] == "COMPLETED" for item in found) else ExitCode.WORK_FAILED


def parse_pairs(words: Iterable[str]) -> Iterator[tuple[str, Any]]:
    """Parse KEY=VALUE arguments. A number or valid JSON is decoded, and any other value stays text."""
    for word in words:
        name, equals, value = word.partition("=")
        if not equals or not name:
            raise click.UsageError(f"{word!r}: expected KEY=VALUE")
        try:
            if values.are_labels(name, [value]):
                yield name, value
            else:
                yield name, json.loads(value) if (number := values.number(value)) is None else number
        except ValueError:
            if value.startswith(("{", "[")):
                example = '{"a": 1}' if value.startswith("{") else '["a", "b"]'
                echo_err(
                    f"warning: {name} is not JSON and is sent as text; for JSON, quote it as in '{name}={example}'"
                )
            elif value.lower() in ("true", "false"):
                echo_err(f"warning: {name}={value} is sent as text; for a boolean, write {name}={value.lower()}")
            yield name, value
