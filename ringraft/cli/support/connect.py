"""How a command finds the cluster: by ``--addr`` or a context, and the loop it runs in."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import wraps
from pathlib import Path
from ssl import SSLError
from typing import Any

import click
from click.core import ParameterSource

from ringraft.base.credentials import CredentialError, parse_value, read_credentials
from ringraft.cli.support import contexts
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.output import with_output_options
from ringraft.client import Client

DEFAULT_ADDRESS = "127.0.0.1:8770"
TIMEOUT_S = 10.0


@dataclass(frozen=True, slots=True)
class Target:
    """The cluster a command talks to, and whether it answers with a document."""

    addresses: tuple[str, ...]
    token: str | None
    ca_file: Path | None
    timeout_s: float
    as_json: bool = False

    @asynccontextmanager
    async def client(self) -> AsyncIterator[Client]:
        """A client, closed at the end."""
        try:
            client = Client(self.addresses, token=self.token, ca_file=self.ca_file, timeout_s=self.timeout_s)
        except OSError as error:
            why = "it holds no certificate" if isinstance(error, SSLError) else error.strerror
            raise CommandFailed(ExitCode.USAGE, f"--ca-file {self.ca_file} cannot be used: {why}") from None
        except ValueError as error:
            raise CommandFailed(ExitCode.USAGE, str(error)) from None
        async with client:
            yield client


OPTIONS = (
    click.option("--addr", envvar="RINGRAFT_ADDR", metavar="HOST:PORT,…",
                 help=f"Nodes to ask, in this order; any will do. Else the context in use, else {DEFAULT_ADDRESS}."),
    click.option("--context", metavar="NAME", help="A cluster by its name; see ringraft context."),
    click.option("--token-file", envvar="RINGRAFT_TOKEN_FILE", type=click.Path(path_type=Path), metavar="FILE",
                 help="File with the credential to show."),
    click.option("--token", envvar="RINGRAFT_TOKEN", hidden=True),
    click.option("--ca-file", envvar="RINGRAFT_CA_FILE", type=click.Path(path_type=Path), metavar="FILE",
                 help="The authority of the nodes' certificates; HOST:PORT means https:// with it."),
    click.option("--timeout", type=click.FloatRange(0.1, 3600), default=TIMEOUT_S, show_default=True, metavar="S",
                 help="Seconds to keep trying."),
)  # fmt: skip
FOUND_BY = ("addr", "context", "token_file", "token", "ca_file", "timeout")
"""What the options are called where a command is given them."""


def cluster_command(function: Callable[..., Coroutine[Any, Any, int | None]]) -> Callable[..., int]:
    """Make an async function of a ``Target`` a command's body, with the options that find the cluster."""

    @wraps(function)
    def run(as_json: bool, **given: Any) -> int:
        target = target_of(click.get_current_context(), as_json=as_json)
        rest = {name: value for name, value in given.items() if name not in FOUND_BY}
        return asyncio.run(function(target, **rest)) or ExitCode.OK

    command: Callable[..., int] = with_output_options(run)
    for option in reversed(OPTIONS):
        command = option(command)
    return command


def target_of(command: click.Context, *, as_json: bool = False, timeout_s: float | None = None) -> Target:
    """The cluster that the options, the environment or a context name. Raises CommandFailed, UsageError.

    A context is taken whole: what the environment says belongs to another cluster, and no credential is shown to
    one that it was not kept for.
    """
    said = command.params
    addr, token_file, token, ca_file = (said[name] for name in ("addr", "token_file", "token", "ca_file"))
    place = _place(command, said["context"], addr)
    if place is not None:
        addr = place.addr
        token = token if _is_typed(command, "token") else None
        token_file = token_file if _is_typed(command, "token_file") else _path(place.token_file)
        ca_file = ca_file if _is_typed(command, "ca_file") else _path(place.ca_file)
    addresses = tuple(part.strip() for part in (addr or DEFAULT_ADDRESS).split(",") if part.strip())
    return Target(addresses, _credential(token_file, token), ca_file, timeout_s or said["timeout"], as_json)


def _path(text: str | None) -> Path | None:
    return None if text is None else Path(text)


def _place(command: click.Context, name: str | None, addr: str | None) -> contexts.NamedCluster | None:
    if name is not None:
        if _is_typed(command, "addr"):
            raise click.UsageError("--addr and --context both name a cluster; leave one out")
        return contexts.read().named(name)
    if addr is not None:
        return None
    known = contexts.read()
    return None if known.current is None else known.named(known.current)


def _is_typed(command: click.Context, name: str) -> bool:
    return command.get_parameter_source(name) is ParameterSource.COMMANDLINE


def _credential(token_file: Path | None, token: str | None) -> str | None:
    if token_file is not None:
        return credentials_in("--token-file", token_file)[0]  # Of two cluster secrets the first is the one to show.
    try:
        return parse_value(token)[0] if token else None
    except CredentialError as error:
        raise CommandFailed(ExitCode.USAGE, f"--token or RINGRAFT_TOKEN {error}") from None


def credentials_in(option: str, path: Path) -> list[str]:
    """The credentials in the file that an option names. Raises CommandFailed."""
    try:
        return read_credentials(path)
    except CredentialError as error:
        raise CommandFailed(ExitCode.USAGE, f"{option} {path} {error}") from None
