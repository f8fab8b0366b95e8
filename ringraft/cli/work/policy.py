"""The ``ringraft work`` commands that control scheduling: pausing, weights, limits, shares and quarantine."""

from __future__ import annotations

import click

from ringraft.cli.support import completion
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import ExitCode
from ringraft.cli.support.output import ago, echo_err, print_json
from ringraft.cli.support.tables import print_table
from ringraft.cli.support.watch import watchable


@click.command()
@click.argument("work_type", shell_complete=completion.work_types)
@cluster_command
async def pause(target: Target, work_type: str) -> int:
    """Stop starting items of a type; running ones continue.

    \b
    Examples:
      ringraft work pause selfplay
    """
    return await _set_paused(target, work_type, "pause")


@click.command()
@click.argument("work_type", shell_complete=completion.work_types)
@cluster_command
async def resume(target: Target, work_type: str) -> int:
    """Resume a paused work type.

    \b
    Examples:
      ringraft work resume selfplay
    """
    return await _set_paused(target, work_type, "resume")


async def _set_paused(target: Target, work_type: str, verb: str) -> int:
    async with target.client() as client:
        answer = await client.post(f"/work/types/{work_type}/{verb}")
    if target.as_json:
        print_json(answer)
    else:
        echo_err(f"{answer['work_type']} is {answer['status']}")
    return ExitCode.OK


@click.command()
@click.option(
    "--type",
    "types",
    multiple=True,
    metavar="TYPE=WEIGHT",
    help="Set a work type's relative share of the workers. Repeatable.",
)
@click.option(
    "--config",
    "configs",
    multiple=True,
    metavar="CONFIG=WEIGHT",
    help="Set the relative share of the workers for a game variant, such as hex8_2p. Repeatable.",
)
@cluster_command
async def weights(target: Target, types: tuple[str, ...], configs: tuple[str, ...]) -> int:
    """Show or set the weights of work types and variants.

    Workers are shared between work types and variants in proportion to their weights. A WEIGHT is 1 to 100, and the
    default is 10.

    \b
    Examples:
      ringraft work weights --type training=30 --config hex8_2p=20
    """
    body = {"types": dict(map(_weight, types)), "configs": dict(map(_weight, configs))}
    async with target.client() as client:
        if types or configs:
            await client.post("/work/weights", body)
        # A linearizable read includes the change that was just made.
        found = await client.get("/work/weights", params={"consistency": "linearizable"})
    if target.as_json:
        print_json(found)
        return ExitCode.OK
    rows = [(kind, name, weight) for kind in ("types", "configs") for name, weight in found[kind].items()]
    print_table(("KIND", "!NAME", "WEIGHT#"), rows, empty="no scheduling weights are set")
    echo_err(f"the default weight is {found['default']}")
    return ExitCode.OK


def _weight(word: str) -> tuple[str, int]:
    name, _, number = word.rpartition("=")
    if not name or not number.isascii() or not number.isdigit():
        raise click.UsageError(f"{word!r}: expected NAME=NUMBER")
    return name, int(number)


@click.command()
@click.option(
    "--set",
    "given",
    multiple=True,
    metavar="TYPE=LIMIT",
    help="Limit the running items of a work type per node; TYPE=none removes the limit. Repeatable.",
)
@click.option("--node", help="Set the limit for this node. Default: every node without its own limit.")
@cluster_command
async def limits(target: Target, given: tuple[str, ...], node: str | None) -> int:
    """Show or limit how many items a node runs at once.

    \b
    Examples:
      ringraft work limits --set selfplay=4
      ringraft work limits --set training=1 --node gpu-1
    """
    body = {"limits": [{"node_id": node, **_limit(word)} for word in given]}
    async with target.client() as client:
        if given:
            await client.post("/work/limits", body)
        # A linearizable read includes the change that was just made.
        found = await client.get("/work/limits", params={"consistency": "linearizable"})
    if target.as_json:
        print_json(found)
        return ExitCode.OK
    rows = []
    for one in found["items"]:
        held = ", ".join(f"{name} {count}" for name, count in one["held"].items() if count)
        rows.append((one["node_id"] or "every node", one["work_type"], one["limit"], held))
    print_table(("NODE", "!TYPE", "LIMIT#", "RUNNING~"), rows, empty="no limits on running items are set")
    return ExitCode.OK


def _limit(word: str) -> dict[str, str | int | None]:
    name, _, number = word.rpartition("=")
    if not name or not (number == "none" or (number.isascii() and number.isdigit())):
        raise click.UsageError(f"{word!r}: expected TYPE=NUMBER or TYPE=none")
    return {"work_type": name, "limit": None if number == "none" else int(number)}


@click.command()
@click.option("--set", "submitter", metavar="NAME", help="The submitter to change, or '*' for the default.")
@click.option("--weight", metavar="N", help="Scheduling weight relative to other submitters. Default: 10.")
@click.option("--items", metavar="N", help="The submitter's maximum of unfinished items; more are refused.")
@click.option("--leases", metavar="N", help="The submitter's maximum of running items; more wait.")
@cluster_command
async def shares(target: Target, submitter: str | None, **parts: str | None) -> int:
    """Show or set each submitter's weight and quotas.

    The value "none" removes a setting.

    \b
    Examples:
      ringraft work shares --set submitter:alice --weight 20 --leases 8
    """
    given = {name: _number(name, word) for name, word in parts.items() if word is not None}
    if bool(given) != (submitter is not None):
        raise click.UsageError("give --set NAME together with --weight, --items or --leases")
    async with target.client() as client:
        if submitter is not None:
            await client.post("/work/shares", {"shares": [{"submitter": submitter, **given}]})
        found = await client.get("/work/shares", params={"consistency": "linearizable"})
    if target.as_json:
        print_json(found)
        return ExitCode.OK
    rows = [
        (
            one["submitter"],
            one["weight"],
            one["items"],
            _limit_text(one["items_max"]),
            one["leases"],
            _limit_text(one["leases_max"]),
        )
        for one in found["items"]
    ]
    usual = found["default"]
    rows.append(
        ("(default)", usual["weight"], "", _limit_text(usual["items_max"]), "", _limit_text(usual["leases_max"]))
    )
    print_table(("SUBMITTER", "WEIGHT#", "ITEMS#", "MAX ITEMS#", "LEASES#", "MAX LEASES#"), rows)
    return ExitCode.OK


def _number(name: str, word: str) -> int | None:
    if not (word == "none" or (word.isascii() and word.isdigit())):
        raise click.UsageError(f"--{name} {word!r}: expected a number or none")
    return None if word == "none" else int(word)


def _limit_text(value: int | None) -> str | int:
    return "none" if value is None else value


@click.command()
@cluster_command
@watchable
async def quarantine(target: Target) -> int:
    """List the game variants whose items fail repeatedly.

    A variant is quarantined (STATE held) after several items in a row failed soon after their start. Its items are not
    started until you run "work unquarantine". A suspected variant has too few failures for that, and still runs.

    \b
    Examples:
      ringraft work quarantine
    """
    async with target.client() as client:
        found = await client.get("/work/quarantine")
    if target.as_json:
        print_json(found)
        return ExitCode.OK
    rows = [
        (
            *(one["work_type"], one["config"], "held" if one["is_held"] else "suspected", ago(one["since"])),
            *(one["failures"], ", ".join(one["nodes"]), one["error"]),
        )
        for one in found["items"]
    ]
    columns = ("TYPE", "!CONFIG", "STATE", "?SINCE", "FAILURES#", "?NODES", "ERROR~")
    print_table(columns, rows, empty="no game variant is quarantined for repeated failures")
    return ExitCode.OK


@click.command()
@click.argument("work_type", shell_complete=completion.work_types)
@click.argument("config")
@cluster_command
async def unquarantine(target: Target, work_type: str, config: str) -> int:
    """Resume a game variant that was quarantined after failures.

    \b
    Examples:
      ringraft work unquarantine selfplay hex8_2p
    """
    async with target.client() as client:
        answer = await client.post("/work/quarantine/lift", {"work_type": work_type, "config": config})
    if target.as_json:
        print_json(answer)
    else:
        echo_err(f"{answer['work_type']}/{answer['config']} is no longer in quarantine")
    return ExitCode.OK
