"""How the training commands show agents and their ratings."""

from __future__ import annotations

import string
from collections.abc import Mapping
from typing import Any

from ringraft.cli.support.output import as_text, wants_everything

HASH_CHARS = 12
"""Tables abbreviate model hashes to this length, unless ``-o wide`` is given."""
BOUNDS = ("value", "low", "high")


def short_agent(agent: str) -> str:
    model, at, simulations = agent.partition("@")
    is_hash = len(model) == 64 and set(model) <= set(string.hexdigits)
    return f"{model[:HASH_CHARS]}{at}{simulations}" if is_hash and not wants_everything() else agent


def rating_text(row: Mapping[str, Any] | None) -> str | None:
    """Format a model's ``elo`` with half its 95 % interval: ``1204 ± 85``."""
    if row is None or row.get("elo") is None:
        return None
    return f"{row['elo']:.0f} ± {row['error']:.0f}" + (" (provisional)" if row.get("is_provisional") else "")


def pairs_text(values: Mapping[str, Any]) -> str:
    return " ".join(f"{name}={as_text(value)}" for name, value in values.items())
