"""``ringraft work add``."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any

import click

from ringraft.cli.support import completion, items
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import ExitCode
from ringraft.cli.support.output import echo_err, plural, print_json
from ringraft.cli.work.requirements import with_requirements
from ringraft.cli.work.warnings import warn_of_missing_models

if TYPE_CHECKING:
    from ringraft.client import Client

BATCH_MAX = 1000
"""The largest batch that the API accepts."""
BUFFERED_STATUS = 202
"""The HTTP status of an add that a node has buffered because the cluster has no quorum."""
SPAN = re.compile(r"\+(\d+(?:\.\d+)?)([smhd])")
SECONDS = {"s": 1, "m": 60, "h": 3600, "d": 86_400}


class When(click.types.StringParamType):
    """An RFC 3339 time, or an offset from now: +90s, +10m, +2h, +1d."""

    name = "when"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        found = SPAN.fullmatch(value)
        if found is not None:
            value = (datetime.now(UTC) + timedelta(seconds=float(found[1]) * SECONDS[found[2]])).isoformat()
        try:
            at = datetime.fromisoformat(value)
        except ValueError:
            self.fail(f"{value!r} is not a time such as 2026-01-31T12:00:00Z or +10m", param, ctx)
        if at.tzinfo is None:
            self.fail(f"{value!r} has no time zone; append Z for UTC", param, ctx)
        return at.astimezone(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")


@click.command()
@click.argument("work_type", shell_complete=completion.work_types)
@click.argument("config", nargs=-1, metavar="[KEY=VALUE]…")
@click.option("--count", type=click.IntRange(1, 100_000), default=1, help="Add this many identical items.")
@click.option("--id", "work_id", help="The item's id. Default: generated.")
@click.option("--priority", type=click.IntRange(0, 100), help="Higher runs first. Default: 50.")
@click.option("--group", help="Group name, to list, await or cancel items together.")
@click.option("--depends-on", multiple=True, metavar="ID", help="Run after this item has completed. Repeatable.")
@click.option(
    "--on-dependency-failure",
    type=click.Choice(["cancel", "run", "wait"]),
    help="What to do if a dependency fails or is cancelled. Default: cancel.",
)
@click.option("--not-before", type=When(), metavar="TIME|+10m", help="Do not start before this time.")
@click.option("--unique-key", help="Allow only one unfinished item with this key.")
@click.option("--max-attempts", type=click.IntRange(1), help="Attempts before the item fails. Default: 3.")
@click.option("--timeout-s", type=click.FloatRange(0, min_open=True), help="Time limit of one attempt, in seconds.")
@click.option("--grace-s", type=click.FloatRange(0, 3600), help="Time to save after SIGTERM; default 2.")
@click.option("--target-node", shell_complete=completion.node_ids, help="Run only on this node.")
@click.option("--exclude-node", "excluded_nodes", multiple=True, shell_complete=completion.node_ids,
              help="Never run on this node. Repeatable.")  # fmt: skip
@with_requirements
@click.option("--gang", "gang_size", type=click.IntRange(2), metavar="SIZE", help="Run on this many workers at once.")
@click.option(
    "--gang-timeout-s", type=click.FloatRange(0, min_open=True), help="Seconds allowed for assembling the gang."
)
@click.option("--strict", is_flag=True, help="Refuse the item if no registered node could run it.")
@click.option("--wait", is_flag=True, help="Wait for the item and print its result. Exit 3 unless it completes.")
@click.option("--local", is_flag=True, help="Without a quorum, buffer the item on the node and print its key.")
@cluster_command
async def add(target: Target, count: int, wait: bool, local: bool, **given: Any) -> int:
    """Add a work item and print its id.

    The KEY=VALUE pairs form the item's config. A VALUE that is valid JSON (10, true, [1,2]) is decoded, and any other
    is sent as text.

    \b
    Examples:
      ringraft work add selfplay board_type=hex8 num_games=10 --wait
      ringraft work add selfplay board_type=hex8 --count 20 --group night
    """
    item = _item(given)
    if count > 1 and "work_id" in item:
        raise click.UsageError("--id and --count cannot be used together")
    if local and (count > 1 or wait):
        raise click.UsageError("--local cannot be used with --count or --wait")
    async with target.client() as client:
        if local:
            return await _add_locally(target, client, item)
        answers = await _add(client, item, count)
        work_ids = [answer["work_id"] for answer in answers]
        for answer in answers:
            for warning in answer.get("warnings") or ():
                echo_err(f"warning: {warning}")
        if "board_type" in item["config"]:
            await warn_of_missing_models(client, item["config"])
        if not wait:
            _print_added(target, answers)
            return ExitCode.OK
        echo_err(f"added {work_ids[0] if len(work_ids) == 1 else plural(len(work_ids), 'item')}, waiting")
        found = [await items.wait_final(client, work_id) for work_id in work_ids]
    items.print_outcomes(found, as_json=target.as_json)
    return items.exit_code_of(found)


def _item(given: dict[str, Any]) -> dict[str, Any]:
    """Build the request body from the options that were given."""
    gang = {"size": given.pop("gang_size"), "timeout_s": given.pop("gang_timeout_s")}
    if gang["size"] is not None:
        given["gang"] = {name: value for name, value in gang.items() if value is not None}
    elif gang["timeout_s"] is not None:
        raise click.UsageError("--gang-timeout-s requires --gang")
    config = dict(items.parse_pairs(given.pop("config")))
    item: dict[str, Any] = {"work_type": given.pop("work_type"), "config": config}
    for name, value in given.items():
        if value is not None and value is not False and value not in ((), {}):
            item[name] = list(value) if isinstance(value, tuple) else value
    return item


async def _add_locally(target: Target, client: Client, item: dict[str, Any]) -> int:
    answer = await client.request("POST", "/work/add", json=item, params={"local": "1"}, key=client.new_key())
    kept = answer.body
    if answer.status != BUFFERED_STATUS:
        _print_added(target, [kept])
    elif target.as_json:
        print_json(kept)
    else:
        echo_err(
            f"no quorum: {kept['node_id']} has buffered the item and will try to submit it until {kept['hand_in_by']}; "
            "see ringraft work local"
        )
        print(kept["key"])
    return ExitCode.OK


async def _add(client: items.Reader, item: dict[str, Any], count: int) -> list[dict[str, Any]]:
    if count == 1:
        return [await client.post("/work/add", item)]
    answers: list[dict[str, Any]] = []
    for first in range(0, count, BATCH_MAX):
        body = {"items": [item] * min(BATCH_MAX, count - first)}
        answers += (await client.post("/work/add_batch", body))["items"]
    return answers


def _print_added(target: Target, answers: list[dict[str, Any]]) -> None:
    if target.as_json:
        print_json(answers[0] if len(answers) == 1 else {"items": answers})
        return
    for answer in answers:
        print(answer["work_id"])
        if answer.get("status") == "exists":
            echo_err(f"{answer['work_id']} already exists")
