"""``ringraft model``: the best model of each config, and saying which one plays."""

from __future__ import annotations

import click

from ringraft.cli.support import completion
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.output import ago, echo_err, print_json
from ringraft.cli.support.request import Rows, get_command
from ringraft.cli.support.tables import print_table

NONE = "none"


@click.group()
def model() -> None:
    """The best model of each config: campaigns play with it, trainings by rule go on from it."""


BEST = Rows(
    "items",
    {
        "CONFIG": "config",
        "MODEL": lambda row: row["model"] or NONE,
        "PROMOTED": lambda row: ago(row["promoted_at"]),
        "BY": "promoted_by",
        "PROMOTIONS#": "promotions",
        "NODES#": lambda row: len(row.get("nodes", ())),
        "NEWEST GAMES": lambda row: ago(row["games_at"]),
    },
)

model.add_command(get_command("list", "/models", "Show the best model of each config.", BEST))
model.add_command(get_command("show", "/models/{config}", "Show that of one config, such as hex8_2p."))


@model.command()
@click.argument("config", shell_complete=completion.configs)
@click.argument("sha256", metavar="SHA256|none")
@cluster_command
async def promote(target: Target, config: str, sha256: str) -> int:
    """Say which model plays from now on, whatever was judged: to go back to an earlier one, for instance."""
    body = {"config": config, "model": None if sha256 == NONE else sha256}
    async with target.client() as client:
        done = await client.post("/models", body, key=client.new_key())
    if target.as_json:
        print_json(done)
    else:
        echo_err(f"{done['config']}: {'no model' if sha256 == NONE else sha256} plays from now on")
    return ExitCode.OK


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
    print_table(("config", "weight#", *(f"{name}#" for name in names), "points#"), rows)
    if not rows:
        echo_err(
            f"nothing that has a config waits, runs or is wanted by a campaign: each config has {found['default']}"
        )
    return ExitCode.OK


def _place(text: str) -> tuple[str, float | None]:
    name, equals, value = text.partition("=")
    try:
        return name, None if equals and value == "none" else float(value)
    except ValueError:
        raise CommandFailed(ExitCode.USAGE, f"{text} is not CONFIG=0..1, such as hex8_2p=0.9") from None
