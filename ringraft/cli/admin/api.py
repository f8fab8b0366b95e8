"""``ringraft api``: sends any REST request, for routes that have no command."""

from __future__ import annotations

import click

from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.items import parse_pairs
from ringraft.cli.support.output import echo, print_json

METHODS = ("GET", "POST", "DELETE")


@click.command()
@click.argument("path")
@click.argument("fields", nargs=-1, metavar="[KEY=VALUE]…")
@click.option("-X", "method", type=click.Choice(METHODS), help="HTTP method. Default: POST with fields, GET without.")
@cluster_command
async def api(target: Target, path: str, fields: tuple[str, ...], method: str | None) -> None:
    """Send a request to any path of the REST API.

    The KEY=VALUE fields form the JSON body. /openapi.json describes every path.

    \b
    Examples:
      ringraft api /whoami
      ringraft api /work/cancel group=night
    """
    if not path.startswith("/"):
        raise click.UsageError(f"{path!r}: the path must start with /")
    body = dict(parse_pairs(fields)) or None
    method = method or ("GET" if body is None else "POST")
    key = None if method == "GET" else target.client.new_key()
    answer = (await target.client.request(method, path, json=body, key=key)).body
    if isinstance(answer, str):
        echo(*answer.split("\n"), wrap=False)
    else:
        print_json(answer)
