"""``ringraft work pause | resume | weights``: what a user says about work that waits."""

from __future__ import annotations

import click

from ringraft.cli.support import completion
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import ExitCode
from ringraft.cli.support.output import data_console, print_json, say, table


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
        say(f"{told['work_type']} is {told['status']}")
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
    data_console().print(table(("OF", "NAME", "WEIGHT#"), rows))
    say(f"everything else has {found['default']}")
    return ExitCode.OK


def _weight(word: str) -> tuple[str, int]:
    name, _, number = word.rpartition("=")
    if not name or not number.isascii() or not number.isdigit():
        raise click.UsageError(f"{word!r}: write a weight as NAME=NUMBER")
    return name, int(number)
