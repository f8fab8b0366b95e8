"""``ringraft token``: API tokens. They are generated here, and the cluster stores only their digests."""

from __future__ import annotations

import os
import secrets
from pathlib import Path
from typing import Any

import click

from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import CommandFailed, ExitCode, require_path
from ringraft.cli.support.items import paginate
from ringraft.cli.support.output import ago, echo_err, print_json
from ringraft.cli.support.tables import print_table
from ringraft.cli.support.watch import watchable

ROLES = ("admin", "developer", "submitter", "worker", "reader", "peer")
DAY_S = 86_400


@click.group()
def token() -> None:
    """Create, list and revoke API tokens.

    \b
    Examples:
      ringraft token create submitter --name alice
    """


@token.command()
@click.argument("role", type=click.Choice(ROLES))
@click.option("--node-id", help="The node that may use the token. Required for role worker.")
@click.option("--name", help="A name for the token's owner. Tokens with the same role and name count as one user.")
@click.option("--expires-days", type=click.FloatRange(0, min_open=True), metavar="DAYS", help="Default: never expires.")
@click.option(
    "--out", type=click.Path(path_type=Path), metavar="FILE", help="Write the token to this file, with mode 0600."
)
@cluster_command
async def create(
    target: Target, role: str, node_id: str | None, name: str | None, expires_days: float | None, out: Path | None
) -> int:
    """Create a token and print it, once.

    The cluster stores only the token's digest.

    \b
    Examples:
      ringraft token create submitter --name alice --expires-days 90
      ringraft token create worker --node-id gpu-1 --out gpu-1.token
    """
    from ringraft.client.tokens import TOKEN_ID_BYTES, digest_of, make_token

    if (role == "worker") != (node_id is not None):
        raise click.UsageError("--node-id is required for role worker, and allowed only for it")
    if out is not None:
        require_path(out.parent, option="--out", kind="directory", code=ExitCode.ERROR)
    new_token = make_token(secrets.token_hex(TOKEN_ID_BYTES))
    body: dict[str, Any] = {"role": role, "token_id": new_token.split("_", 2)[1], "sha256": digest_of(new_token).hex()}
    body |= {"node_id": node_id} if node_id is not None else {}
    body |= {"name": name} if name is not None else {}
    body |= {"expires_in_s": expires_days * DAY_S} if expires_days is not None else {}
    async with target.client() as client:
        answer = await client.post("/admin/tokens", body, key=client.new_key())
    if out is not None:
        _write_token(out, new_token)
    if target.as_json:
        print_json({**answer, "token": None if out is not None else new_token})
    elif out is None:
        print(new_token)
    until = f" until {answer['expires_at']}" if answer["expires_at"] else ""
    echo_err(
        f"token {answer['token_id']} is valid{until}"
        + (f", saved in {out}" if out is not None else "; it cannot be shown again")
    )
    return ExitCode.OK


def _write_token(path: Path, new_token: str) -> None:
    """Write the token atomically, because a node may be reading the file."""
    temporary = path.with_name(f".{path.name}.{secrets.token_hex(4)}")
    try:
        with os.fdopen(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w", encoding="utf-8") as file:
            file.write(new_token + "\n")
        temporary.replace(path)
    except OSError as error:
        raise CommandFailed(
            ExitCode.ERROR,
            f"--out {path} cannot be written ({error.strerror}); "
            f"revoke the token with: ringraft token revoke {new_token.split('_')[1]}",
        ) from None


@token.command("list")
@cluster_command
@watchable
async def list_tokens(target: Target) -> int:
    """List the tokens by id; their secrets are not stored.

    \b
    Examples:
      ringraft token list
    """
    async with target.client() as client:
        rows = [row async for row in paginate(client, {"consistency": "linearizable"}, None, "/admin/tokens")]
    if target.as_json:
        print_json({"items": rows, "next_cursor": None})
        return ExitCode.OK
    shown = [
        (row["token_id"], row["role"], row["node_id"], row["name"], ago(row["created_at"]), row["by"],
         "expired" if row["is_expired"] else row["expires_at"] or "never")
        for row in rows
    ]  # fmt: skip
    print_table(("TOKEN ID", "ROLE", "NODE", "NAME", "?CREATED", "?BY", "EXPIRES"), shown, empty="no tokens")
    return ExitCode.OK


@token.command()
@click.argument("token_id")
@cluster_command
async def revoke(target: Target, token_id: str) -> int:
    """Revoke a token on every node.

    \b
    Examples:
      ringraft token revoke 5d1c0a9e3b7f
    """
    async with target.client() as client:
        answer = await client.post("/admin/tokens/revoke", {"token_id": token_id}, key=client.new_key())
    if target.as_json:
        print_json(answer)
    else:
        echo_err(f"token {answer['token_id']} is revoked")
    return ExitCode.OK
