"""Responses about the names of models, and about results that are imported."""

from typing import TypedDict


class ResultsImported(TypedDict):
    config: str
    import_id: str
    known: list[str | None]
    """For each result, the `work_id` under which the cluster had it. Null if it is new."""
    excluded: list[str]
    """The imports among those that are excluded from the ratings."""
    warnings: list[str]


class AgentNamed(TypedDict):
    config: str
    agent: str
    name: str | None
