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
from ringraft.cli.support.items import paginate
from ringraft.cli.support.output import echo_err, format_duration, print_json
from ringraft.cli.support.tables import print_table
from ringraft.cli.support.watch import watchable

if TYPE_CHECKING:
    from ringraft.client import Lock

TTL_S = 30.0
"""The default of ``--ttl``. It is copied from ``ringraft.client.lock``, which would load aiohttp for ``--help``."""
END_S = 10.0
"""The time between SIGTERM and SIGKILL for a command whose lock was lost."""
KILLED = 128
"""As in a shell, the exit code of a command that a signal killed is this number plus the signal's number."""
NOT_STARTED = 127
"""A shell's exit code for a command that cannot be started."""

Grant = dict[str, Any]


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
async def acquire(target: Target, name: str, holder: str | None, ttl_s: float, wait_s: float) -> int:
    """Acquire a lock and print its fencing token.

    The lock expires after --ttl seconds. Exit 1 if somebody else holds it.

    \b
    Examples:
      ringraft lock acquire deploy --ttl 600
    """
    from ringraft.client import Lock

    async with target.client() as client:
        grant = await Lock(client, name, holder=_holder(holder), ttl_s=ttl_s, wait_s=wait_s).acquire()
    _show_grant(target, grant)
    return ExitCode.OK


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
async def renew(target: Target, name: str, fencing_token: int, ttl_s: float | None) -> int:
    """Extend a lock.

    Exit 1 if TOKEN is no longer the lock's current fencing token.

    \b
    Examples:
      ringraft lock renew deploy 81920
    """
    body: Grant = {"name": name, "token": fencing_token}
    async with target.client() as client:
        grant = await client.post("/lease/renew", body if ttl_s is None else {**body, "ttl_s": ttl_s})
    _show_grant(target, grant)
    return ExitCode.OK


def _show_grant(target: Target, grant: Grant) -> None:
    if target.as_json:
        print_json(grant)
    else:
        echo_err(f"{grant['name']} is held by {grant['holder']} for {format_duration(grant['expires_in_s'])}")
        print(grant["token"])


@lock.command()
@click.argument("name")
@click.argument("fencing_token", metavar="TOKEN", type=int)
@cluster_command
async def release(target: Target, name: str, fencing_token: int) -> int:
    """Release a lock.

    \b
    Examples:
      ringraft lock release deploy 81920
    """
    async with target.client() as client:
        done = await client.post("/lease/release", {"name": name, "token": fencing_token})
    if target.as_json:
        print_json(done)
    else:
        echo_err(f"{name} is released")
    return ExitCode.OK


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
    async with target.client() as client:
        found = await client.get("/lease/status", params={"name": name})
    if target.as_json:
        print_json(found)
    elif found["holder"] is None:
        echo_err(f"{name} is not held")
    else:
        _show([found])
    return ExitCode.OK if found["holder"] is not None else ExitCode.NOT_FOUND


@lock.command("list")
@cluster_command
@watchable
async def list_locks(target: Target) -> int:
    """List the locks that are held.

    \b
    Examples:
      ringraft lock list
    """
    async with target.client() as client:
        found = [one async for one in paginate(client, {}, None, "/lease/locks")]
    if target.as_json:
        print_json({"items": found, "next_cursor": None})
    else:
        _show(found)
    return ExitCode.OK


def _show(found: list[Grant]) -> None:
    rows = [(one["name"], one["holder"], one.get("token"), format_duration(one["expires_in_s"])) for one in found]
    print_table(("NAME", "HOLDER", "TOKEN#", "EXPIRES IN#"), rows, empty="no locks are held")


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

    async with target.client() as client:
        held = Lock(client, name, holder=_holder(holder), ttl_s=ttl_s, wait_s=wait_s)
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
