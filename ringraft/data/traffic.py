"""Counts the bytes of files that this node receives and sends, and reports them to the cluster."""

from __future__ import annotations

import logging
from contextvars import ContextVar
from typing import Any, Final

from ringraft.client import Client, ClientError
from ringraft.client.fields import fields_of
from ringraft.requests.nodes import LoopTraffic, TrafficReport
from ringraft.responses.work import WorkItem
from ringraft.state.legacy.ids import loop_id_in
from ringraft.state.traffic import LOOPS_MAX

log = logging.getLogger(__name__)

PATH: Final = "/nodes/traffic"
LAST_REPORT_S: Final = 1.0
"""How long a stopping node tries to report."""

CAUSE: ContextVar[str] = ContextVar("cause", default="")
"""The id of the loop for which the current task transfers files, if any."""


def loop_id_of(item: WorkItem) -> str:
    """Return the loop of an item, or an empty string. Those of release 0.4 have no origin."""
    if "origin" in item:
        return item["origin"]["loop"] or ""
    is_made_by_cluster = (item["parent"] or "campaign" in item) and "added_by" not in item
    return loop_id_in(item["work_id"].lower()) if is_made_by_cluster else ""


class Traffic:
    """The bytes that the cluster has not heard of. A report is repeated unchanged until it is acknowledged."""

    def __init__(self) -> None:
        self._counts: dict[str, list[int]] = {}
        """[in, out] by loop; what is of none has an empty key."""
        self._report: dict[str, Any] | None = None
        self._number = 0

    def count(self, *, in_bytes: int = 0, out_bytes: int = 0) -> None:
        loop_id = CAUSE.get()
        is_listed = loop_id in self._counts or len(self._counts) < LOOPS_MAX
        counts = self._counts.setdefault(loop_id if is_listed else "", [0, 0])
        counts[0] += in_bytes
        counts[1] += out_bytes

    async def report(self, cluster: Client, node_id: str, incarnation: int, deadline_s: float | None = None) -> None:
        """Send what is new, if anything."""
        if self._report is None and self._counts:
            counts, self._counts, self._number = self._counts, {}, self._number + 1
            self._report = fields_of(lambda: TrafficReport)(
                node_id=node_id,
                incarnation=incarnation,
                number=self._number,
                in_bytes=sum(in_bytes for in_bytes, _ in counts.values()),
                out_bytes=sum(out_bytes for _, out_bytes in counts.values()),
                loops=[
                    fields_of(lambda: LoopTraffic)(id=name, in_bytes=in_bytes, out_bytes=out_bytes)
                    for name, (in_bytes, out_bytes) in counts.items()
                    if name
                ],
            )
        if self._report is not None:
            try:
                await cluster.post(PATH, self._report, deadline_s=deadline_s)
                self._report = None
            except ClientError as error:
                log.debug("cannot report this node's traffic action=traffic_waits error=%s", error)
