"""``ringraft config``: shows and validates this machine's settings, and changes cluster-wide limits."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import click

from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import CommandFailed, ExitCode, require_path
from ringraft.cli.support.output import (
    clip,
    echo_err,
    render,
    wants_everything,
    with_output_options,
)
from ringraft.cli.support.settings import overrides
from ringraft.cli.support.tables import print_table
from ringraft.client.admin import Admin

VALUE_CHARS_MAX = 60
"""The longest value that ``config show`` prints.

Unlike other tables, this one is also shortened in files and pipes, where one long list would pad every row.
"""


@click.group()
def config() -> None:
    """Show, validate and change settings.

    \b
    Examples:
      ringraft config show --changed
    """


@config.command("show")
@click.option(
    "--config", "config_files", multiple=True, type=click.Path(path_type=Path), help="Settings file. Repeatable."
)
@click.option("--set", "assignments", multiple=True, metavar="KEY=VALUE", help="Override a setting. Repeatable.")
@click.option("--changed", is_flag=True, help="Only settings that differ from the default.")
@with_output_options
def show(config_files: tuple[Path, ...], assignments: tuple[str, ...], changed: bool) -> None:
    """Show the settings that a node started here would have.

    Each value is shown with its origin. Secrets are hidden. For a running node, use "node config".

    \b
    Examples:
      ringraft config show --changed
    """
    from ringraft.config import default_files, load_settings

    settings = load_settings(overrides({}, assignments, {}), files=config_files or default_files())
    for warning in settings.warnings:
        echo_err(f"warning: {warning}")
    rows: list[tuple[str, Any, str]] = [
        (f"{section}.{name}", value, settings.origin(f"{section}.{name}"))
        for section, values in settings.to_public().items()
        for name, value in values.items()
    ]
    rows = [row for row in rows if not changed or row[2] != "default"]
    render(
        {key: {"value": value, "origin": origin} for key, value, origin in rows},
        lambda _: print_table(
            ("KEY", "!VALUE~", "!ORIGIN~"), [(key, _cell(value), origin) for key, value, origin in rows]
        ),
    )


def _cell(value: Any) -> str | None:
    if value is None:
        return None
    return str(value) if wants_everything() else clip(str(value), VALUE_CHARS_MAX)


@config.command("validate")
@click.argument("config_files", nargs=-1, type=click.Path(path_type=Path))
def validate(config_files: tuple[Path, ...]) -> int:
    """Check settings files and report every error.

    Exit 0 if they are valid, 1 if not, and 255 if a file cannot be read.

    \b
    Examples:
      ringraft config validate ringraft.yaml
    """
    from ringraft.config import ConfigError, default_files, load_settings

    for path in config_files:
        require_path(path, code=ExitCode.CANNOT_TELL)
    if unread := [str(path) for path in config_files if not os.access(path, os.R_OK)]:
        raise CommandFailed(ExitCode.CANNOT_TELL, f"cannot read {', '.join(unread)}")
    try:
        settings = load_settings(files=config_files or default_files())
    except ConfigError as error:
        for fault in error.faults:
            echo_err(fault)
        return ExitCode.ERROR
    for warning in settings.warnings:
        echo_err(f"warning: {warning}")
    return ExitCode.OK


@config.command("set")
@click.argument("assignments", nargs=-1, required=True, metavar="KEY=VALUE…")
@cluster_command
async def change(target: Target, assignments: tuple[str, ...]) -> None:
    """Change cluster-wide limits while the cluster runs.

    The changes are applied together or not at all.

    \b
    Examples:
      ringraft config set queue.retention_s=7200
    """
    answer = await Admin(target.client).change_settings(dict(map(_limit, assignments)))
    render(answer, *(f"{key} is {value}" for key, value in answer.items() if key != "status"))


def _limit(assignment: str) -> tuple[str, Any]:
    from ringraft.settings.convert import Fault, convert
    from ringraft.settings.limits import LIMIT_OF

    key, is_there, text = assignment.partition("=")
    if not is_there:
        raise click.BadParameter(f"{assignment!r}: expected KEY=VALUE")
    if key not in LIMIT_OF:
        raise click.BadParameter(f'{key} is not a cluster-wide limit; "ringraft manual defaults.yaml" marks those')
    try:
        return key, convert(key, text, text=True)
    except Fault as fault:
        raise click.BadParameter(f"{key} {fault}") from None
