"""Generates reference pages from the code.

``python -m docs.generated_pages`` writes the tables in ``docs/reference/generated``, which are committed. The pages of
settings, commands, routes and methods are made only for the site: a checkout has defaults.yaml, ``--help``,
/openapi.json and ``help()``.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click

from docs.tables import client, operations, permissions, problems, telemetry, training
from docs.tables.render import cell
from ringraft.api.app import route_table
from ringraft.api.server import openapi
from ringraft.api.server.verbs import Submission
from ringraft.cli.main import ringraft
from ringraft.config import defaults_text, load_settings
from ringraft.settings.aliases import ALIASES, SWITCHES

COMMITTED = Path(__file__).resolve().parent / "reference" / "generated"
NOTE = "This page is generated from the source by `python -m docs.generated_pages`. Do not edit it."


def committed_pages() -> dict[Path, str]:
    """The text that each committed page should have."""
    pages = {
        "Aliases": list(aliases()),
        "Client": client.TABLES,
        "Fields": [*training.FIELDS, *operations.FIELDS],
        "Limits": [*training.LIMITS, *operations.LIMITS],
        "Permissions": permissions.TABLES,
        "Problems": problems.TABLES,
        "Telemetry": telemetry.TABLES,
    }
    return {
        COMMITTED / f"{title.lower()}.md": "\n".join([f"# {title}\n", NOTE, *tables, ""])
        for title, tables in pages.items()
    }


def write(directory: Path) -> None:
    """Write the site's pages; one that has not changed is left alone, so that a second build is quick."""
    directory.mkdir(exist_ok=True)
    pages = {"settings": settings(), "commands": commands(), "api": rest(), "methods": client.signatures()}
    for name, lines in pages.items():
        path, text = directory / f"{name}.md", "\n".join(lines) + "\n"
        if not path.exists() or path.read_text("utf-8") != text:
            path.write_text(text, "utf-8")


def settings() -> Iterator[str]:
    """A table a section, from the comments of ``config/defaults.yaml``."""
    yield "# Settings\n"
    yield "Change a setting with `--set section.key=value`, with the variable `RINGRAFT_SECTION__KEY`, or in a file."
    yield "A node's own value of a cluster-wide setting counts only when the cluster is created. After that,"
    yield "`ringraft config set` changes it for all nodes."
    for line in defaults_text().splitlines():
        if line.startswith("profiles:"):
            return
        if found := re.fullmatch(r"([a-z]+):", line):
            yield f"\n## {found[1]}\n\n| Setting | Default | Meaning |\n|---|---|---|"
        elif found := re.fullmatch(r"  ([a-z_]+): +(.*?) +# (.*)", line):
            yield f"| `{found[1]}` | `{found[2]}` | {cell(found[3])} |"


def commands() -> Iterator[str]:
    """Each command with its own help."""
    yield "# Commands\n"
    yield "This page has the `--help` of every command. For output that a program can read, pass `--json`."
    yield from _command(ringraft, "ringraft", 2)


def _command(command: click.Command, name: str, depth: int) -> Iterator[str]:
    context = click.Context(command, info_name=name)
    yield f"\n{'#' * min(depth, 4)} {name}\n"
    if isinstance(command, click.Group):
        for child in command.list_commands(context):
            found = command.get_command(context, child)
            if found is not None and not found.hidden:
                yield from _command(found, f"{name} {child}", depth + 1)
        return
    yield f"```text\n{command.get_help(context)}\n```"


def rest() -> Iterator[str]:
    """Each operation of the OpenAPI document by its part of the interface."""
    plain = load_settings({}, env={})
    table = route_table(Submission(plain.limits()), timeout_s_max=plain.http.request_timeout_max_s)
    document = openapi.document(table, timeout_s_max=plain.http.request_timeout_max_s)
    yield "# HTTP API\n"
    yield "You can send any request to any node. Each node also serves `/openapi.json`, which describes the fields of"
    yield "every request and response."
    by_tag: dict[str, list[str]] = {}
    for path, item in document["paths"].items():
        for method, operation in item.items():
            if isinstance(operation, dict) and "summary" in operation:
                by_tag.setdefault(operation["tags"][0], []).append(_row(method, path, operation))
    for tag, rows in sorted(by_tag.items()):
        yield f"\n## {tag}\n\n| Request | Purpose |\n|---|---|"
        yield from rows


def _row(method: str, path: str, operation: dict[str, Any]) -> str:
    more = operation.get("description", "")
    return f"| `{method.upper()} {path}` | {cell(operation['summary'])}{'. ' + cell(more) if more else ''} |"


def aliases() -> Iterator[str]:
    """List the legacy environment variables."""
    yield "\nThese variables of [an earlier orchestrator](../earlier-orchestrator.md#environment) are still read.\n"
    yield "| Variable | Setting |\n|---|---|"
    for name, key in ALIASES:
        yield f"| `{name}` | `{key}` |"
    for name, key, value in SWITCHES:
        yield f"| `{name}=true` | `{key}: {value}` |"


if __name__ == "__main__":
    COMMITTED.mkdir(exist_ok=True)
    for page, content in committed_pages().items():
        page.write_text(content, "utf-8")
