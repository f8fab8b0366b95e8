"""The tables of games and their training. Every value is imported from the code that enforces it."""

from __future__ import annotations

FIELDS: list[str] = []
LIMITS: list[str] = []
