"""Fetches the models that the next self-play items will need, while the current ones run.

The cluster gives each item the best model of the moment, so the first items after a promotion would all wait for one
download. A worker therefore fetches the best model of each variant that it is playing, and the newest trained model,
which is the candidate for the next promotion. This only fills the store: it never decides which model an item uses.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable, Collection

from ringraft.client import ClientError
from ringraft.worker.files.staging import Staging
from ringraft.worker.reporting.reports import Cluster

logger = logging.getLogger(__name__)


async def prefetch_models(
    in_use: Callable[[], Collection[str]], cluster: Cluster, staging: Staging, *, every_s: float
) -> None:
    """Look for new models ``every_s``, until cancelled. ``in_use`` returns the input files of the running self-play."""
    variant_of: dict[str, str] = {}
    """By model in use. The cluster stops listing a model some time after it is replaced."""
    fetched: set[str] = set()
    while True:
        await asyncio.sleep(every_s)
        if not (used := in_use()):
            continue
        try:
            rows = (await cluster.get("/models"))["items"]
        except ClientError as error:
            logger.debug("cannot list the models action=prefetch_failed error=%s", error)
            continue
        variant_of |= {model: row["config"] for row in rows for model in (row["model"], *row.get("trained", ()))}
        variant_of = {model: variant for model, variant in variant_of.items() if model in used}
        played = [row for row in rows if row["config"] in variant_of.values()]
        wanted = [*(row["model"] for row in played), *(new for row in played for new in row.get("trained", ())[-1:])]
        fetched.intersection_update(wanted)
        for model in wanted:  # One at a time, so that a candidate does not delay a best model.
            with contextlib.suppress(OSError):  # An item that needs the model reports the error.
                if model and model not in fetched and not await staging.try_fetch([model]):
                    fetched.add(model)
