"""``ringraft config``: what a node started here would be told, and by whom; and the cluster's own limits."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import click

from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.output import clip, echo_err, print_json, with_output_options
from ringraft.cli.support.settings import overrides
from ringraft.cli.support.tables import print_table
from ringraft.config import ConfigError, default_files, load_settings
from ringraft.settings.convert import Fault, convert
from ringraft.settings.limits import LIMIT_OF

VALUE_CHARS_MAX = 60
"""One list of machines would push where values came from out of sight."""


@click.group()
def config() -> None:
    """Look at settings, and change the cluster's limits."""


@config.command("show")
@click.option("--config", "config_files", multiple=True, type=click.Path(path_type=Path), help="Settings file.")
@click.option("--set", "assignments", multiple=True, metavar="KEY=VALUE", help="A setting on top.")
@click.option("--changed", is_flag=True, help="Only what is not default.")
@with_output_options
def show(config_files: tuple[Path, ...], assignments: tuple[str, ...], changed: bool, as_json: bool) -> None:
    """Every setting with its value and where that came from; secrets stay hidden. --json has long values whole."""
    settings = load_settings(overrides({}, assignments, {}), files=config_files or default_files())
    for warning in settings.warnings:
        echo_err(f"warning: {warning}")
    rows: list[tuple[str, Any, str]] = [
        (f"{section}.{name}", value, settings.origin(f"{section}.{name}"))
        for section, values in settings.to_public().items()
        for name, value in values.items()
    ]
    rows = [row for row in rows if not changed or row[2] != "default"]
    if as_json:
        print_json({key: {"value": value, "origin": origin} for key, value, origin in rows})
    else:
        told = (
            (key, None if value is None else clip(str(value), VALUE_CHARS_MAX), origin) for key, value, origin in rows
        )
        print_table(("KEY", "VALUE", "ORIGIN"), told)


@config.command("validate")
@click.argument("config_files", nargs=-1, type=click.Path(path_type=Path))
def validate(config_files: tuple[Path, ...]) -> int:
    """Say everything that is wrong with settings files. Exit 0: nothing is, 1: something, 255: cannot be read."""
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
async def change(target: Target, assignments: tuple[str, ...]) -> int:
    """Change cluster-wide limits while the cluster runs, all that are named or none: queue.retention_s=7200."""
    async with target.client() as client:
        told = await client.post("/admin/config", dict(map(_limit, assignments)), key=client.new_key())
    if target.as_json:
        print_json(told)
    else:
        echo_err("\n".join(f"{key} is {value}" for key, value in told.items() if key != "status"))
    return ExitCode.OK


def _limit(assignment: str) -> tuple[str, Any]:
    key, is_there, text = assignment.partition("=")
    if not is_there:
        raise click.BadParameter(f"{assignment!r} has no =; write KEY=VALUE")
    if key not in LIMIT_OF:
        raise click.BadParameter(f"{key} is no cluster-wide limit; config/defaults.yaml marks them")
    try:
        return key, convert(key, text, text=True)
    except Fault as fault:
        raise click.BadParameter(f"{key} {fault}") from None
