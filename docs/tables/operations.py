"""The tables of jobs, machines and the cluster. Every value is imported from the code that enforces it."""

from __future__ import annotations

FIELDS: list[str] = []
LIMITS: list[str] = []
