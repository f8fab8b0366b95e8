"""``ringraft context``: saves cluster addresses and credential paths under a name."""

from __future__ import annotations

from dataclasses import asdict, replace
from pathlib import Path

import click

from ringraft.cli.support import contexts
from ringraft.cli.support.connect import credentials_in
from ringraft.cli.support.contexts import NAME, Contexts, NamedCluster
from ringraft.cli.support.exits import ExitCode
from ringraft.cli.support.output import echo_err, render, with_output_options
from ringraft.cli.support.tables import print_table


def known_contexts(_context: click.Context, _parameter: click.Parameter, incomplete: str) -> list[str]:
    """Return the saved context names that start with ``incomplete``, for shell completion."""
    return [name for name in contexts.read().clusters if name.startswith(incomplete)]


@click.group()
def context() -> None:
    """Save cluster addresses and credentials under a name.

    Commands use the current context unless --context, --addr or RINGRAFT_ADDR is given.

    \b
    Examples:
      ringraft context add lab --addr gpu-1:8770,gpu-2:8770 --token-file token
    """


@context.command()
@click.argument("name")
@click.option("--addr", required=True, metavar="HOST:PORT,…", help="The cluster's nodes.")
@click.option("--token-file", type=click.Path(path_type=Path, dir_okay=False), metavar="FILE",
              help="File with the API token. Only its path is saved.")  # fmt: skip
@click.option("--ca-file", type=click.Path(path_type=Path, dir_okay=False), metavar="FILE",
              help="CA certificate to verify the nodes with.")  # fmt: skip
def add(name: str, addr: str, token_file: Path | None, ca_file: Path | None) -> int:
    """Add or replace a context.

    The first context becomes the current one.

    \b
    Examples:
      ringraft context add lab --addr gpu-1:8770 --token-file token
    """
    from ringraft.client import base_url

    if not NAME.fullmatch(name):
        raise click.UsageError(f"invalid context name {name!r}; use up to 64 letters, digits, dots, _ and -")
    try:
        for address in addr.split(","):
            base_url(address.strip())
    except ValueError as error:
        raise click.UsageError(f"--addr: {error}") from None
    if token_file is not None and token_file.expanduser().is_file():
        credentials_in("--token-file", token_file.expanduser())
    for option, file in (("--token-file", token_file), ("--ca-file", ca_file)):
        if file is not None and not file.expanduser().exists():
            echo_err(f"warning: {option} {file} is missing; create it before you use this context")
    files = (None if file is None else str(file.expanduser().absolute()) for file in (token_file, ca_file))
    cluster = NamedCluster(addr, *files)
    known = contexts.read()
    contexts.write(Contexts({**known.clusters, name: cluster}, known.current or name))
    echo_err(f"saved {name} ({addr})" + ("" if known.current else " as the current context"))
    return ExitCode.OK


@context.command()
@click.argument("name", shell_complete=known_contexts)
def use(name: str) -> int:
    """Make a context the current one.

    \b
    Examples:
      ringraft context use lab
    """
    known = contexts.read()
    known.named(name)
    contexts.write(replace(known, current=name))
    echo_err(f"the current context is {name}")
    return ExitCode.OK


@context.command()
@click.argument("name", shell_complete=known_contexts)
def remove(name: str) -> int:
    """Delete a context.

    The cluster and the token file are not affected.

    \b
    Examples:
      ringraft context remove lab
    """
    known = contexts.read()
    known.named(name)
    left = {other: cluster for other, cluster in known.clusters.items() if other != name}
    contexts.write(Contexts(left, None if known.current == name else known.current))
    echo_err(f"removed {name}" + ("; there is no current context now" if known.current == name else ""))
    return ExitCode.OK


@context.command("list")
@with_output_options
def list_contexts() -> None:
    """List the contexts.

    \b
    Examples:
      ringraft context list
    """
    saved = contexts.read()
    clusters = [{"name": name, **asdict(cluster)} for name, cluster in saved.clusters.items()]
    rows = [
        (name, "*" if name == saved.current else "", cluster.addr, cluster.token_file, cluster.ca_file)
        for name, cluster in saved.clusters.items()
    ]
    columns = ("NAME", "!CURRENT", "ADDRESSES~", "TOKEN FILE~", "CA FILE~")
    render({"current": saved.current, "items": clusters}, lambda _: print_table(columns, rows, empty="no contexts"))
