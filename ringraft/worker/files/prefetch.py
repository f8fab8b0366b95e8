"""Fetches the models that the next self-play items will need, while the current ones run.

The cluster gives each item the best model of the moment, so the first items after a promotion would all wait for one
download. A worker therefore fetches the best model of each variant that it is playing, and the newest trained model,
which is the candidate for the next promotion, unless most of the last candidates were rejected. This only fills the
store: it never decides which model an item uses.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections import defaultdict
from collections.abc import Callable, Mapping
from typing import Final

from ringraft.client import ClientError
from ringraft.data.traffic import CAUSE
from ringraft.responses.parts import Items
from ringraft.responses.training import Models
from ringraft.worker.files.staging import Staging
from ringraft.worker.reporting.reports import Cluster

logger = logging.getLogger(__name__)

CANDIDATES_KEPT: Final = 8


class Candidates:
    """The last candidates of one variant that this worker has seen, and which of them became the best."""

    def __init__(self) -> None:
        self._was_best: dict[str, bool] = {}

    def worth_fetching(self, row: Models) -> list[str]:
        """The candidate in a row of ``/models``, if at least half of those before it became the best."""
        newest = row["trained"][-1:]
        for model in newest:
            self._was_best.setdefault(model, False)
        if row["model"] and row["model"] in self._was_best:
            self._was_best[row["model"]] = True
        self._was_best = dict(list(self._was_best.items())[-CANDIDATES_KEPT - 1 :])
        before = [was_best for model, was_best in self._was_best.items() if model not in newest]
        return newest if 2 * sum(before) >= len(before) else []


async def prefetch_models(
    in_use: Callable[[], Mapping[str, str]],
    cluster: Cluster,
    staging: Staging,
    *,
    every_s: float,
    tag: Callable[[], str | None] = lambda: None,
) -> None:
    """Look for new models ``every_s``, until cancelled. ``in_use`` maps the inputs of self-play to their loops.

    The cluster is asked only if ``tag`` has changed, or is None.
    """
    rows: list[Models] = []
    rows_tag: str | None = None
    variant_of: dict[str, str] = {}
    """By model in use. The cluster stops listing a model some time after it is replaced."""
    fetched: set[str] = set()
    candidates: defaultdict[str, Candidates] = defaultdict(Candidates)
    while True:
        await asyncio.sleep(every_s)
        if not (used := in_use()):
            continue
        try:
            if (current := tag()) is None or current != rows_tag:
                listed: Items[Models] = await cluster.get("/models" if current is None else "/models?holders=false")
                rows = listed["items"]
            rows_tag = current
        except ClientError as error:
            logger.debug("cannot list the models action=prefetch_failed error=%s", error)
            continue
        variant_of |= {model: row["config"] for row in rows for model in (row["model"], *row["trained"]) if model}
        variant_of = {model: variant for model, variant in variant_of.items() if model in used}
        played = [row for row in rows if row["config"] in variant_of.values()]
        wanted = {row["model"]: row["config"] for row in played if row["model"]}
        wanted |= {new: row["config"] for row in played for new in candidates[row["config"]].worth_fetching(row)}
        loop_of = {variant: used[model] for model, variant in variant_of.items()}
        fetched.intersection_update(wanted)
        for model, variant in wanted.items():  # One at a time, so that a candidate does not delay a best model.
            CAUSE.set(loop_of[variant])
            with contextlib.suppress(OSError):  # An item that needs the model reports the error.
                if model not in fetched and not await staging.try_fetch([model]):
                    fetched.add(model)
