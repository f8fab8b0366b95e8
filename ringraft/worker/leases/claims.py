"""Claims items for a worker's free slots, while the machine is healthy and the spool has room."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import Final

from ringraft.bounds import HELD_ITEMS_MAX
from ringraft.client import ClientError
from ringraft.client.fields import fields_of, if_given
from ringraft.membership.pace import Advice
from ringraft.reach.backoff import jittered_s
from ringraft.requests.leases import ClaimRequest
from ringraft.responses.work import Claimed
from ringraft.worker.attempt.driver import Services
from ringraft.worker.bundles.setup_failover import PAUSE_S
from ringraft.worker.leases.registration import Registration
from ringraft.worker.leases.slots import Slots
from ringraft.worker.reporting.spool import REPORTS_MAX

logger = logging.getLogger(__name__)

CLAIM_WAIT_S: Final = 20.0
"""The long-poll time of a claim."""
LENT_CLAIM_WAIT_S: Final = 2.0
"""The long-poll time while a GPU is lent, because only the next claim can offer that GPU again."""
CLAIM_ITEMS_MAX: Final = 100


class Claims:
    """The claim loop. One claim is in flight at a time."""

    def __init__(
        self, node: Registration, slots: Slots, services: Services, lease_s: float, advice: Callable[[], Advice]
    ) -> None:
        self.claimed = 0
        self.is_drained = False
        """Whether an operator has drained this node, which each claim's answer reports."""
        self._node = node
        self._slots = slots
        self._services = services
        self._lease_s = lease_s
        self._advice = advice

    async def run(self) -> None:
        """Claim until cancelled."""
        node, slots, reports = self._node, self._slots, self._services.reports
        if not node.executors.work_types:
            logger.error("no executor is available; the worker claims nothing action=nothing_offered")
            return
        task = asyncio.current_task()
        while task is not None and not task.cancelling():  # A request that times out may absorb the cancellation.
            if slots.has_passed_on:
                await asyncio.sleep(PAUSE_S)
                slots.has_passed_on = False
            slots.has_room.clear()
            if (count := min(slots.free + slots.backlog.wanted(), CLAIM_ITEMS_MAX)) <= 0:
                await slots.has_room.wait()
            elif len(reports) + len(slots.attempts) + len(slots.backlog) + count > REPORTS_MAX:
                logger.error(
                    "too many reports await delivery; claims are paused action=spool_full spooled=%d", len(reports)
                )
                await asyncio.sleep(node.poll_s)
            elif not await node.is_healthy():
                # Idle warm processes may be using the memory that the machine lacks.
                self._services.processes.end_idle()
                await asyncio.sleep(node.poll_s)
            else:
                if node.is_due:
                    await node.register()
                await self._claim(count)
                slots.dispatch()

    async def _claim(self, count: int) -> None:
        """Claim up to ``count`` items into the backlog.

        A claim for more than the free slots does not long-poll, because items that arrive later may be long-running.
        """
        node, slots, not_lent = self._node, self._slots, self._services.gpus.not_lent()
        wait_s = CLAIM_WAIT_S if not_lent is None else LENT_CLAIM_WAIT_S
        if count > slots.free:
            wait_s = 0.0
        stretch = max(1, int(self._advice().lease_s / self._lease_s))
        body = fields_of(lambda: ClaimRequest)(
            node_id=node.node_id,
            work_types=node.executors.work_types,
            max_items=count,
            lease_s=stretch * self._lease_s,
            wait_s=wait_s,
            capabilities=if_given(None if not_lent is None else {**node.capabilities, "gpus": not_lent}),
            held=if_given(self._held() or None),
        )
        key = f"{node.node_id}-{node.incarnation}-{node.clock.wall_ms()}-{self.claimed}"
        first_s = asyncio.get_running_loop().time()
        while True:
            asked_s = node.clock.monotonic_s()
            started_s = asyncio.get_running_loop().time()
            try:
                answer: Claimed = await node.cluster.post("/work/claim", body, key=key, wait_s=wait_s)
            except ClientError as error:
                logger.warning("cannot claim work; retrying action=claim_failed error=%s", error)
                await asyncio.sleep(jittered_s(node.poll_s))
                if error.outcome == "unknown":
                    continue  # the claim may have succeeded, so retry with the same key
                return
            node.note_contact(asked_s)
            items = slots.read_granted(answer["items"])
            self._note_drained("node_draining" in answer["reasons"])
            if not items and asyncio.get_running_loop().time() - started_s < wait_s / 2:
                await asyncio.sleep(node.poll_s)  # the long poll ended early
            self.claimed += len(items)
            slots.backlog.add(items, asked=count, asked_s=first_s, free=slots.free, stretch=stretch)
            return

    def _held(self) -> list[str]:
        """The items that a claim must not replace, should it arrive after their leases have expired."""
        running = [attempt.work_id for attempt in self._slots.attempts.values() if attempt.wants_lease]
        return [*running, *self._services.reports.due_results()][:HELD_ITEMS_MAX]

    def _note_drained(self, is_drained: bool) -> None:
        if is_drained != self.is_drained:
            message = "this node is drained and gets no new work" if is_drained else "this node is no longer drained"
            logger.info(
                "%s action=%s running=%d", message, "drained" if is_drained else "undrained", len(self._slots.attempts)
            )
        self.is_drained = is_drained
