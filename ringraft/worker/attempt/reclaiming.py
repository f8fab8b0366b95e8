"""Asks for a new lease on an attempt whose lease has expired, so that a cut in the link does not end its program."""

from __future__ import annotations

import asyncio
import logging
from typing import Final

from ringraft.client import ApiError, ClientError
from ringraft.client.fields import fields_of
from ringraft.reach.backoff import jittered_s
from ringraft.requests.leases import ReclaimRequest
from ringraft.worker.reporting.reports import Cluster

logger = logging.getLogger(__name__)

REQUEST_S: Final = 5.0
RETRY_S: Final = 1.0


async def reclaim(cluster: Cluster, work_id: str, token: int, *, has_exited: bool) -> bool:
    """Whether the attempt has a lease again. Asks until the cluster answers."""
    body = fields_of(lambda: ReclaimRequest)(work_id=work_id, token=token, has_exited=has_exited)
    while True:
        try:
            await cluster.post("/work/reclaim", body, deadline_s=REQUEST_S)
        except ClientError as error:
            if isinstance(error, ApiError) and not error.retryable:
                logger.warning("an item cannot go on action=reclaim_refused work_id=%s error=%s", work_id, error)
                return False
        else:
            logger.info("an item goes on under a new lease action=reclaimed work_id=%s token=%d", work_id, token)
            return True
        await asyncio.sleep(jittered_s(RETRY_S))
