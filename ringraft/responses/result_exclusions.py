"""Responses about the results that are kept out of ratings."""

from typing import Literal, TypedDict

from ringraft.responses.parts import Time


class ResultCount(TypedDict):
    results: int
    games: int


class ResultExclusion(TypedDict):
    config: str
    item: str | None
    agent: str | None
    node: str | None
    since: Time | None
    until: Time | None
    at: Time
    by: str
    why: str


class ResultsChanged(TypedDict):
    status: Literal["excluded", "included"]
    config: str
    dry_run: bool
    changed: ResultCount
    """The results that went or came."""
    excluded: ResultCount
    """All that are excluded afterwards."""
    has_changed_rules: bool
    still_excluded: ResultCount
    """After an inclusion: the selected results that another exclusion covers."""
