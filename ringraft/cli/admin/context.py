"""``ringraft context``: clusters by name."""

from __future__ import annotations

from dataclasses import asdict, replace
from pathlib import Path

import click

from ringraft.cli.support import contexts
from ringraft.cli.support.connect import credentials_in
from ringraft.cli.support.contexts import NAME, Contexts, NamedCluster
from ringraft.cli.support.exits import ExitCode
from ringraft.cli.support.output import echo_err, print_json, with_output_options
from ringraft.cli.support.tables import print_table
from ringraft.client import base_url


def known_contexts(_context: click.Context, _parameter: click.Parameter, incomplete: str) -> list[str]:
    """For completion."""
    return [name for name in contexts.read().clusters if name.startswith(incomplete)]


@click.group()
def context() -> None:
    """Clusters by name: ``ringraft --context NAME`` is not needed for the one in use.

    --addr and RINGRAFT_ADDR go before the context in use.
    """


@context.command()
@click.argument("name")
@click.option("--addr", required=True, metavar="HOST:PORT,…", help="Its nodes.")
@click.option("--token-file", type=click.Path(path_type=Path, dir_okay=False), metavar="FILE",
              help="File with the credential to show them; the path is kept, not the credential.")  # fmt: skip
@click.option("--ca-file", type=click.Path(path_type=Path, dir_okay=False), metavar="FILE",
              help="The authority of its nodes' certificates.")  # fmt: skip
def add(name: str, addr: str, token_file: Path | None, ca_file: Path | None) -> int:
    """Name a cluster, or say anew where it is. The first one is in use at once."""
    if not NAME.fullmatch(name):
        raise click.UsageError(f"{name!r}: a name has letters, digits, . _ and -, at most 64")
    try:
        for address in addr.split(","):
            base_url(address.strip())
    except ValueError as error:
        raise click.UsageError(f"--addr: {error}") from None
    if token_file is not None and token_file.expanduser().is_file():
        credentials_in("--token-file", token_file.expanduser())
    files = (None if file is None else str(file.expanduser().absolute()) for file in (token_file, ca_file))
    cluster = NamedCluster(addr, *files)
    known = contexts.read()
    contexts.write(Contexts({**known.clusters, name: cluster}, known.current or name))
    echo_err(f"{name} is {addr}" + ("" if known.current else ", and in use"))
    return ExitCode.OK


@context.command()
@click.argument("name", shell_complete=known_contexts)
def use(name: str) -> int:
    """Ask this cluster from now on."""
    known = contexts.read()
    known.named(name)
    contexts.write(replace(known, current=name))
    echo_err(f"{name} is in use")
    return ExitCode.OK


@context.command()
@click.argument("name", shell_complete=known_contexts)
def remove(name: str) -> int:
    """Forget a name. The cluster and the credential's file stay as they are."""
    known = contexts.read()
    known.named(name)
    left = {other: cluster for other, cluster in known.clusters.items() if other != name}
    contexts.write(Contexts(left, None if known.current == name else known.current))
    echo_err(f"{name} is forgotten" + (", and none is in use" if known.current == name else ""))
    return ExitCode.OK


@context.command("list")
@with_output_options
def list_contexts(as_json: bool) -> int:
    """Show the names."""
    known = contexts.read()
    if as_json:
        clusters = [{"name": name, **asdict(cluster)} for name, cluster in known.clusters.items()]
        print_json({"current": known.current, "items": clusters})
        return ExitCode.OK
    rows = [
        ("*" if name == known.current else "", name, cluster.addr, cluster.token_file, cluster.ca_file)
        for name, cluster in known.clusters.items()
    ]
    print_table(("USE", "NAME", "ADDRESSES", "TOKEN FILE", "CA FILE"), rows)
    return ExitCode.OK
