"""``ringraft priorities``: what the weights of configs are made of."""

from __future__ import annotations

import click

from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.output import data_console, print_json, say, table


@click.command()
@click.argument("places", nargs=-1, metavar="[CONFIG=0..1|none]…")
@cluster_command
async def priorities(target: Target, places: tuple[str, ...]) -> int:
    """Show each config's weight with the points of its factors, the heaviest first.

    With places it first says where configs stand in the curriculum: ``ringraft priorities hex8_2p=0.9``.
    """
    async with target.client() as client:
        if places:
            await client.post("/priorities", {"curriculum": dict(_place(each) for each in places)})
        found = await client.get("/priorities", params={"consistency": "leader"} if places else None)
    if target.as_json:
        print_json(found)
        return ExitCode.OK
    names = list(found["most"])
    rows = [
        (row["config"], f"{row['weight']}{' (given)' if row['is_overridden'] else ''}",
         *(f"{row['points'].get(name, 0)} of {found['most'][name]}" for name in names), row["total"])
        for row in found["items"]
    ]  # fmt: skip
    data_console().print(table(("config", "weight#", *(f"{name}#" for name in names), "points#"), rows))
    if not rows:
        say(f"nothing that has a config waits, runs or is wanted by a campaign: each config has {found['default']}")
    return ExitCode.OK


def _place(text: str) -> tuple[str, float | None]:
    name, equals, value = text.partition("=")
    try:
        return name, None if equals and value == "none" else float(value)
    except ValueError:
        raise CommandFailed(ExitCode.USAGE, f"{text} is not CONFIG=0..1, such as hex8_2p=0.9") from None
