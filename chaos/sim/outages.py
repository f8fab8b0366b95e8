"""A majority that is well and linked has a leader soon, whatever is still wrong with the others.

That the queue runs dry after healing does not show it: a real minority stays dead, or half cut off, for hours.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import combinations, permutations

from chaos.sim.context import WorldContext
from chaos.sim.node import Process
from chaos.sim.plan import APART

RESENT_S = 2.0
"""What several lost packets in a row may add."""
ELECTIONS_MAX = 6
"""Election time-outs, of the longest: votes may split again and again."""


class Outages:
    """Since when each such majority has been without a leader."""

    def __init__(self, world: WorldContext) -> None:
        self._world = world
        self._since_s: dict[object, float] = {}

    def look(self, well: list[Process]) -> None:
        """Called several times a second. Raises Broken."""
        world = self._world
        now_s, before, self._since_s = world.queue.now_s, self._since_s, {}
        # A leader that is to go is asked to hand over four times a second.
        if world.replacements.under_way or world.faults.is_stormy:
            return
        for majority in self._leaderless(well):
            links = tuple(source.links.open_to(target.node_id) for source, target in permutations(majority, 2))
            if all(links):
                since_s = self._since_s[majority, links] = before.get((majority, links), now_s)
                if now_s - since_s > self._limit_s(majority):
                    names = ", ".join(process.node_id for process in majority)
                    told = f"{names} are well and linked, and have had no leader for {now_s - since_s:.1f} s"
                    world.monitors.broken("no_leader", told)

    def _leaderless(self, well: list[Process]) -> Iterator[tuple[Process, ...]]:
        """Majorities of those that have their vote, know who else has one, and hear no leader.

        A voter with a vote floor may have to wait for every other voter, so it counts only when all are there.
        """
        voters, waiting = self._world.node_ids, []
        for process in well:
            node = process.consensus.node
            has_leader = node.access.live_leader_id() is not None and process.consensus.status().leader_id is not None
            if not has_leader and APART[0] <= process.machine.rate <= APART[1]:
                if (
                    node.voter_set.may_campaign()
                    and node.voter_set.voters() == voters
                    and not process.machine.is_harmed
                ):
                    waiting.append(process)
        yield from combinations([process for process in waiting if not process.has_vote_floor()], len(voters) // 2 + 1)
        if len(waiting) == len(voters):
            yield tuple(waiting)

    def _limit_s(self, majority: tuple[Process, ...]) -> float:
        plan = self._world.plan
        limit_s = RESENT_S + ELECTIONS_MAX * plan.election_max_ms / 1000
        # A voter that was just admitted grants nothing for a lease.
        is_by_lease = any(process.consensus.mode == "bully" for process in majority)
        return limit_s + (plan.leader_lease_ms / 1000 if is_by_lease else 0.0)
