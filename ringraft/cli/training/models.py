"""``ringraft model``: the best model of each config, and saying which one plays."""

from __future__ import annotations

import click

from ringraft.cli.support import completion
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import ExitCode
from ringraft.cli.support.output import ago, print_json, say
from ringraft.cli.support.request import Rows, reads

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

model.add_command(reads("list", "/models", "Show the best model of each config.", BEST))
model.add_command(reads("show", "/models/{config}", "Show that of one config, such as hex8_2p."))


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
        say(f"{done['config']}: {'no model' if sha256 == NONE else sha256} plays from now on")
    return ExitCode.OK
