"""The check that the target of a leadership transfer makes before it stands for election.

The target raises its term without a pre-vote, and that deposes the leader. If it reaches no majority, it cannot win,
and the cluster has no leader until the next election. So it first sends a pre-vote request to every voter. They refuse
it, since they have a leader, but any answer shows that messages pass both ways. Voters of every version answer.
"""

from __future__ import annotations

from ringraft.base.clock import Clock
from ringraft.consensus.core.messages import PreVote, PreVoted, encode
from ringraft.consensus.core.pysyncobj_adapter import Electorate, LogHost
from ringraft.consensus.core.safety import quorum_size


class Takeover:
    """Checks that the target of a leadership transfer can reach a majority before it campaigns.

    The target raises its term without a pre-vote, which deposes the leader. If the target cannot reach a majority, the
    cluster has no leader until the next election. So it first sends a pre-vote to every voter. They refuse it, because
    they have a leader, but any response shows that the link works both ways. Voters of every version respond.
    """

    def __init__(self, *, node_id: str, electorate: Electorate, host: LogHost, clock: Clock, patience_s: float) -> None:
        """Responses later than ``patience_s`` are ignored, because the leader has abandoned the transfer by then."""
        self._node_id = node_id
        self._electorate = electorate
        self._host = host
        self._clock = clock
        self._patience_s = patience_s
        self._term = 0
        self._until_s = 0.0
        self._reached: set[str] = set()

    def begin(self, request: PreVote) -> None:
        """Send ``request`` to the other voters."""
        self._term, self._until_s, self._reached = request.term, self._clock.monotonic_s() + self._patience_s, set()
        for voter in self._electorate.voters():
            if voter != self._node_id:
                self._host.send(voter, encode(request))

    def completes_majority(self, peer_id: str, answer: PreVoted) -> bool:
        """Handle a response. Returns True once per check, when a majority has responded in time."""
        if answer.asked_term != self._term or self._clock.monotonic_s() >= self._until_s:
            return False
        if self._electorate.counts(peer_id):
            self._reached.add(peer_id)
        if len(self._reached) + 1 < quorum_size(self._electorate.voters()):
            return False
        self._until_s = 0.0
        return True
