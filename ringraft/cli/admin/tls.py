"""``ringraft tls``: the cluster's own certificate authority, and a certificate for each node."""

from __future__ import annotations

import secrets
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.output import echo_err, print_json, with_output_options
from ringraft.cli.support.tables import print_table
from ringraft.settings.convert import Fault, convert
from ringraft.tls.authority import (
    AUTHORITY_DAYS,
    HERE,
    NODE_DAYS,
    Authority,
    InvalidAuthority,
    KeyPair,
    check_host,
    describe,
    make_authority,
    write,
)
from ringraft.tls.names import is_nameable

DIRECTORY = Path("tls")
CA_FILE = "ca.pem"
CA_KEY_FILE = "ca.key"

Command = Callable[..., Any]


def options(lasts_days: int) -> Callable[[Command], Command]:
    """Where certificates are kept, and for how long they are good."""
    where = click.option("--dir", "directory", type=click.Path(path_type=Path), default=DIRECTORY, show_default=True,
                         metavar="DIR", help="Where the authority and its certificates are.")  # fmt: skip
    how_long = click.option(
        "--days", type=click.FloatRange(0, 36500, min_open=True), default=lasts_days, show_default=True
    )
    return lambda function: where(how_long(function))


@click.group()
def tls() -> None:
    """Certificates: with one for each node, everything on its port is encrypted and both sides are checked."""


@tls.command()
@options(AUTHORITY_DAYS)
def ca(directory: Path, days: float) -> int:
    """Make the cluster's certificate authority: ca.pem for everybody, ca.key for nobody but you."""
    directory.mkdir(parents=True, exist_ok=True, mode=0o700)
    made = make_authority(f"ringraft {secrets.token_hex(4)}", days=days)
    keep(directory / CA_KEY_FILE, made.key, is_secret=True)
    keep(directory / CA_FILE, made.certificate, is_secret=False)
    echo_err(
        f"{directory / CA_FILE} goes to every node and client; {directory / CA_KEY_FILE} makes nodes, keep it here"
    )
    return ExitCode.OK


@tls.command()
@click.argument("node_id")
@click.option("--host", "hosts", multiple=True, metavar="HOST",
              help="A name or address by which others reach it; again for more.")  # fmt: skip
@click.option("--worker", "is_worker", is_flag=True, help="For a node that may not vote.")
@click.option("--replace", is_flag=True, help="Put it in the place of an older one; the node reads it by itself.")
@options(NODE_DAYS)
def cert(node_id: str, hosts: tuple[str, ...], is_worker: bool, replace: bool, directory: Path, days: float) -> int:
    """Make the certificate of NODE_ID and its key."""
    try:
        convert("node.node_id", node_id, text=True)
        for host in hosts:
            check_host(host)
    except (Fault, ValueError) as fault:
        raise CommandFailed(ExitCode.USAGE, f"{node_id}: {fault}") from None
    if not is_nameable(node_id):
        raise CommandFailed(ExitCode.USAGE, f"{node_id} has an empty part between its dots; TLS takes no such name")
    made = read_authority(directory).issue(node_id, hosts, is_voter=not is_worker, days=days)
    certificate, key = directory / f"{node_id}.pem", directory / f"{node_id}.key"
    keep(key, made.key, is_secret=True, replaces=replace)
    keep(certificate, made.certificate, is_secret=False, replaces=replace)
    echo_err(f"for {node_id}: tls.cert_file {certificate}, tls.key_file {key}, tls.ca_file {directory / CA_FILE}")
    return ExitCode.OK


@tls.command()
@click.argument("files", nargs=-1, type=click.Path(path_type=Path))
@with_output_options
def show(files: tuple[Path, ...], as_json: bool) -> int:
    """Whose certificates are in FILES (tls/*.pem), for which hosts, and until when. Exit 1 when one has ended."""
    rows = []
    for path in files or sorted(DIRECTORY.glob("*.pem")):
        try:
            rows += [{"file": str(path), **found} for found in describe(path.read_bytes())]
        except (OSError, ValueError) as fault:
            raise CommandFailed(ExitCode.USAGE, f"{path} holds no certificate: {fault}") from None
    if as_json:
        print_json(rows)
    else:
        lines = [
            (
                row["file"], row["node_id"] or row["name"], row["role"], f"{row['days_left']:g}",
                ", ".join(host for host in row["hosts"] if host not in HERE) or None,
            )
            for row in rows
        ]  # fmt: skip
        print_table(("FILE", "OF", "ROLE", "DAYS LEFT#", "HOSTS"), lines)
    return ExitCode.ERROR if any(row["days_left"] <= 0 for row in rows) else ExitCode.OK


def read_authority(directory: Path) -> Authority:
    """The authority in ``directory``. Raises CommandFailed."""
    try:
        found = KeyPair((directory / CA_FILE).read_bytes(), (directory / CA_KEY_FILE).read_bytes())
        return Authority(found)
    except FileNotFoundError as fault:
        raise CommandFailed(
            ExitCode.USAGE, f"{fault.filename} is not there; make an authority with: ringraft tls ca"
        ) from None
    except (OSError, InvalidAuthority) as fault:
        raise CommandFailed(ExitCode.USAGE, f"the authority in {directory} cannot be used: {fault}") from None


def keep(path: Path, content: bytes, *, is_secret: bool, replaces: bool = False) -> None:
    """Write a file, over an old one only if it ``replaces`` that. Raises CommandFailed."""
    if path.exists() and not replaces:
        again = (
            "the authority of a cluster stays" if path.name == CA_KEY_FILE else "--replace puts another in its place"
        )
        raise CommandFailed(ExitCode.USAGE, f"{path} is there already, and was left alone: {again}")
    try:
        write(path, content, is_secret=is_secret)
    except OSError as fault:
        raise CommandFailed(ExitCode.ERROR, f"{path} cannot be written: {fault.strerror}") from None
