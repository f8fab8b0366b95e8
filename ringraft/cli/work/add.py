"""``ringraft work add``: adds one item, several identical items, or one item per row of a file."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import click

from ringraft.cli.support import completion, items
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import ExitCode
from ringraft.cli.support.output import count_bar, echo_err, plural, print_ids, printed, render
from ringraft.cli.support.reasons import warn
from ringraft.cli.work import from_file
from ringraft.cli.work.compare import render_outcomes
from ringraft.cli.work.model_names import expand_pairs
from ringraft.cli.work.scheduling import with_scheduling
from ringraft.cli.work.warnings import warn_of_missing_models
from ringraft.client.items import Items

if TYPE_CHECKING:
    from ringraft.client import Client
    from ringraft.responses.work import Added


@click.command()
@click.argument("work_type", required=False, shell_complete=completion.work_types)
@click.argument("config", nargs=-1, metavar="[KEY=VALUE]…")
@click.option("--count", type=click.IntRange(1, 100_000), default=1, help="Add this many identical items.")
@click.option("--from", "source", metavar="FILE", help="Add one item per row of a CSV or JSON Lines file; - for stdin.")
@from_file.COMMAS
@click.option("--text", multiple=True, metavar="COLUMN", help="Keep this CSV column as text, such as 1.10. Repeatable.")
@with_scheduling
@click.option("--wait", is_flag=True, help="Wait for the item and print its result. Exit 3 unless it completes.")
@items.WAIT_S
@click.option("--local", is_flag=True, help="Without a quorum, buffer the item on the node and print its key.")
@cluster_command
async def add(
    target: Target, work_type: str | None, config: tuple[str, ...], count: int, source: str | None, commas: Any,
    text: tuple[str, ...], fields: dict[str, Any], wait: bool, wait_s: float | None, local: bool,
) -> int:  # fmt: skip
    """Add a work item and print its id.

    The KEY=VALUE pairs form the item's config. A VALUE that is a number or JSON (.5, true, [1,2]) is decoded, and any
    other is sent as text.

    With --from, a column named like a field of an item (work_type, priority, group, …) sets that field, and any other
    goes into the config. The arguments and options are the defaults of every row.

    \b
    Examples:
      ringraft work add selfplay board_type=hex8 num_games=10 --wait
      ringraft work add selfplay board_type=hex8 --count 20 --group night
      ringraft work add selfplay --from games.csv
    """
    if source is not None and work_type is not None and "=" in work_type:
        config, work_type = (work_type, *config), None
    if source is None and work_type is None:
        raise click.UsageError("Missing argument 'WORK_TYPE'.")
    item = {"work_type": work_type, "config": dict(items.parse_pairs(config)), **fields}
    if "work_id" in item and (count > 1 or source is not None):
        raise click.UsageError(f"--id and {'--count' if count > 1 else '--from'} cannot be used together")
    if source is not None and (count > 1 or local):
        raise click.UsageError("--from cannot be used with --count or --local")
    if source is None and text:
        raise click.UsageError("--text names a column of --from; in an argument, quote the text: 'version=\"1.10\"'")
    wait = wait or wait_s is not None
    if local and (count > 1 or wait):
        raise click.UsageError("--local cannot be used with --count or --wait")
    client = target.client
    if local:
        await _add_locally(client, item)
        return ExitCode.OK
    if (expanded := await expand_pairs(client, config)) != list(config):
        item["config"] = dict(items.parse_pairs(expanded))
    if source is None:
        answers = await _add(client, item, count)
    else:
        answers = await from_file.add(client, source, commas, text, item)
    work_ids = [answer["work_id"] for answer in answers]
    warn(dict.fromkeys(warning for answer in answers for warning in answer.get("warnings") or ()))
    if "board_type" in item["config"]:
        await warn_of_missing_models(client, item["config"])
    if not wait:
        render(items.one_or_all(answers) if source is None else {"items": answers}, lambda _: _print_ids(answers))
        return ExitCode.OK
    echo_err(f"added {work_ids[0] if len(work_ids) == 1 else plural(len(work_ids), 'item')}, waiting")
    async with items.within(wait_s), items.explaining_delay(client, work_ids):
        found = [await Items(client).wait(work_id) for work_id in work_ids]
    return await render_outcomes(target, found)


async def _add(client: Client, item: dict[str, Any], count: int) -> list[Added]:
    from ringraft.client.batches import add_items

    if count == 1:
        return [await Items(client).add(item)]
    with count_bar("adding") as progress:
        return await add_items(client, [item] * count, progress)


async def _add_locally(client: Client, item: dict[str, Any]) -> None:
    done = await Items(client).add(item, local=True)
    if done["status"] != "queued_locally":
        return render(done, lambda _: _print_ids([done]))
    told = f"no quorum: {done['node_id']} has buffered the item and will try to submit it until {done['hand_in_by']}"
    render(done, f"{told}; see ringraft work local", printed(done["key"]))


def _print_ids(answers: Sequence[Added]) -> None:
    for answer in answers:
        print_ids([answer["work_id"]])
        if answer["status"] == "exists":
            echo_err(f"{answer['work_id']} already exists")
