"""Who votes as of each entry, from the events of the log: what a majority is, without asking the code under test."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable

from ringraft.state.model import Event


class VoterBook:
    """Every set of voters that there has been."""

    def __init__(self, founders: Iterable[str]) -> None:
        self._since = [0]
        self._voters = [frozenset(founders)]

    def happened(self, event: Event) -> bool:
        """Take an event of an entry that is applied for the first time; True if the voters are others from then on."""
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
        """Of the voters as of entry ``index``, or of those one change before: a node counts by what it has applied.

        With ``since``, of any that would have done from that entry on.
        """
        named, end = set(node_ids), bisect_right(self._since, index)
        first = max(0, bisect_right(self._since, index if since is None else since) - 2)
        return any(2 * len(voters & named) > len(voters) for voters in self._voters[first:end])
