"""``ringraft work pause | resume | weights``: what a user says about work that waits."""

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
    """Hold a work type back: nothing of it is granted until it is resumed; what runs goes on."""
    return await _hold_back(target, work_type, "pause")


@click.command()
@click.argument("work_type", shell_complete=completion.work_types)
@cluster_command
async def resume(target: Target, work_type: str) -> int:
    """Grant a work type again."""
    return await _hold_back(target, work_type, "resume")


async def _hold_back(target: Target, work_type: str, verb: str) -> int:
    async with target.client() as client:
        told = await client.post(f"/work/types/{work_type}/{verb}")
    if target.as_json:
        print_json(told)
    else:
        echo_err(f"{told['work_type']} is {told['status']}")
    return ExitCode.OK


@click.command()
@click.option("--type", "types", multiple=True, metavar="TYPE=WEIGHT", help="Of a work type; may be repeated.")
@click.option("--config", "configs", multiple=True, metavar="CONFIG=WEIGHT", help="Of a config such as hex8_2p.")
@cluster_command
async def weights(target: Target, types: tuple[str, ...], configs: tuple[str, ...]) -> int:
    """Show how grants are shared between classes, or change it. A WEIGHT is 1 to 100; 10 is the usual one."""
    body = {"types": dict(map(_weight, types)), "configs": dict(map(_weight, configs))}
    async with target.client() as client:
        if types or configs:
            await client.post("/work/weights", body)
        # What is shown after a change must have the change.
        found = await client.get("/work/weights", params={"consistency": "linearizable"})
    if target.as_json:
        print_json(found)
        return ExitCode.OK
    rows = [(of, name, weight) for of in ("types", "configs") for name, weight in found[of].items()]
    print_table(("OF", "NAME", "WEIGHT#"), rows)
    echo_err(f"everything else has {found['default']}")
    return ExitCode.OK


def _weight(word: str) -> tuple[str, int]:
    name, _, number = word.rpartition("=")
    if not name or not number.isascii() or not number.isdigit():
        raise click.UsageError(f"{word!r}: write a weight as NAME=NUMBER")
    return name, int(number)


@click.command()
@click.option("--set", "said", multiple=True, metavar="TYPE=LIMIT", help="Items held at once; `none` for no limit.")
@click.option("--node", help="Of this node; of each one without a limit of its own when left out.")
@cluster_command
async def limits(target: Target, said: tuple[str, ...], node: str | None) -> int:
    """Show how many items of a type a node may hold at once, or change it: ``limits --set selfplay=4``."""
    body = {"limits": [{"node_id": node, **_limit(word)} for word in said]}
    async with target.client() as client:
        if said:
            await client.post("/work/limits", body)
        # What is shown after a change must have the change.
        found = await client.get("/work/limits", params={"consistency": "linearizable"})
    if target.as_json:
        print_json(found)
        return ExitCode.OK
    rows = []
    for one in found["items"]:
        held = ", ".join(f"{name} {count}" for name, count in one["held"].items() if count)
        rows.append((one["node_id"] or "every node", one["work_type"], one["limit"], held))
    print_table(("NODE", "TYPE", "LIMIT#", "HELD"), rows)
    return ExitCode.OK


def _limit(word: str) -> dict[str, str | int | None]:
    name, _, number = word.rpartition("=")
    if not name or not (number == "none" or (number.isascii() and number.isdigit())):
        raise click.UsageError(f"{word!r}: write a limit as TYPE=NUMBER, or TYPE=none")
    return {"work_type": name, "limit": None if number == "none" else int(number)}


@click.command()
@click.option("--set", "submitter", metavar="NAME", help="Whose: such as submitter:alice, or '*' for everybody else.")
@click.option("--weight", metavar="N", help="Share of the grants beside others; 10 is usual.")
@click.option("--items", metavar="N", help="Live items at once; more are refused.")
@click.option("--leases", metavar="N", help="Items leased at once; more wait.")
@cluster_command
async def shares(target: Target, submitter: str | None, **parts: str | None) -> int:
    """Show what each submitter has and may have, or change it: ``shares --set submitter:alice --weight 20``.

    ``none`` takes a value back.
    """
    said = {name: _number(name, word) for name, word in parts.items() if word is not None}
    if bool(said) != (submitter is not None):
        raise click.UsageError("give --set NAME together with --weight, --items or --leases")
    async with target.client() as client:
        if submitter is not None:
            await client.post("/work/shares", {"shares": [{"submitter": submitter, **said}]})
        found = await client.get("/work/shares", params={"consistency": "linearizable"})
    if target.as_json:
        print_json(found)
        return ExitCode.OK
    rows = [
        (
            one["submitter"],
            one["weight"],
            one["items"],
            _most(one["items_max"]),
            one["leases"],
            _most(one["leases_max"]),
        )
        for one in found["items"]
    ]
    usual = found["default"]
    rows.append(("everybody else", usual["weight"], "", _most(usual["items_max"]), "", _most(usual["leases_max"])))
    print_table(("SUBMITTER", "WEIGHT#", "ITEMS#", "AT MOST#", "LEASES#", "AT MOST#"), rows)
    return ExitCode.OK


def _number(name: str, word: str) -> int | None:
    if not (word == "none" or (word.isascii() and word.isdigit())):
        raise click.UsageError(f"--{name} {word!r}: write a number, or none")
    return None if word == "none" else int(word)


def _most(value: int | None) -> str | int:
    return "any" if value is None else value


@click.command()
@cluster_command
@watchable
async def quarantine(target: Target) -> int:
    """List the configs that fail fast: in quarantine, or suspected."""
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
    print_table(("TYPE", "CONFIG", "STATE", "SINCE", "FAILURES#", "NODES", "ERROR"), rows)
    return ExitCode.OK


@click.command()
@click.argument("work_type", shell_complete=completion.work_types)
@click.argument("config")
@cluster_command
async def lift(target: Target, work_type: str, config: str) -> int:
    """Grant a config again that is in quarantine: ``ringraft work lift selfplay hex8_2p``."""
    async with target.client() as client:
        told = await client.post("/work/quarantine/lift", {"work_type": work_type, "config": config})
    if target.as_json:
        print_json(told)
    else:
        echo_err(f"{told['work_type']}/{told['config']} is granted again")
    return ExitCode.OK
