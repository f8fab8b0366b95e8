"""``ringraft secret``: the credentials that the cluster stores for programs."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import TYPE_CHECKING

import click

from ringraft.base import secret_values
from ringraft.cli.support.confirmation import Loss, announce, read_loss
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.output import ago, render
from ringraft.cli.support.reasons import warn
from ringraft.cli.support.request import Commands, Rows, listed
from ringraft.client.secrets import Secrets

if TYPE_CHECKING:
    from ringraft.client import Client

ROWS = Rows(
    "items",
    {
        "NAME": "name",
        "SET": lambda row: ago(row["set_at"]),
        "BY": "by",
        "!POOLS~": lambda row: ",".join(row["pools"]),
        "!WORKERS~": lambda row: ",".join(row["workers"]),
    },
    empty="no secrets; store one with: ringraft secret set NAME",
)


@click.group()
def secret() -> None:
    """Store API keys for jobs and games.

    \b
    Examples:
      ringraft secret set WANDB_API_KEY
      ringraft secret list
    """


@secret.command("set", context_settings={"allow_extra_args": True})
@click.argument("name")
@click.option("--from-file", type=click.Path(path_type=Path), metavar="FILE", help="File that contains only the value.")
@cluster_command
async def set_secret(target: Target, name: str, from_file: Path | None) -> None:
    """Store a secret, or replace its value.

    The value is asked for, or read from standard input. Jobs get it with "ringraft run --secret NAME", on the pools and
    workers that list it in worker.allow_secrets. Every developer can use it. A name that controls how programs run,
    such as PATH, LD_PRELOAD or PYTHONPATH, is refused.

    \b
    Examples:
      ringraft secret set WANDB_API_KEY
      ringraft secret set HF_TOKEN --from-file token.txt
    """
    if "=" in name or click.get_current_context().args:
        raise click.UsageError("give only the name; type or pipe the value, which keeps it out of the shell's history")
    try:
        secret_values.check_name(name)
    except ValueError as error:
        raise CommandFailed(ExitCode.USAGE, str(error)) from None
    value, secrets = _read_value(name, from_file), Secrets(target.client)
    if any(row["name"] == name for row in await secrets.all()):
        await announce(lambda: _loss(target.client, name))
    changed = await secrets.set(name, value)
    warn(changed["warnings"])
    render(changed, f"{name} is {changed['status']}")


def _read_value(name: str, path: Path | None) -> str:
    source = "standard input" if path is None else f"--from-file {path}"
    try:
        if path is not None:
            value = secret_values.read(path)
        elif sys.stdin.isatty():
            value = secret_values.parse(click.prompt(f"{name} (not shown)", hide_input=True, err=True).encode())
        else:
            value = secret_values.parse(sys.stdin.buffer.read(secret_values.BYTES_MAX + 1))
    except ValueError as error:
        raise CommandFailed(ExitCode.USAGE, f"{source} {error}") from None
    if any(line.removeprefix("export ").startswith(f"{name}=") for line in value.splitlines()):
        raise CommandFailed(ExitCode.USAGE, f"{source} has a line {name}=…; give only the value")
    return value


async def _loss(client: Client, name: str) -> Loss:
    rows = [row for row in await Secrets(client).all() if row["name"] == name]
    return await read_loss(client, *(f"the value of {name}, set by {row['by']} {ago(row['set_at'])}" for row in rows))


commands = Commands(Secrets, secret)
commands.read(
    "list",
    listed(Secrets.all, is_paged=False),
    "List the secrets, and the machines that may get them.",
    ROWS,
    example="secret list",
)
commands.write(
    "remove",
    Secrets.remove,
    "Remove a secret.\n\nRunning programs keep it. Other items that name it wait.",
    "{name} is removed",
    example="secret remove WANDB_API_KEY",
    options=[click.argument("name")],
    loss=_loss,
)
