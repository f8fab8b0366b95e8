"""Starts a voter's notifications, and names the conditions that they watch."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator

from ringraft.base.clock import Clock
from ringraft.base.loops import Loops
from ringraft.duties.notify import conditions
from ringraft.duties.notify.delivery import Delivery
from ringraft.duties.notify.notices import POLL_S, Notices
from ringraft.duties.notify.sealing import Seal
from ringraft.membership.machines import Machine
from ringraft.node.voter import Voter
from ringraft.settings.tree import Settings
from ringraft.state.records import NoticeRecord
from ringraft.state.tables import Tables


def start_notifications(
    voter: Voter, machines: Callable[[], list[Machine]], settings: Settings, url: str, clock: Clock, loops: Loops,
    outcome_of: Callable[[NoticeRecord], Awaitable[list[str]]],
) -> None:  # fmt: skip
    """``url`` is this node's own."""

    def leads() -> bool:
        return voter.consensus.status().acting_leader_id == settings.node.node_id

    def present(tables: Tables) -> Iterator[conditions.Condition]:
        found = machines()
        yield from conditions.of_work(tables, settings.notify)
        yield from conditions.of_nodes(tables, found, settings.notify)
        yield from conditions.of_gpus(found, settings.notify)
        yield from conditions.of_pools(tables, voter.pools.problems(), settings.notify)
        yield from conditions.of_disks(tables, voter.replicator.status())

    replica, consensus = voter.replica, voter.consensus
    notices = Notices(
        replica=replica, consensus=consensus, conditions=present, settings=settings.notify, clock=clock, leads=leads
    )
    seal, dashboard_url = Seal(settings.auth.keys()), settings.notify.dashboard_url or url
    delivery = Delivery(
        replica=replica, consensus=consensus, seal=seal, dashboard_url=dashboard_url, clock=clock, leads=leads,
        outcome_of=outcome_of,
    )  # fmt: skip
    loops.every("notices", POLL_S, notices.run)
    loops.continuous("notify", delivery.run)
