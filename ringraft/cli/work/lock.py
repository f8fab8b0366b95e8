"""``ringraft lock``: acquires and lists named locks, and runs a command under one."""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import click

from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.output import echo_err, format_duration, printed, render
from ringraft.cli.support.request import Commands, Rows, listed
from ringraft.cli.support.watch import watchable
from ringraft.client.locks import Locks

if TYPE_CHECKING:
    from ringraft.client import Lock
    from ringraft.responses import scheduling

TTL_S = 30.0
"""The default of ``--ttl``. It is copied from ``ringraft.client.lock``, which would load aiohttp for ``--help``."""
END_S = 10.0
"""The time between SIGTERM and SIGKILL for a command whose lock was lost."""
KILLED = 128
"""As in a shell, the exit code of a command that a signal killed is this number plus the signal's number."""
NOT_STARTED = 127
"""A shell's exit code for a command that cannot be started."""


@click.group()
def lock() -> None:
    """Run commands under cluster-wide locks.

    A lock has one holder at a time. Each grant has a higher fencing token than the one before.

    \b
    Examples:
      ringraft lock run nightly-export -- ./export.sh
    """


def _holder_options(function: Callable[..., Any]) -> Callable[..., Any]:
    options = (
        click.option("--holder", default=None, help="Name of the holder. Default: this host and process id."),
        click.option("--ttl", "ttl_s", type=click.FloatRange(0, min_open=True), default=TTL_S, show_default=True,
                     metavar="S", help="Seconds until the lock expires unless it is renewed."),
        click.option("--wait", "wait_s", type=click.FloatRange(0), default=0.0, show_default=True, metavar="S",
                     help="Seconds to wait if the lock is held."),
    )  # fmt: skip
    for option in reversed(options):
        function = option(function)
    return function


def _holder(given: str | None) -> str:
    return given or f"{socket.gethostname()}-{os.getpid()}"


@lock.command()
@click.argument("name")
@_holder_options
@cluster_command
async def acquire(target: Target, name: str, holder: str | None, ttl_s: float, wait_s: float) -> None:
    """Acquire a lock and print its fencing token.

    The lock expires after --ttl seconds. Exit 1 if somebody else holds it.

    \b
    Examples:
      ringraft lock acquire deploy --ttl 600
    """
    from ringraft.client import Lock

    _render_grant(await Lock(target.client, name, holder=_holder(holder), ttl_s=ttl_s, wait_s=wait_s).acquire())


@lock.command()
@click.argument("name")
@click.argument("fencing_token", metavar="TOKEN", type=int)
@click.option(
    "--ttl",
    "ttl_s",
    type=click.FloatRange(0, min_open=True),
    metavar="S",
    help="Seconds until the lock expires. Default: the TTL it was acquired with.",
)
@cluster_command
async def renew(target: Target, name: str, fencing_token: int, ttl_s: float | None) -> None:
    """Extend a lock.

    Exit 1 if TOKEN is no longer the lock's current fencing token.

    \b
    Examples:
      ringraft lock renew deploy 81920
    """
    _render_grant(await Locks(target.client).renew(name, fencing_token, ttl_s=ttl_s))


def _render_grant(grant: scheduling.LockGrant) -> None:
    held = f"{grant['name']} is held by {grant['holder']} for {format_duration(grant['expires_in_s'])}"
    render(grant, held, printed(grant["token"]))


ROWS: Rows[scheduling.Lock] = Rows(
    {
        "NAME": lambda row: row["name"],
        "HOLDER": lambda row: row["holder"],
        "TOKEN#": lambda row: row.get("token"),
        "EXPIRES IN#": lambda row: format_duration(row["expires_in_s"]),
    },
    "no locks are held",
)
commands = Commands(Locks, lock)
commands.read("list", listed(Locks.all), "List the locks that are held.", ROWS.items, example="lock list")
commands.write(
    "release", Locks.release, "Release a lock.", lambda done: f"{done['name']} is released",
    example="lock release deploy 81920",
    options=[click.argument("name"), click.argument("fencing_token", metavar="TOKEN", type=int)],
)  # fmt: skip


@lock.command()
@click.argument("name")
@cluster_command
@watchable
async def show(target: Target, name: str) -> int:
    """Show the holder of a lock.

    Exit 4 if the lock is free.

    \b
    Examples:
      ringraft lock show deploy
    """
    found = await Locks(target.client).get(name)
    render(found, f"{name} is not held" if found["holder"] is None else lambda _: ROWS([found]))
    return ExitCode.OK if found["holder"] is not None else ExitCode.NOT_FOUND


@lock.command(context_settings={"ignore_unknown_options": True})
@click.argument("name")
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED)
@_holder_options
@cluster_command
async def run(
    target: Target, name: str, command: tuple[str, ...], holder: str | None, ttl_s: float, wait_s: float
) -> int:
    """Run a command while holding a lock.

    The command gets the fencing token in RINGRAFT_LOCK_TOKEN, and its exit code is passed on. If the lock is lost, the
    command is stopped and the exit code is 1.

    \b
    Examples:
      ringraft lock run nightly-export --wait 60 -- ./export.sh
    """
    from ringraft.client import Lock

    held = Lock(target.client, name, holder=_holder(holder), ttl_s=ttl_s, wait_s=wait_s)
    async with held:
        return await _run_locked(held, command)


async def _run_locked(held: Lock, command: tuple[str, ...]) -> int:
    from ringraft.config import environment_with

    environment = environment_with(RINGRAFT_LOCK_TOKEN=str(held.token))
    try:
        process = await asyncio.create_subprocess_exec(*command, env=environment)
    except OSError as error:
        echo_err(f"ringraft: {command[0]} cannot be started: {error.strerror}")
        return NOT_STARTED
    ended = asyncio.create_task(process.wait())
    lost = asyncio.create_task(held.lost.wait())
    try:
        await asyncio.wait({ended, lost}, return_when=asyncio.FIRST_COMPLETED)
        if ended.done():
            code = ended.result()
            return code if code >= 0 else KILLED - code
    finally:
        lost.cancel()
        await _end(process, ended)
    raise CommandFailed(ExitCode.ERROR, f"the lock {held.name} was lost, so {command[0]} was stopped")


async def _end(process: asyncio.subprocess.Process, ended: asyncio.Task[int]) -> None:
    """Stop the command if it is still running."""
    if ended.done():
        return
    process.terminate()
    if not (await asyncio.wait({ended}, timeout=END_S))[0]:
        process.kill()
    await ended
