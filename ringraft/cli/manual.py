"""``ringraft manual``: the pages of ``docs/``, for a user who has no checkout."""

from __future__ import annotations

from difflib import get_close_matches
from pathlib import Path
from typing import Final

import click

from ringraft.base import shipped
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.output import echo, render, with_output_options
from ringraft.cli.support.tables import print_table

SITE_ONLY: Final = ("design", "index", "generated")
"""What is under ``docs`` only for the built site."""
CONFIG_FILES: Final = (
    "config/distributed_hosts.template.yaml",
    "config/grafana/ringraft.json",
    "config/prometheus/alerts.yaml",
    "config/prometheus/prometheus.yaml",
)
"""The files that the pages tell a reader to copy. A checkout's ``config`` may also have the user's own."""
DEFAULTS: Final = "config/defaults.yaml"
TOP_FILES: Final = ("CHANGELOG.md", "SECURITY.md")
"""These keep their spelling, which tells ``SECURITY.md`` from the page ``reference/security``."""


@click.command()
@click.argument("page", required=False)
@with_output_options
def manual(page: str | None) -> None:
    """Print a page of the manual, or list the pages.

    The pages are Markdown. PAGE is a name from the list, its last part, or the target of a link in another page. The
    files under config/ that the pages mention are listed too.

    \b
    Examples:
      ringraft manual
      ringraft manual tutorials/game
      ringraft manual game-yaml
    """
    try:
        known = pages()
    except shipped.NotShipped as fault:
        raise CommandFailed(ExitCode.ERROR, str(fault)) from None
    if page is None:
        rows = [{"page": name, "title": _title(path)} for name, path in known.items()]
        render({"pages": rows}, lambda _: print_table(("PAGE", "TITLE"), [(one["page"], one["title"]) for one in rows]))
    else:
        name = page_named(page, list(known))
        text = known[name].read_text("utf-8")
        render({"page": name, "text": text}, lambda _: echo(*text.splitlines(), wrap=False))


def pages() -> dict[str, Path]:
    """Return each page's file by its name. Raises NotShipped."""
    root = shipped.directory()
    found = {path.relative_to(root / "docs").with_suffix("").as_posix(): path for path in root.glob("docs/**/*.md")}
    found = {name: path for name, path in sorted(found.items()) if name.partition("/")[0] not in SITE_ONLY}
    defaults = root / DEFAULTS if root == shipped.ROOT else shipped.ROOT / "ringraft" / "defaults.yaml"
    config = {DEFAULTS: defaults} | {name: root / name for name in (*CONFIG_FILES, *TOP_FILES)}
    return found | {"examples": root / "examples" / "README.md"} | config


def page_named(typed: str, names: list[str]) -> str:
    """Return the one name that ends as ``typed`` does. Raises CommandFailed."""
    if (file_name := typed.strip().partition("#")[0].rpartition("/")[2]) in TOP_FILES:
        return file_name
    path = typed.strip().lower().partition("#")[0].removesuffix(".md")
    wanted = "/".join(part for part in path.split("/") if part not in ("", ".", "..", "docs", "readme"))
    matches = [name for name in names if f"/{name}".endswith(f"/{wanted}")]
    matches = matches or [name for name in TOP_FILES if name.lower() == f"{wanted}.md"]
    if len(matches) > 1 and wanted not in matches:
        raise CommandFailed(ExitCode.USAGE, f"{typed!r} names several pages; choose {' or '.join(matches)}")
    if not matches:
        close = get_close_matches(wanted, {*names, *(name.rpartition("/")[2] for name in names)}, n=1)
        guess = f"did you mean {close[0]!r}? " if close else ""
        raise CommandFailed(ExitCode.NOT_FOUND, f'the manual has no page {typed!r}; {guess}"ringraft manual" lists all')
    return wanted if wanted in matches else matches[0]


def _title(path: Path) -> str:
    return path.read_text("utf-8").partition("\n")[0].removeprefix("# ") if path.suffix == ".md" else ""
