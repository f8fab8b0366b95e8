"""One item held by this process: started, kept while it is worked on, and reported at the end."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping
from types import TracebackType
from typing import Any, Final

from ringraft.base.endings import ERROR_CHARS_MAX, Broken, completion, exit_code, raised
from ringraft.base.payload import NotStorable, largest_field, storable_progress
from ringraft.client.cluster import Client
from ringraft.client.errors import ApiError, ClientError
from ringraft.client.records import WorkItem

logger = logging.getLogger(__name__)

LEASE_S: Final = 30.0
RENEW_SHARE: Final = 3
"""A renewal begins when this part of the lease is over: two may fail."""
GONE: Final = frozenset({"stale_token", "already_final", "not_found"})
UNFIT: Final = frozenset({400, 413, 422})
"""The cluster does not take this result as it is: repeating it, or the run, would change nothing."""
ERROR_CHARS_SURE: Final = 64
"""An error text that any cluster takes: the least that ``queue.error_chars_max`` may be."""
COMPLETE_S: Final = 600.0
"""How long a result is offered to a cluster that does not take it."""


class LeaseGone(Exception):
    """The item is somebody else's by now, or was cancelled: what was made here does not count."""


class TaskFailed(Exception):
    """Carries whatever a task raised, also what asyncio must not see: SystemExit, StopIteration, CancelledError."""

    def __init__(self, broken: Broken) -> None:
        super().__init__(broken.error)
        self.broken = broken


class Work:
    """As a context: completed with ``result`` at its end; failed when the block raises; released when it is cancelled.

    ``is_gone`` turns true when the lease is lost or the item was cancelled: stop then, nobody waits for the result.
    Leaving the block raises LeaseGone if it was so. ``progress`` may be set at any time, from any thread, and is told
    with the next renewal. A result that cannot be stored fails the item for good, and leaving the block raises.
    """

    def __init__(self, client: Client, body: Mapping[str, Any], node_id: str, lease_s: float) -> None:
        self.item = WorkItem.of(body)
        self.result: Any = None
        self.progress: Any = None
        self.gone = asyncio.Event()
        """For those that wait for it in the client's loop."""
        self._client = client
        self._node_id = node_id
        self._lease_s = lease_s
        self._held = {"work_id": self.item.work_id, "token": body["lease"]["token"]}
        self._keeping: asyncio.Task[None] | None = None

    @property
    def config(self) -> Mapping[str, Any]:
        """Of the item."""
        return self.item.config

    @property
    def is_gone(self) -> bool:
        return self.gone.is_set()

    async def __aenter__(self) -> Work:
        # Renewed before anything else is asked: the cluster may be slow to answer that.
        self._keeping = asyncio.create_task(self._keep(), name=f"work-{self.item.work_id}")
        try:
            await self._tell("/work/start", {})
        except BaseException:
            await self._let_go()
            raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            await self._report(error)
        finally:
            await self._let_go()

    async def _report(self, error: BaseException | None) -> None:
        if error is None:
            await self._complete()
        elif isinstance(error, TaskFailed):
            await self._hand_back(error.broken)
        elif isinstance(error, Exception) or (isinstance(error, SystemExit) and exit_code(error) != 0):
            await self._hand_back(raised(error))
        else:
            await self._hand_back(None)

    async def _complete(self) -> None:
        """A result that cannot be stored fails the item for good. Raises NotStorable, LeaseGone, ClientError."""
        try:
            fields = completion(self.result)
        except NotStorable as error:
            await self._hand_back(raised(error))
            raise
        try:
            # Renewed meanwhile, and worth more than the wait: what was made may have taken hours.
            await self._tell("/work/complete", fields, deadline_s=COMPLETE_S)
        except ApiError as error:
            if error.status in UNFIT:
                why = f"the cluster refused the result: {error} (largest: {largest_field(fields['result'], 'result')})"
                await self._hand_back(Broken(why[:ERROR_CHARS_MAX], False))
            raise

    async def _hand_back(self, broken: Broken | None) -> None:
        """Fail the attempt, or with None release the item without spending one."""
        try:
            if broken is None:
                await self._tell("/work/release", {})
            else:
                await self._fail(broken)
        except (LeaseGone, ClientError) as unsaid:
            # What the block raised matters more; the lease ends by itself.
            logger.warning("%s was not handed back action=not_reported error=%s", self.item.work_id, unsaid)

    async def _fail(self, broken: Broken) -> None:
        try:
            await self._tell("/work/fail", {"error": broken.error, "retryable": broken.retryable})
        except ApiError as error:
            if error.status not in UNFIT:
                raise
            await self._tell("/work/fail", {"error": broken.error[:ERROR_CHARS_SURE], "retryable": broken.retryable})

    async def _tell(self, path: str, more: Mapping[str, Any], *, deadline_s: float | None = None) -> None:
        """Raises LeaseGone, ClientError."""
        if self.is_gone:
            raise LeaseGone(f"{self.item.work_id} is not held here any more")
        try:
            await self._client.post(path, {**self._held, **more}, deadline_s=deadline_s)
        except ApiError as error:
            if error.code not in GONE:
                raise
            self.gone.set()
            raise LeaseGone(f"{self.item.work_id} is not held here any more: {error.detail}") from error

    async def _keep(self) -> None:
        interval_s = pause_s = self._lease_s / RENEW_SHARE
        while not self.is_gone:
            await asyncio.sleep(pause_s)
            try:
                told = await self._renew(interval_s)
            except ClientError as error:
                # Only a token decides that it is over: a result that comes late may still be the first.
                logger.warning("%s was not renewed action=renew_failed error=%s", self.item.work_id, error)
                pause_s = interval_s / 10  # the rest of the lease is there to ask again
                continue
            pause_s = interval_s
            if not told["ok"] or told.get("cancel"):
                self.gone.set()

    async def _renew(self, deadline_s: float) -> Mapping[str, Any]:
        """The cluster's word on the lease. Progress that cannot be told must not cost it. Raises ClientError."""
        progress, errors = storable_progress(self.progress)
        told = None
        if progress is not None:
            try:
                told = await self._ask({**self._held, "progress": progress}, deadline_s)
            except ClientError as error:
                errors.append(str(error))  # a node breaks off what is far too long
        if told is not None and told.get("code") == "too_large":
            told = None
            errors.append("it is too large")
        if errors:
            why = "; ".join(errors)
            logger.warning("%s: progress is left out action=progress_refused error=%s", self.item.work_id, why)
        return told or await self._ask(self._held, deadline_s)

    async def _ask(self, lease: Mapping[str, Any], deadline_s: float) -> Mapping[str, Any]:
        body = {"node_id": self._node_id, "leases": [lease]}
        told: Mapping[str, Any] = (await self._client.post("/work/renew", body, deadline_s=deadline_s))["leases"][0]
        return told

    async def _let_go(self) -> None:
        if self._keeping is not None:
            self._keeping.cancel()
            await asyncio.gather(self._keeping, return_exceptions=True)
