"""What decides, beside the log's own election, who leads.

To lead means to stamp time, to make entries and to run the duties. Only the log's leader can make entries,
and it does so only under an epoch that its mandate gives it.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Protocol

from ringraft.consensus.base import Leadership, ProposalError, Status
from ringraft.consensus.modes.log_access import Footing


class Leading(Protocol):
    """What the log asks of whoever says who leads. Called on the event loop, while the log is open."""

    def number(self, term: int) -> int | None:
        """The epoch under which this node may make entries while it leads the log in ``term``; None: it may not."""
        ...

    def may_read(self) -> bool:
        """Whether this node, which leads the log, may tell reads what they must have applied."""
        ...

    def take(self, peer_id: str, body: bytes) -> None:
        """This peer's mandate said something. Raises WireError."""
        ...

    def drive(self) -> float:
        """The log has taken a step. Returns when to be driven again at the latest, on the monotonic clock."""
        ...


class Mandate(Leading, Protocol):
    """Who leads, in one mode."""

    def refusal(self) -> ProposalError | None:
        """Why this node takes no proposals and reads now; None: the log decides."""
        ...

    def leadership(self) -> Leadership:
        """Who leads now, under which epoch."""
        ...

    def shown(self, status: Status) -> Status:
        """What the log says of itself, with who leads put in."""
        ...

    async def transfer(self, to: str | None, *, deadline_s: float) -> str:
        """Let another lead; as ``Consensus.transfer``."""
        ...

    def end(self) -> None:
        """Another mandate follows, or the node stops."""
        ...


Found = Callable[[Footing], Mandate]
"""Makes the mandate of a mode on an open log."""


class ByTerm:
    """The log's own leader leads: mode ``raft``."""

    def __init__(self, footing: Footing) -> None:
        self._footing = footing

    def number(self, term: int) -> int | None:
        return term

    def may_read(self) -> bool:
        return True

    def refusal(self) -> ProposalError | None:
        return None

    def leadership(self) -> Leadership:
        return self._footing.log_leadership()

    def shown(self, status: Status) -> Status:
        return status

    def take(self, peer_id: str, body: bytes) -> None:
        """Another that has not applied the change of mode yet: it will."""

    def drive(self) -> float:
        return math.inf

    async def transfer(self, to: str | None, *, deadline_s: float) -> str:
        return await self._footing.transfer(to, deadline_s)

    def end(self) -> None:
        """It holds nothing."""
