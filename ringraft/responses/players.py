"""Responses about the names of models, and about results that are imported."""

from typing import NotRequired, TypedDict


class ResultsImported(TypedDict):
    config: str
    import_id: str
    known: list[str | None]
    """For each result, the `work_id` under which the cluster had it. Null if it is new."""
    excluded: list[str]
    """The imports among those that are excluded from the ratings."""
    warnings: list[str]
    has_imports: NotRequired[bool]
    """Only for a request without results: whether the variant has any from elsewhere, also excluded ones."""


class AgentNamed(TypedDict):
    config: str
    agent: str
    name: str | None
