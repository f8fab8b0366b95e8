"""How the training commands show agents and their ratings."""

from __future__ import annotations

import string
from collections.abc import Iterable, Mapping
from typing import Any, Final

from ringraft.base.outcomes import elo_text, mean_text
from ringraft.cli.support.output import OutputFormat, as_text, output_format, wants_csv, wants_everything
from ringraft.cli.support.quantity import Quantity
from ringraft.cli.support.request import Cell, Rows

HASH_CHARS = 12
"""Tables abbreviate model hashes to this length, unless ``-o wide`` is given."""
BOUNDS = ("value", "low", "high")


def short_agent(agent: str) -> str:
    model, at, simulations = agent.partition("@")
    is_hash = len(model) == 64 and set(model) <= set(string.hexdigits)
    return f"{model[:HASH_CHARS]}{at}{simulations}" if is_hash and not wants_everything() else agent


def agent_text(agent: str, name: str | None) -> str:
    """Show a model by its name. Output for programs keeps the hash, and has the name in another column."""
    return name if name and output_format() is OutputFormat.TABLE else short_agent(agent)


def rating_text(row: Mapping[str, Any] | None) -> str | None:
    """Format a model's ``elo`` with half its 95 % interval: ``1204 ± 85``."""
    if row is None or row.get("elo") is None:
        return None
    text = f"{row['elo']:.0f} ± {row['error']:.0f}" + (" (provisional)" if row.get("is_provisional") else "")
    return Quantity.of(text, value=row["elo"], error=row["error"])


def rating_columns(heading: str, name: str) -> dict[str, Cell]:
    """The column of the rating in a row's field ``name``. CSV has one for each of its parts."""
    if not wants_csv():
        return {heading: lambda row: rating_text(row[name])}
    return {heading: _part(name, "elo"), "ERROR#": _part(name, "error"), "PROVISIONAL": _part(name, "is_provisional")}


def interval_columns(heading: str, name: str, *, is_signed: bool = False) -> dict[str, Cell]:
    """The column of the interval in a row's field ``name``. CSV has two more for its bounds."""
    if not wants_csv():
        return {heading: lambda row: row[name] and elo_text(row[name], unit="", sign="+" if is_signed else "-")}
    stem = heading.removesuffix("#")
    return {heading: _part(name, "value"), f"{stem} LOW#": _part(name, "low"), f"{stem} HIGH#": _part(name, "high")}


def points_columns(rows: Iterable[Mapping[str, Any]]) -> dict[str, Cell]:
    """The columns of both sides' mean points, if any of the rows is of a game for points."""
    return _means(rows, "POINTS", "candidate") | _means(rows, "OPPONENT'S POINTS", "opponent")


def with_lead(columns: dict[str, Cell], rows: Iterable[Mapping[str, Any]], *, before: str) -> dict[str, Cell]:
    """Add the lead in points, if any of the rows has one."""
    return with_columns(columns, _means(rows, "!POINTS AHEAD", "lead"), before=before)


def with_columns(columns: Mapping[str, Cell], added: dict[str, Cell], *, before: str) -> dict[str, Cell]:
    """Programs read the columns of CSV by their places, so there the added ones come last."""
    cells = list(columns.items())
    place = len(cells) if wants_csv() else list(columns).index(before)
    return dict(cells[:place]) | added | dict(cells[place:])


def _means(rows: Iterable[Mapping[str, Any]], heading: str, side: str) -> dict[str, Cell]:
    def cell(part: str | None) -> Cell:
        return lambda row: (means := row.get("points")) and (means[side][part] if part else mean_text(means[side]))

    if not any(row.get("points") for row in rows):
        return {}
    parts: dict[str, str | None] = {"": "value", " LOW": "low", " HIGH": "high"} if wants_csv() else {"": None}
    return {f"{heading}{end}#": cell(part) for end, part in parts.items()}


def _part(name: str, part: str) -> Cell:
    return lambda row: (row[name] or {}).get(part)


def pairs_text(values: Mapping[str, Any]) -> str:
    return " ".join(f"{name}={as_text(value)}" for name, value in values.items())


def _member_name(member: Mapping[str, Any]) -> str:
    """Name a member as a command takes it."""
    if member.get("name"):
        return str(member["name"])
    if member["run"] and member["generation"]:
        return f"{member['run']}@{member['generation']}"
    return short_agent(member["agent"]) if member["agent"] else f"{member['run']} (no model yet)"


def _member_share(member: Mapping[str, Any]) -> str:
    return "fails" if member.get("failure") else f"{member['share']:.0%}"


LEAGUE: Final = Rows(
    "league",
    {
        "!OPPONENT": _member_name,
        "KIND": "kind",
        "!SHARE#": _member_share,
        "SCORE#": lambda member: None if member["score"] is None else f"{member['score']:.2f}",
        "GAMES#": lambda member: member["games"] or None,
    },
)
"""The league in ``loop status``."""
