"""``ringraft api``: any request of the REST interface, for what has no command of its own."""

from __future__ import annotations

import click

from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import ExitCode
from ringraft.cli.support.items import parse_pairs
from ringraft.cli.support.output import echo, print_json

METHODS = ("GET", "POST", "DELETE")


@click.command()
@click.argument("path")
@click.argument("fields", nargs=-1, metavar="[KEY=VALUE]…")
@click.option("-X", "method", type=click.Choice(METHODS), help="POST when there are fields, else GET.")
@cluster_command
async def api(target: Target, path: str, fields: tuple[str, ...], method: str | None) -> int:
    """Ask for any path: ``ringraft api /whoami``, ``ringraft api /work/release work_id=ID token=TOKEN``.

    The fields are the body. /openapi.json has every path and what it takes.
    """
    if not path.startswith("/"):
        raise click.UsageError(f"{path!r}: a path begins with /")
    body = dict(parse_pairs(fields)) or None
    method = method or ("GET" if body is None else "POST")
    async with target.client() as client:
        key = None if method == "GET" else client.new_key()
        answer = (await client.request(method, path, json=body, key=key)).body
    if isinstance(answer, str):
        echo(answer)
    else:
        print_json(answer)
    return ExitCode.OK
