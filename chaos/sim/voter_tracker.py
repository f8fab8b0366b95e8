"""Tracks the voter set from log events, to compute majorities independently of the code under test."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable

from ringraft.state.model import Event


class VoterTracker:
    """The voter set at every log index."""

    def __init__(self, initial_voters: Iterable[str]) -> None:
        self._since = [0]
        self._voters = [frozenset(initial_voters)]

    def on_event(self, event: Event) -> bool:
        """Process an event of a newly applied entry. Returns True if the voter set changed."""
        voters = self._voters[-1]
        if event.type == "VOTER_REMOVED":
            voters -= {event.data["node_id"]}
        elif event.type == "VOTER_ADMITTED":
            voters |= {event.data["node_id"]}
        if voters == self._voters[-1]:
            return False
        self._since.append(event.index)
        self._voters.append(voters)
        return True

    def is_majority(self, node_ids: Iterable[str], index: int, *, since: int | None = None) -> bool:
        """Return whether the nodes are a majority of the voter set at ``index``, or of the previous set.

        The previous set counts because a node uses the configuration that it has applied. With ``since``, any set that
        was valid from that index on counts.
        """
        named, end = set(node_ids), bisect_right(self._since, index)
        first = max(0, bisect_right(self._since, index if since is None else since) - 2)
        return any(2 * len(voters & named) > len(voters) for voters in self._voters[first:end])
