"""An in-process log and a campaign builder, for the tests of the leader's duties."""

from __future__ import annotations

from typing import Any

from ringraft.scheduling.headroom import Headroom
from ringraft.scheduling.plan import Plan
from ringraft.scheduling.scheduler import Scheduler
from ringraft.state import commands as ops
from ringraft.state.model import Command, Limits
from ringraft.state.records import CampaignOrder
from ringraft.state.tables import Tables
from tests.state.support import Queue

WALL_MS = 1_800_000_000_000
LONG = Limits(lease_default_ms=3_600_000)


def headroom_of(tables: Tables) -> Headroom:
    """What further workers would get from a new leader."""
    return Headroom(Scheduler().view(tables, tables.log_ms))


class Log:
    """A single-voter log backed by a ``Queue``. It records the proposed commands."""

    def __init__(self, queue: Queue) -> None:
        self.queue = queue
        self.machine = queue.machine
        self.proposed: list[Any] = []

    def scheduling_view(self) -> Plan:
        return headroom_of(self.machine.tables).plan

    async def propose(self, command: Command, *, deadline_s: float) -> Any:
        self.proposed.append(command.op)
        return self.queue.do(command.op)


def campaign(queue: Queue, name: str, **fields: Any) -> None:
    order = CampaignOrder(**{"work_type": "selfplay", "config": b"\x80", "class_key": "hex8_2p", **fields})
    queue.done(ops.CreateCampaign(order, name))
