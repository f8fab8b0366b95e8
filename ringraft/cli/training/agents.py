"""How the training commands show agents and their ratings."""

from __future__ import annotations

import string
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from ringraft.cli.support.output import OutputFormat, as_text, output_format, wants_everything
from ringraft.cli.support.quantity import Quantity

if TYPE_CHECKING:
    from ringraft.responses.generations import GenerationDetails, RatedGeneration
    from ringraft.responses.ratings import TrainedModel

HASH_CHARS = 12
"""Tables abbreviate model hashes to this length, unless ``-o wide`` is given."""


def short_agent(agent: str) -> str:
    model, at, simulations = agent.partition("@")
    is_hash = len(model) == 64 and set(model) <= set(string.hexdigits)
    return f"{model[:HASH_CHARS]}{at}{simulations}" if is_hash and not wants_everything() else agent


def agent_text(agent: str, name: str | None) -> str:
    """Show a model by its name. Output for programs keeps the hash, and has the name in another column."""
    return name if name and output_format() is OutputFormat.TABLE else short_agent(agent)


def rating_text(row: GenerationDetails | RatedGeneration | TrainedModel | None) -> str | None:
    """Format a model's ``elo`` with half its 95 % interval: ``1204 ± 85``."""
    if row is None or row["elo"] is None or row["error"] is None:
        return None
    text = f"{row['elo']:.0f} ± {row['error']:.0f}" + (" (provisional)" if row["is_provisional"] else "")
    return Quantity.of(text, value=row["elo"], error=row["error"])


def pairs_text(values: Mapping[str, Any]) -> str:
    return " ".join(f"{name}={as_text(value)}" for name, value in values.items())
