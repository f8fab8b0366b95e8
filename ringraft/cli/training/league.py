"""How ``loop status`` shows the pool of opponents."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from ringraft.cli.support.request import Rows
from ringraft.cli.training.agents import short_agent


def _name(member: Mapping[str, Any]) -> str:
    """Name a member as a command takes it."""
    if member["run"] and member["generation"]:
        return f"{member['run']}@{member['generation']}"
    return short_agent(member["agent"]) if member["agent"] else f"{member['run']} (no model yet)"


def _share(member: Mapping[str, Any]) -> str:
    return "fails" if member.get("failure") else f"{member['share']:.0%}"


TABLE: Final = Rows(
    "league",
    {
        "!OPPONENT": _name,
        "KIND": "kind",
        "!SHARE#": _share,
        "SCORE#": lambda member: None if member["score"] is None else f"{member['score']:.2f}",
        "GAMES#": lambda member: member["games"] or None,
    },
)
