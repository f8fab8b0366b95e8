"""``ringraft tls``: creates the cluster's certificate authority and the nodes' certificates."""

from __future__ import annotations

import os
import secrets
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from ringraft.cli.support.exits import CommandFailed, ExitCode, require_path
from ringraft.cli.support.output import echo_err, render, with_output_options
from ringraft.cli.support.tables import print_table

if TYPE_CHECKING:
    from ringraft.tls.authority import Authority, Description

DIRECTORY = Path("tls")
CA_FILE = "ca.pem"
CA_KEY_FILE = "ca.key"
AUTHORITY_DAYS, NODE_DAYS = 3650, 365
"""The defaults of ``--days``. They are copied from ``ringraft.tls``, which is too slow to import for ``--help``."""

Command = Callable[..., Any]


def _options(lasts_days: int) -> Callable[[Command], Command]:
    """Return a decorator that adds the options ``--dir`` and ``--days``."""
    where = click.option("--dir", "directory", type=click.Path(path_type=Path), default=DIRECTORY, show_default=True,
                         metavar="DIR", help="Directory of the CA and the certificates.")  # fmt: skip
    how_long = click.option(
        "--days",
        type=click.FloatRange(0, 36500, min_open=True),
        default=lasts_days,
        show_default=True,
        help="Days of validity.",
    )
    return lambda function: where(how_long(function))


@click.group()
def tls() -> None:
    """Create and inspect TLS certificates.

    With a certificate for each node, all traffic on its port is encrypted, and nodes authenticate each other.

    \b
    Examples:
      ringraft tls ca
      ringraft tls cert gpu-1 --host 10.0.0.1
    """


@tls.command()
@_options(AUTHORITY_DAYS)
def ca(directory: Path, days: float) -> int:
    """Create the cluster's certificate authority.

    Every node and client needs ca.pem. Keep ca.key private.

    \b
    Examples:
      ringraft tls ca --dir tls
    """
    from ringraft.tls.authority import make_authority

    for path in (directory / CA_KEY_FILE, directory / CA_FILE):
        if os.path.lexists(path):
            message = f"{path} already exists and was not changed; use another --dir for a new CA"
            raise CommandFailed(ExitCode.USAGE, message)
    directory.mkdir(parents=True, exist_ok=True, mode=0o700)
    made = make_authority(f"ringraft {secrets.token_hex(4)}", days=days)
    _write_file(directory / CA_KEY_FILE, made.key, is_secret=True)
    _write_file(directory / CA_FILE, made.certificate, is_secret=False)
    echo_err(f"copy {directory / CA_FILE} to every node and client; keep {directory / CA_KEY_FILE} private")
    return ExitCode.OK


@tls.command()
@click.argument("node_id")
@click.option("--host", "hosts", multiple=True, metavar="HOST",
              help="A name or address of the node. Repeatable.")  # fmt: skip
@click.option("--worker", "is_worker", is_flag=True, help="Issue a worker certificate, which a voter cannot use.")
@click.option("--replace", is_flag=True, help="Overwrite an existing certificate. The node reloads it.")
@_options(NODE_DAYS)
def cert(node_id: str, hosts: tuple[str, ...], is_worker: bool, replace: bool, directory: Path, days: float) -> int:
    """Issue a certificate and key for a node.

    \b
    Examples:
      ringraft tls cert gpu-1 --host 10.0.0.1 --worker
    """
    from ringraft.settings.convert import Fault, convert
    from ringraft.tls.authority import check_host
    from ringraft.tls.names import is_valid_in_certificate, names_authority_files

    try:
        convert("node.node_id", node_id, text=True)
        for host in hosts:
            check_host(host)
    except (Fault, ValueError) as fault:
        raise CommandFailed(ExitCode.USAGE, f"{node_id}: {fault}") from None
    if not is_valid_in_certificate(node_id):
        raise CommandFailed(ExitCode.USAGE, f"{node_id} is not a valid TLS name: it has an empty part between dots")
    if names_authority_files(node_id):
        raise CommandFailed(ExitCode.USAGE, f"{node_id} would replace {CA_FILE} and {CA_KEY_FILE}; use another node id")
    made = read_authority(directory).issue(node_id, hosts, is_voter=not is_worker, days=days)
    certificate, key = directory / f"{node_id}.pem", directory / f"{node_id}.key"
    _write_file(key, made.key, is_secret=True, replaces=replace)
    _write_file(certificate, made.certificate, is_secret=False, replaces=replace)
    echo_err(f"for {node_id}: tls.cert_file {certificate}, tls.key_file {key}, tls.ca_file {directory / CA_FILE}")
    return ExitCode.OK


@tls.command()
@click.argument("files", nargs=-1, type=click.Path(path_type=Path))
@with_output_options
def show(files: tuple[Path, ...]) -> int:
    """Show the owner, hosts and expiry of certificates.

    The default is tls/*.pem. Exit 1 if a certificate has expired.

    \b
    Examples:
      ringraft tls show tls/gpu-1.pem
    """
    from ringraft.tls.authority import LOCAL_NAMES, describe

    certificates: list[tuple[str, Description]] = []
    for path in files or sorted(DIRECTORY.glob("*.pem")):
        require_path(path)
        try:
            certificates += [(str(path), description) for description in describe(path.read_bytes())]
        except (OSError, ValueError) as fault:
            raise CommandFailed(ExitCode.USAGE, f"{path} contains no certificate: {fault}") from None
    rows = []
    for file, description in certificates:
        hosts = ", ".join(host for host in description["hosts"] if host not in LOCAL_NAMES)
        subject = description["node_id"] or description["name"]
        rows.append((file, subject, description["role"], f"{description['days_left']:g}", hosts or None))
    render(
        [{"file": file, **description} for file, description in certificates],
        lambda _: print_table(
            ("FILE", "SUBJECT", "ROLE", "!DAYS LEFT#", "HOSTS~"), rows, empty="no certificates in tls/"
        ),
    )
    return ExitCode.ERROR if any(description["days_left"] <= 0 for _, description in certificates) else ExitCode.OK


def read_authority(directory: Path) -> Authority:
    """Load the CA from ``directory``. Raises CommandFailed."""
    from ringraft.tls.authority import Authority, InvalidAuthority, KeyPair

    try:
        found = KeyPair((directory / CA_FILE).read_bytes(), (directory / CA_KEY_FILE).read_bytes())
        return Authority(found)
    except FileNotFoundError as fault:
        has_part = (directory / CA_FILE).exists() or (directory / CA_KEY_FILE).exists()
        fix = "put it back to issue certificates" if has_part else "create the CA with: ringraft tls ca"
        raise CommandFailed(ExitCode.USAGE, f"{fault.filename} is missing; {fix}") from None
    except (OSError, InvalidAuthority) as fault:
        raise CommandFailed(ExitCode.USAGE, f"the CA in {directory} cannot be used: {fault}") from None


def _write_file(path: Path, content: bytes, *, is_secret: bool, replaces: bool = False) -> None:
    """Write a file. An existing file is overwritten only with ``replaces``. Raises CommandFailed."""
    from ringraft.tls.authority import write

    if path.exists() and not replaces:
        raise CommandFailed(
            ExitCode.USAGE, f"{path} already exists and was not changed; pass --replace to overwrite it"
        )
    try:
        write(path, content, is_secret=is_secret)
    except OSError as fault:
        raise CommandFailed(ExitCode.ERROR, f"{path} cannot be written: {fault.strerror}") from None
