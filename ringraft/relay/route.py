"""The route to a node: direct, or through the voter that relays for it."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class NodeRoute:
    """Requests go to ``node_id`` at ``url``, with ``before`` as a path prefix.

    The prefix is empty for a direct route.
    """

    node_id: str
    url: str
    before: str = ""

    @property
    def base(self) -> str:
        """The URL prefix for paths on the target node."""
        return self.url.rstrip("/") + self.before
