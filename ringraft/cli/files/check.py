"""``ringraft data check``: finds the files that the state refers to and no node has."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import click

from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.output import echo_err, plural, print_json, stderr_console
from ringraft.cli.support.tables import print_table
from ringraft.client import ApiError, ClientError

if TYPE_CHECKING:
    from ringraft.client import Client

UNDECIDED_TRIES = 5
RETRY_S = 1.0
PROBE_S = 10.0
LEADER_S = 2.0
UPLOAD = "upload a copy with 'ringraft data put'; the directory of 'backup create --files' has each under its hash"
WITHOUT_A_COPY = {
    "bundle": "add the game again: ringraft game add DIR",
    "best_model": "choose another best model: ringraft model promote VARIANT SHA256|none",
    "state": "give the trainer a new state: ringraft dataset import GAME --state DIR",
    "model": "forget a former best model: ringraft data unpin SHA256",
    "pin": "remove the pin: ringraft data unpin SHA256",
    "input": "cancel the item: ringraft work cancel ID",
    "games": "trainings go on with the other games; 'ringraft dataset delete' forgets all",
}


@click.command()
@cluster_command
async def check(target: Target) -> int:
    """Look for files that the state refers to and no node has.

    Exit 1 if there are any, and name what refers to them. The files' content is not read.

    \b
    Examples:
      ringraft data check
    """
    async with target.client() as client:
        with stderr_console().status("checking files"):
            found = await _checked(client)
    if target.as_json:
        print_json(found)
    elif not found["missing"]:
        echo_err(f"the state refers to {plural(found['checked'], 'file')}, and none is missing")
    else:
        print_table(
            ("!NEEDED AS", "FILES#", "!FIRST SHA-256"),
            ((one["by"], one["count"], one["files"][0]) for one in found["items"]),
        )
        echo_err(f"missing: {found['missing']} of {plural(found['checked'], 'file')} that the state refers to")
        if found["voters_down"]:
            echo_err(f"  start {', '.join(found['voters_down'])}, which may have them")
        echo_err(f"  {UPLOAD}")
        for kind in dict.fromkeys(one["kind"] for one in found["items"] if one["kind"] in WITHOUT_A_COPY):
            echo_err(f"  without a copy, {WITHOUT_A_COPY[kind]}")
    return ExitCode.ERROR if found["missing"] else ExitCode.OK


async def _checked(client: Client) -> dict[str, Any]:
    for _ in range(UNDECIDED_TRIES):
        found: dict[str, Any] = await client.get("/data/check")
        while found["state"] == "running":
            found = await client.get("/data/check", params={"continues": "true"})
        if found["state"] == "done":
            return found
        await asyncio.sleep(RETRY_S)
    raise CommandFailed(ExitCode.UNKNOWN, f"the files cannot be checked now: {found['why']}; try again later")


async def is_stored(client: Client, sha256: str) -> bool:
    """Whether any node, or the object store, has the file."""
    try:
        await client.get(f"/data/where/{sha256}")
    except ApiError as error:
        if error.status != 404:
            raise
    else:
        return True
    # The leader learns of a new file only in the next round, so the nodes are asked too.
    target, first_byte = f"/data/file/{sha256}?anywhere=true", {"Range": "bytes=0-0"}
    for address in client.addresses:
        try:
            await client.send("GET", address, target, None, first_byte, PROBE_S)
        except ClientError as error:
            if not (isinstance(error, ApiError) and error.status == 416):
                continue
        return True
    return False


async def file_problems(client: Client, cluster: Mapping[str, Any]) -> list[Mapping[str, Any]] | None:
    """The problems of files and disks, given the cluster's ``/status``. None if the leader does not tell them."""
    if cluster["leader_id"]:
        with suppress(ClientError):
            problems: list[Mapping[str, Any]] | None = (await client.get("/sync/status", deadline_s=LEADER_S)).get(
                "problems"
            )
            return problems
    return None
