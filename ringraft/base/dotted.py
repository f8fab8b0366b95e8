"""Dotted names for nested values: ``{"val": {"loss": 1}}`` has ``val.loss``."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

NAME_CHARS_MAX: Final = 200
"""A longer name is cut. Otherwise a long key above many values would multiply their size."""


def flat(nested: Mapping[Any, Any], prefix: str = "") -> dict[str, Any]:
    """The values that are no mappings, by their dotted names."""
    leaves: dict[str, Any] = {}
    for key, value in nested.items():
        name = f"{prefix}{key}"[:NAME_CHARS_MAX]
        if isinstance(value, dict):
            leaves |= flat(value, f"{name}.")
        else:
            leaves[name] = value
    return leaves
