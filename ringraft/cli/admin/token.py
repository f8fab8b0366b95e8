"""``ringraft token``: credentials for people, workers and programs, made here and known to the cluster by digest."""

from __future__ import annotations

import os
import secrets
from pathlib import Path
from typing import Any

import click

from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.output import ago, echo_err, print_json
from ringraft.cli.support.tables import print_table
from ringraft.cli.support.watch import watchable
from ringraft.client.tokens import TOKEN_ID_BYTES, digest_of, make_token

ROLES = ("admin", "developer", "submitter", "worker", "reader", "peer")
DAY_S = 86_400
PAGE = 1000


@click.group()
def token() -> None:
    """Credentials: who may do what."""


@token.command()
@click.argument("role", type=click.Choice(ROLES))
@click.option("--node-id", help="For role worker, and needed there: the node it speaks for, and no other.")
@click.option("--name", help="What it is for; a new token of the same role and name can take over from an old one.")
@click.option("--expires-days", type=click.FloatRange(0, min_open=True), metavar="DAYS", help="Never, when left out.")
@click.option("--out", type=click.Path(path_type=Path), metavar="FILE", help="Write it to a file only you can read.")
@cluster_command
async def create(
    target: Target, role: str, node_id: str | None, name: str | None, expires_days: float | None, out: Path | None
) -> int:
    """Make a token and show it, this once. The cluster is told its digest only."""
    if (role == "worker") != (node_id is not None):
        raise click.UsageError("--node-id belongs to role worker, and is needed there")
    made = make_token(secrets.token_hex(TOKEN_ID_BYTES))
    body: dict[str, Any] = {"role": role, "token_id": made.split("_", 2)[1], "sha256": digest_of(made).hex()}
    body |= {"node_id": node_id} if node_id is not None else {}
    body |= {"name": name} if name is not None else {}
    body |= {"expires_in_s": expires_days * DAY_S} if expires_days is not None else {}
    async with target.client() as client:
        told = await client.post("/admin/tokens", body, key=client.new_key())
    if out is not None:
        _keep(out, made)
    if target.as_json:
        print_json({**told, "token": None if out is not None else made})
    elif out is None:
        print(made)
    until = f" until {told['expires_at']}" if told["expires_at"] else ""
    echo_err(
        f"token {told['token_id']} is valid{until}"
        + (f", in {out}" if out is not None else "; nobody can show it again")
    )
    return ExitCode.OK


def _keep(path: Path, made: str) -> None:
    """Put in place whole: a node that reads the file meanwhile sees the old one or the new one."""
    beside = path.with_name(f".{path.name}.{secrets.token_hex(4)}")
    try:
        with os.fdopen(os.open(beside, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w", encoding="utf-8") as file:
            file.write(made + "\n")
        beside.replace(path)
    except OSError as error:
        raise CommandFailed(
            ExitCode.ERROR, f"--out {path} cannot be written ({error.strerror}); revoke {made.split('_')[1]}"
        ) from None


@token.command("list")
@cluster_command
@watchable
async def list_tokens(target: Target) -> int:
    """Show the tokens there are; nobody can read a token itself."""
    rows: list[dict[str, Any]] = []
    params = {"limit": str(PAGE), "consistency": "linearizable"}
    async with target.client() as client:
        while True:
            page = await client.get("/admin/tokens", params=params)
            rows += page["items"]
            if page["next_cursor"] is None:
                break
            params["cursor"] = page["next_cursor"]
    if target.as_json:
        print_json({"items": rows, "next_cursor": None})
        return ExitCode.OK
    shown = [
        (row["token_id"], row["role"], row["node_id"], row["name"], ago(row["created_at"]), row["by"],
         "expired" if row["is_expired"] else row["expires_at"] or "never")
        for row in rows
    ]  # fmt: skip
    print_table(("token", "role", "node", "name", "created", "by", "expires"), shown)
    return ExitCode.OK


@token.command()
@click.argument("token_id")
@cluster_command
async def revoke(target: Target, token_id: str) -> int:
    """End a token on every node."""
    async with target.client() as client:
        told = await client.post("/admin/tokens/revoke", {"token_id": token_id}, key=client.new_key())
    if target.as_json:
        print_json(told)
    else:
        echo_err(f"token {told['token_id']} is revoked")
    return ExitCode.OK
