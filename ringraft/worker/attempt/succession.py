"""Asks the cluster for the successor of an item of continuous self-play (see ``process/continuous.py``)."""

from __future__ import annotations

import asyncio
import logging
import secrets
from typing import Final, Protocol

from ringraft.client import ClientError
from ringraft.client.fields import fields_of
from ringraft.reach.backoff import jittered_s
from ringraft.requests.leases import SuccessorRequest
from ringraft.responses.work import Successor, WorkItem
from ringraft.worker.item import LeasedItem
from ringraft.worker.process.continuous import Answer, Question
from ringraft.worker.process.engine import Engine
from ringraft.worker.reporting.reports import Cluster

logger = logging.getLogger(__name__)

RETRY_S: Final = 1.0


class Slot(Protocol):
    """The worker's slots, as an attempt with an engine sees them."""

    count: int

    @property
    def has_room_for_successor(self) -> bool: ...

    def hand_over(self, token: int, successor: WorkItem, engine: Engine | None, asked_s: float) -> None: ...


class Succession:
    def __init__(self, item: LeasedItem, cluster: Cluster, slot: Slot) -> None:
        self._item = item
        self._cluster, self._slot = cluster, slot
        self._asked_s = 0.0

    async def ask(self, question: Question) -> Answer:
        """Return the cluster's answer. After a refusal the item goes on, because its renewals deal with its lease."""
        body = fields_of(lambda: SuccessorRequest)(
            work_id=self._item.work_id,
            token=self._item.token,
            games=question.games,
            is_due=question.is_due,
            switches_models=question.switches_models,
            warm_up_s=question.warm_up_s,
            is_early=question.is_early,
            has_room=self._slot.has_room_for_successor,
            slots=self._slot.count,
        )
        key, is_unknown = secrets.token_hex(16), False
        self._asked_s = asyncio.get_running_loop().time()
        while True:
            try:
                answer: Successor = await self._cluster.post("/work/successor", body, key=key)
            except ClientError as error:
                message = "cannot get the next item of an engine action=successor_failed work_id=%s error=%s"
                logger.info(message, self._item.work_id, error)
                # A successor may have been granted, which only the same request can tell.
                is_refused = getattr(error, "status", 500) < 500 and not getattr(error, "retryable", True)
                is_unknown = not is_refused and (is_unknown or error.outcome == "unknown")
                if not is_unknown:
                    return Answer()
                await asyncio.sleep(jittered_s(RETRY_S))
            else:
                return Answer(answer["item"], answer["why"] if answer["action"] == "stop" else None)

    def hand_over(self, successor: WorkItem, engine: Engine | None) -> None:
        self._slot.hand_over(self._item.token, successor, engine, self._asked_s)
