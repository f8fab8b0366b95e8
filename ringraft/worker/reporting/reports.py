"""Delivers spooled reports to the cluster, oldest first, and retries until each one is answered."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections import Counter
from collections.abc import Callable
from concurrent.futures import Executor
from dataclasses import dataclass, replace
from typing import Any, Final, Protocol, TypeVar

from ringraft.base.clock import Clock
from ringraft.client import ApiError, ClientError
from ringraft.client.errors import OVERLOADED
from ringraft.client.work import CONFLICTS, ERROR_CHARS_SURE, UNFIT
from ringraft.reach.backoff import jittered_s
from ringraft.telemetry.trace import serving, traced_request
from ringraft.worker.reporting.spool import Report, Spool, Spooled

logger = logging.getLogger(__name__)

RETRY_BASE_S: Final = 0.1
RETRY_CAP_S: Final = 5.0
SYNC_S: Final = 0.2
"""The reports of short items are fsynced after this time, unless the cluster has acknowledged them by then."""
FORBIDDEN_RETRY_S: Final = 60.0
SERVER_ERROR_RETRY_CAP_S: Final = 60.0
"""The longest retry interval for a report that keeps causing server errors."""
ASIDE_AFTER: Final = 5
"""After this many server errors a report is set aside: it is still retried, but startup and shutdown do not wait for
it.
"""
SHOWN_MAX: Final = 20
"""The maximum number of held reports shown in the status."""
UNAVAILABLE_CODES: Final = frozenset({"no_leader", "no_quorum", "starting", "shutting_down", "disk_full"})
"""Error codes which mean that the cluster accepts no reports at the moment."""
CREDENTIAL_STATUSES: Final = frozenset({401, 403})
T = TypeVar("T")


class Cluster(Protocol):
    """The part of ``ringraft.client.Client`` that the worker uses."""

    async def post(self, path: str, body: Any = None, **options: Any) -> Any: ...

    async def get(self, path: str, **options: Any) -> Any: ...


@dataclass(frozen=True, slots=True)
class Held:
    """The last error in delivering a report, and the time of its next retry."""

    not_before_s: float
    error: str
    tries: int = 0
    """The number of server errors so far."""
    is_forbidden: bool = False

    @property
    def is_aside(self) -> bool:
        """Whether an operator must fix a credential or the cluster before the report can succeed."""
        return self.is_forbidden or self.tries >= ASIDE_AFTER


class Reports:
    """Stores the outcomes of items on disk (the spool) and delivers them to the cluster.

    A report that causes a server error backs off on its own while later reports proceed. When the cluster is
    unreachable all reports wait. Each retry then starts with a different report, so that a report which breaks every
    connection cannot block the others.
    """

    def __init__(self, spool: Spool, cluster: Cluster, clock: Clock, disk: Executor) -> None:
        self._spool = spool
        self._cluster = cluster
        self._clock = clock
        self._disk = disk
        self._changed = asyncio.Event()
        self._idle = asyncio.Event()
        self._failures = 0
        self._held: dict[int, Held] = {}
        """Reports that were rejected and will be retried, by number."""
        self._unreachable: Counter[int] = Counter()
        """The number of times that the cluster was unavailable for each report, by number."""
        self._batched: set[int] = set()
        """Reports that the caller of ``put_for_batch`` is delivering, by number."""
        self._is_unsynced = asyncio.Event()
        self.acknowledged = 0
        self.refused = 0

    def __len__(self) -> int:
        return len(self._spool)

    def __contains__(self, grant: tuple[str, int]) -> bool:
        """Whether a report for the lease (work_id, token) is waiting for delivery."""
        return grant in self._spool

    async def on_disk(self, function: Callable[..., T], *arguments: Any) -> T:
        """Run ``function`` in the worker's disk thread."""
        return await asyncio.get_running_loop().run_in_executor(self._disk, function, *arguments)

    async def put(self, verb: str, work_id: str, token: int, body: dict[str, Any]) -> None:
        """Spool a report and return once it is durable. One that the disk does not take is sent from memory."""
        self._spool.end_segment()
        self._append(verb, work_id, token, body)
        self._spool.end_segment()
        self._changed.set()
        await self._sync()

    async def put_for_batch(self, verb: str, work_id: str, token: int, body: dict[str, Any]) -> Spooled:
        """Spool a report without waiting for a sync. The caller sends it, and then calls ``settle``."""
        spooled = self._append(verb, work_id, token, body)
        self._batched.add(spooled.number)
        self._is_unsynced.set()
        return spooled

    def end_batch(self) -> None:
        """Start a new spool file, so that the reports sent so far can be deleted together."""
        self._spool.end_segment()

    def settle(self, spooled: Spooled, *, is_accepted: bool) -> None:
        """Record the outcome of a batched report. One that was not accepted is sent again on its own."""
        self._batched.remove(spooled.number)
        if is_accepted:
            self._acknowledge(spooled)
        self._changed.set()

    def _append(self, verb: str, work_id: str, token: int, body: dict[str, Any]) -> Spooled:
        report = Report(verb, work_id, token, body, self._clock.wall_ms(), traced_request())
        self._idle.clear()
        try:
            return self._spool.put(report)
        except OSError as error:
            message = "cannot write a report to disk; sending it from memory action=spool_failed work_id=%s error=%s"
            logger.error(message, work_id, error)
            return self._spool.put_in_memory(report)

    async def _sync(self) -> None:
        try:
            if segments := self._spool.take_unsynced():
                await self.on_disk(self._spool.sync, segments)
        except OSError as error:
            # The reports are still in memory, and are delivered from there.
            logger.error("cannot fsync the undelivered reports action=spool_failed error=%s", error)

    async def sync_loop(self) -> None:
        """Periodically fsync the reports of short-running items, until cancelled."""
        while True:
            await self._is_unsynced.wait()
            await asyncio.sleep(SYNC_S)
            self._is_unsynced.clear()
            await self._sync()

    async def close(self) -> None:
        """Make the undelivered reports durable for the next start."""
        self._spool.end_segment()
        await self._sync()

    def held(self) -> list[dict[str, Any]]:
        """The reports that were rejected and will be retried, oldest first, at most ``SHOWN_MAX``."""
        now_s = self._clock.monotonic_s()
        return [
            {
                "work_id": spooled.report.work_id,
                "token": spooled.report.token,
                "verb": spooled.report.verb,
                "tries": held.tries,
                "next_try_in_s": round(max(0.0, held.not_before_s - now_s), 3),
                "error": held.error,
            }
            for spooled in self._spool.oldest_first()
            if (held := self._held.get(spooled.number)) is not None
        ][:SHOWN_MAX]

    def due_results(self) -> list[str]:
        """The ids of the items whose results only wait for the cluster to answer."""
        return [spooled.report.work_id for spooled in self._due() if spooled.report.verb == "complete"]

    async def run(self) -> None:
        """Deliver reports until cancelled."""
        while True:
            self._changed.clear()
            await self.deliver()
            if self._changed.is_set():
                continue
            self._idle.set()
            await self._wait_for_change()

    async def idle(self) -> None:
        """Wait until there is nothing to deliver. ``run`` must be running."""
        await self._idle.wait()

    async def deliver(self) -> None:
        """Deliver the spooled reports. Returns when each one is answered or cannot succeed without an operator."""
        while self._has_pending():
            for spooled in self._due():
                with serving(spooled.report.trace):
                    is_done = await self._deliver(spooled)
                if not is_done:
                    self._failures += 1
                    await asyncio.sleep(jittered_s(min(RETRY_CAP_S, RETRY_BASE_S * 2 ** min(self._failures, 10))))
                    break
                self._failures = 0
            else:
                self._changed.clear()
                if self._has_pending() and not self._due():
                    await self._wait_for_change()

    def _has_pending(self) -> bool:
        """Whether any report is due now, or may still succeed without an operator."""
        return bool(self._due()) or len(self._spool) > sum(1 for held in self._held.values() if held.is_aside)

    def _due(self) -> list[Spooled]:
        """The reports to try now, ordered by the number of failed connections and then by age."""
        now_s = self._clock.monotonic_s()
        due = []
        for spooled in self._spool.oldest_first():
            held = self._held.get(spooled.number)
            if spooled.number not in self._batched and (held is None or held.not_before_s <= now_s):
                due.append(spooled)
        return sorted(due, key=lambda spooled: self._unreachable[spooled.number])

    async def _wait_for_change(self) -> None:
        """Wait until a new report arrives or a failed one is due for a retry."""
        wait_s = None
        if self._held:
            wait_s = max(0.0, min(held.not_before_s for held in self._held.values()) - self._clock.monotonic_s())
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(wait_s):
                await self._changed.wait()

    async def _deliver(self, spooled: Spooled) -> bool:
        """Send one report. Returns False if the cluster is unavailable."""
        report = spooled.report
        try:
            await self._cluster.post(f"/work/{report.verb}", report.request())
        except ApiError as error:
            return self._refused(spooled, error)
        except ClientError as error:
            return self._unavailable(spooled, error)
        self._acknowledge(spooled)
        return True

    def _acknowledge(self, spooled: Spooled) -> None:
        report = spooled.report
        self.acknowledged += 1
        self._remove(spooled)
        logger.info(
            "the cluster acknowledged a report action=%s work_id=%s token=%d spooled=%d",
            report.verb, report.work_id, report.token, len(self._spool),
        )  # fmt: skip

    def _refused(self, spooled: Spooled, error: ApiError) -> bool:
        report = spooled.report
        if error.code in UNAVAILABLE_CODES or error.problem.get("reason") == OVERLOADED:
            return self._unavailable(spooled, error)
        if error.retryable or error.status >= 500 or error.status == 429:
            self._back_off(spooled, error)
            return True
        if error.status in CREDENTIAL_STATUSES:
            # Only the credential is at fault, so keep the result until an operator fixes that.
            until_s = self._clock.monotonic_s() + FORBIDDEN_RETRY_S
            self._held[spooled.number] = Held(until_s, str(error), is_forbidden=True)
            logger.error(
                "the cluster rejected the worker's credential for a report action=report_forbidden work_id=%s error=%s",
                report.work_id,
                error,
            )
            return True
        may_retry = error.code in CONFLICTS
        if (may_retry or error.status in UNFIT) and report.verb == "complete":
            logger.log(
                logging.WARNING if may_retry else logging.ERROR,
                "the cluster refused a result action=result_refused work_id=%s error=%s", report.work_id, error,
            )  # fmt: skip
            body = {"error": f"the cluster refused the result: {error}"[:2000], "retryable": may_retry}
            self._replace(spooled, replace(report, verb="fail", body=body))
            return True
        if error.status in UNFIT and len(report.body.get("error", "")) > ERROR_CHARS_SURE:
            body = {**report.body, "error": report.body["error"][:ERROR_CHARS_SURE]}
            self._replace(spooled, replace(report, body=body))
            return True
        self.refused += 1
        logger.warning(
            "the cluster refused a report; dropped it action=report_refused verb=%s work_id=%s token=%d code=%s",
            report.verb, report.work_id, report.token, error.code,
        )  # fmt: skip
        self._remove(spooled)
        return True

    def _unavailable(self, spooled: Spooled, error: ClientError) -> bool:
        logger.info(
            "cannot deliver a report yet; retrying action=report_waits work_id=%s error=%s",
            spooled.report.work_id,
            error,
        )
        self._unreachable[spooled.number] += 1
        return False

    def _back_off(self, spooled: Spooled, error: ApiError) -> None:
        """Back off from a report that caused a server error. Other reports proceed."""
        held = self._held.get(spooled.number)
        tries = held.tries + 1 if held is not None else 1
        wait_s = min(SERVER_ERROR_RETRY_CAP_S, RETRY_BASE_S * 2 ** min(tries, 10))
        held = self._held[spooled.number] = Held(self._clock.monotonic_s() + wait_s, str(error), tries)
        logger.log(
            logging.WARNING if held.is_aside else logging.INFO,
            "a report failed and will be retried action=report_held work_id=%s tries=%d next_try_in_s=%.1f error=%s",
            spooled.report.work_id, tries, wait_s, error,
        )  # fmt: skip

    def _replace(self, spooled: Spooled, report: Report) -> None:
        self._held.pop(spooled.number, None)
        self._spool.replace(spooled, report)

    def _remove(self, spooled: Spooled) -> None:
        self._held.pop(spooled.number, None)
        self._unreachable.pop(spooled.number, None)
        self._spool.remove(spooled)
