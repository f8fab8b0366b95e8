"""``ringraft lock``: hold a named lock, look at them, run a command under one."""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Callable
from typing import Any

import click

from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.output import echo_err, format_duration, print_json
from ringraft.cli.support.tables import print_table
from ringraft.cli.support.watch import watchable
from ringraft.client import Lock
from ringraft.client.lock import TTL_S
from ringraft.config import environment_with

END_S = 10.0
"""How long a command has to end after SIGTERM once its lock is lost; then it is killed."""
KILLED = 128
"""A command that a signal ended gives this and the signal's number, as in a shell."""
NOT_STARTED = 127
"""What a shell answers for a command that cannot be started."""

Grant = dict[str, Any]


@click.group()
def lock() -> None:
    """Named locks: one holder at a time, with tokens that only rise."""


def _holding(function: Callable[..., Any]) -> Callable[..., Any]:
    options = (
        click.option("--holder", default=None, help="Who holds it; this host and process when left out."),
        click.option("--ttl", "ttl_s", type=click.FloatRange(0, min_open=True), default=TTL_S, show_default=True,
                     metavar="S", help="How long without a renewal."),
        click.option("--wait", "wait_s", type=click.FloatRange(0), default=0.0, show_default=True, metavar="S",
                     help="How long to wait while another holds it."),
    )  # fmt: skip
    for option in reversed(options):
        function = option(function)
    return function


def _holder(given: str | None) -> str:
    return given or f"{socket.gethostname()}-{os.getpid()}"


@lock.command()
@click.argument("name")
@_holding
@cluster_command
async def acquire(target: Target, name: str, holder: str | None, ttl_s: float, wait_s: float) -> int:
    """Hold a lock for --ttl seconds and print its token. Exit 1 when another holds it."""
    async with target.client() as client:
        grant = await Lock(client, name, holder=_holder(holder), ttl_s=ttl_s, wait_s=wait_s).acquire()
    _show_grant(target, grant)
    return ExitCode.OK


@lock.command()
@click.argument("name")
@click.argument("of_grant", metavar="TOKEN", type=int)
@click.option("--ttl", "ttl_s", type=click.FloatRange(0, min_open=True), metavar="S", help="As requested by default.")
@cluster_command
async def renew(target: Target, name: str, of_grant: int, ttl_s: float | None) -> int:
    """Hold on to a lock from now. Exit 1 when the token is no longer its newest."""
    body: Grant = {"name": name, "token": of_grant}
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
@click.argument("of_grant", metavar="TOKEN", type=int)
@cluster_command
async def release(target: Target, name: str, of_grant: int) -> int:
    """Let a lock go."""
    async with target.client() as client:
        done = await client.post("/lease/release", {"name": name, "token": of_grant})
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
    """Show who holds a lock; exit 4 when nobody does."""
    async with target.client() as client:
        found = await client.get("/lease/status", params={"name": name})
    if target.as_json:
        print_json(found)
    elif found["holder"] is None:
        echo_err(f"nobody holds {name}")
    else:
        _show([found])
    return ExitCode.OK if found["holder"] is not None else ExitCode.NOT_FOUND


@lock.command("list")
@cluster_command
@watchable
async def list_locks(target: Target) -> int:
    """Show the locks that are held."""
    found: list[Grant] = []
    cursor: str | None = None
    async with target.client() as client:
        while True:
            page = await client.get("/lease/locks", params={"limit": 1000} | ({"cursor": cursor} if cursor else {}))
            found += page["items"]
            cursor = page["next_cursor"]
            if cursor is None:
                break
    if target.as_json:
        print_json({"items": found, "next_cursor": None})
    else:
        _show(found)
    return ExitCode.OK


def _show(found: list[Grant]) -> None:
    rows = [(one["name"], one["holder"], one.get("token"), format_duration(one["expires_in_s"])) for one in found]
    print_table(("name", "holder", "token#", "left"), rows)


@lock.command(context_settings={"ignore_unknown_options": True})
@click.argument("name")
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED)
@_holding
@cluster_command
async def run(
    target: Target, name: str, command: tuple[str, ...], holder: str | None, ttl_s: float, wait_s: float
) -> int:
    """Hold a lock while COMMAND runs: ``ringraft lock run NAME -- COMMAND …``; its exit code is the answer.

    The command finds the token in RINGRAFT_LOCK_TOKEN. It is ended when the lock is lost: exit 1.
    """
    async with target.client() as client:
        held = Lock(client, name, holder=_holder(holder), ttl_s=ttl_s, wait_s=wait_s)
        async with held:
            return await _under(held, command)


async def _under(held: Lock, command: tuple[str, ...]) -> int:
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
    raise CommandFailed(ExitCode.ERROR, f"the lock {held.name} was lost, so {command[0]} was ended")


async def _end(process: asyncio.subprocess.Process, ended: asyncio.Task[int]) -> None:
    """End a command that still runs."""
    if ended.done():
        return
    process.terminate()
    if not (await asyncio.wait({ended}, timeout=END_S))[0]:
        process.kill()
    await ended
