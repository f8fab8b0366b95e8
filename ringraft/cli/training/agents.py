"""How the training commands show agents and their ratings."""

from __future__ import annotations

import string

from ringraft.cli.support.output import OutputFormat, output_format

HASH_CHARS = 12
"""Tables abbreviate model hashes to this length, unless ``-o wide`` is given."""
BOUNDS = ("value", "low", "high")


def short_agent(agent: str) -> str:
    model, at, simulations = agent.partition("@")
    is_hash = len(model) == 64 and set(model) <= set(string.hexdigits)
    return f"{model[:HASH_CHARS]}{at}{simulations}" if is_hash and output_format() is not OutputFormat.WIDE else agent
