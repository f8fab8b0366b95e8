"""``ringraft work add``."""

from __future__ import annotations

import json
import re
from datetime import UTC, datetime, timedelta
from typing import Any

import click

from ringraft.cli.support import completion, items
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import ExitCode
from ringraft.cli.support.output import clip, echo_err, print_json
from ringraft.cli.work.requirements import with_requirements
from ringraft.cli.work.warnings import warn_of_missing_models
from ringraft.client import Client

BATCH_MAX = 1000
"""Items in one add_batch, by the REST contract."""
KEPT_STATUS = 202
"""An add that a node keeps for a majority that is away."""
RESULT_CHARS_SHOWN = 1000
SPAN = re.compile(r"\+(\d+(?:\.\d+)?)([smhd])")
SECONDS = {"s": 1, "m": 60, "h": 3600, "d": 86_400}


class When(click.types.StringParamType):
    """A time: RFC 3339, or from now on as +90s, +10m, +2h, +1d."""

    name = "when"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        found = SPAN.fullmatch(value)
        if found is not None:
            value = (datetime.now(UTC) + timedelta(seconds=float(found[1]) * SECONDS[found[2]])).isoformat()
        try:
            at = datetime.fromisoformat(value)
        except ValueError:
            self.fail(f"{value!r} is neither a time such as 2026-01-31T12:00:00Z nor +10m", param, ctx)
        if at.tzinfo is None:
            self.fail(f"{value!r} says no time zone; end it with Z for UTC", param, ctx)
        return at.astimezone(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")


@click.command()
@click.argument("work_type", shell_complete=completion.work_types)
@click.argument("config", nargs=-1, metavar="[KEY=VALUE]…")
@click.option("--count", type=click.IntRange(1, 100_000), default=1, help="Add so many of the same.")
@click.option("--id", "work_id", help="Its id; the cluster makes one when left out.")
@click.option("--priority", type=click.IntRange(0, 100), help="100 is most urgent; 50 when left out.")
@click.option("--group", help="A name to list, wait for or cancel items by.")
@click.option("--depends-on", multiple=True, metavar="ID", help="Start after this one is COMPLETED; may be repeated.")
@click.option("--on-dependency-failure", type=click.Choice(["cancel", "run", "wait"]), help="cancel when left out.")
@click.option("--not-before", type=When(), metavar="TIME|+10m", help="Held back until then.")
@click.option("--unique-key", help="At most one live item with this key.")
@click.option("--max-attempts", type=click.IntRange(1), help="Tries before it is FAILED; 3 when left out.")
@click.option("--timeout-s", type=click.FloatRange(0, min_open=True), help="Longest run of one attempt.")
@click.option("--target-node", shell_complete=completion.node_ids, help="Only this node may run it.")
@click.option("--exclude-node", "excluded_nodes", multiple=True, shell_complete=completion.node_ids,
              help="This node may not; may be repeated.")  # fmt: skip
@with_requirements
@click.option("--gang", "gang_size", type=click.IntRange(2), metavar="SIZE", help="Run by so many workers at once.")
@click.option("--gang-timeout-s", type=click.FloatRange(0, min_open=True), help="How long they may take to gather.")
@click.option("--strict", is_flag=True, help="Refuse it when no registered node could run it.")
@click.option("--wait", is_flag=True, help="Wait until it is final; exit 3 unless COMPLETED.")
@click.option("--local", is_flag=True, help="Let the node keep it without a majority; prints the key then.")
@cluster_command
async def add(target: Target, count: int, wait: bool, local: bool, **said: Any) -> int:
    """Add an item: ``ringraft work add selfplay board_type=hex8 num_players=2 num_games=10``.

    A VALUE that reads as JSON is taken as JSON (10, true, [1,2]), else as text. Prints the id.
    """
    item = _item(said)
    if count > 1 and "work_id" in item:
        raise click.UsageError("--id names one item; leave it out or leave out --count")
    if local and (count > 1 or wait):
        raise click.UsageError("--local is for one item, without --count and --wait")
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
        echo_err(f"added {len(work_ids)}, waiting")
        found = [await items.wait_final(client, work_id) for work_id in work_ids]
    items.print_items(found, as_json=target.as_json)
    if len(found) == 1 and found[0].get("result") and not target.as_json:
        echo_err(f"result: {clip(json.dumps(found[0]['result'], ensure_ascii=False), RESULT_CHARS_SHOWN)}")
    return items.exit_code_of(found)


def _item(said: dict[str, Any]) -> dict[str, Any]:
    """The item as the API takes it: what was not said is left out."""
    gang = {"size": said.pop("gang_size"), "timeout_s": said.pop("gang_timeout_s")}
    if gang["size"] is not None:
        said["gang"] = {name: value for name, value in gang.items() if value is not None}
    elif gang["timeout_s"] is not None:
        raise click.UsageError("--gang-timeout-s is for a --gang")
    config = dict(items.parse_pairs(said.pop("config")))
    item: dict[str, Any] = {"work_type": said.pop("work_type"), "config": config}
    for name, value in said.items():
        if value is not None and value is not False and value not in ((), {}):
            item[name] = list(value) if isinstance(value, tuple) else value
    return item


async def _add_locally(target: Target, client: Client, item: dict[str, Any]) -> int:
    answer = await client.request("POST", "/work/add", json=item, params={"local": "1"}, key=client.new_key())
    kept = answer.body
    if answer.status != KEPT_STATUS:
        _print_added(target, [kept])
    elif target.as_json:
        print_json(kept)
    else:
        echo_err(
            f"no majority: {kept['node_id']} keeps it and hands it in by {kept['hand_in_by']}; ringraft work local"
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
            echo_err(f"{answer['work_id']} exists already")
