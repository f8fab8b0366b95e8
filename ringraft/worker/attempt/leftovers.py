"""Ends the attempts that the worker's previous incarnation left: kills their programs and delivers their results.

A new incarnation's registration ends the leases of the previous one. So the worker registers, and takes new work, only
after it has delivered each finished result or lost its lease. Until then it renews those leases itself.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from dataclasses import replace
from typing import Any, TypeGuard

import msgspec

from ringraft.bounds import WAITING_CHARS_MAX
from ringraft.client import ClientError
from ringraft.client.fields import fields_of, if_given
from ringraft.data.transfer import TransferFailed
from ringraft.payloads.job import StoredArtifact
from ringraft.requests.leases import LeaseRenewal, RenewRequest
from ringraft.responses.work import Renewed, WorkItem
from ringraft.worker.attempt.driver import Services
from ringraft.worker.attempt.masking import Masking
from ringraft.worker.attempt.reclaiming import REQUEST_S, reclaim
from ringraft.worker.attempt.states import REPLACED_CODES, REQUEUED_CODES
from ringraft.worker.attempt.waiting import upload_wait
from ringraft.worker.files.item_directories import checkpoint_path
from ringraft.worker.files.job_output import keep_with_earlier
from ringraft.worker.files.partial_artifacts import record_partial
from ringraft.worker.files.scratch import remove_tree
from ringraft.worker.files.staging import StoredArtifacts, storage_failure
from ringraft.worker.item import read_item
from ringraft.worker.process.run_files import Leftover, clear_leftovers
from ringraft.worker.reporting.redaction import Redactor
from ringraft.worker.reporting.reports import Cluster

logger = logging.getLogger(__name__)


class _Lease:
    """The lease of a finished attempt whose files are on their way to the voters."""

    def __init__(self, leftover: Leftover, node_id: str, cluster: Cluster) -> None:
        self.waiting = ""
        """The reason that the next renewal shows on the item."""
        self.lost_code: str | None = None
        """Set once the cluster has said that the result can no longer count."""
        self._work_id, self._token = leftover.work_id, leftover.token
        self._node_id = node_id
        self._cluster = cluster

    async def hold(self, every_s: float) -> None:
        while self.lost_code is None:
            await asyncio.sleep(every_s)
            await self.renew()

    async def renew(self) -> None:
        """Renew the lease, or reclaim one that has expired. Does nothing while the cluster cannot be reached."""
        lease = fields_of(lambda: LeaseRenewal)(
            work_id=self._work_id, token=self._token, has_exited=True, waiting=if_given(self.waiting or None)
        )
        try:
            body = fields_of(lambda: RenewRequest)(node_id=self._node_id, leases=[lease])
            renewed: Renewed = await self._cluster.post("/work/renew", body, deadline_s=REQUEST_S)
        except ClientError as error:
            logger.warning("cannot renew a lease action=renew_failed work_id=%s error=%s", self._work_id, error)
            return
        [answer] = renewed["leases"]
        if answer["ok"]:
            self.lost_code = "cancelled" if answer.get("cancel") else None
        elif answer["code"] in REQUEUED_CODES:
            # If that is refused, the result still counts until another worker claims the item.
            await reclaim(self._cluster, self._work_id, self._token, has_exited=True)
        else:
            self.lost_code = answer["code"]


async def end_leftovers(services: Services, node_id: str, *, renew_s: float, retry_s: float) -> None:
    """Return once the cluster has the reports of the finished leftovers, and those in the spool."""
    reports = services.reports
    leftovers = await reports.on_disk(clear_leftovers, services.runs_dir)
    await reports.on_disk(services.shared_inputs.recover)
    async with asyncio.TaskGroup() as group:
        # No result waits for another's files.
        delivering = group.create_task(reports.run())
        await asyncio.gather(
            *(group.create_task(_end(leftover, services, node_id, renew_s, retry_s)) for leftover in leftovers)
        )
        await reports.idle()
        delivering.cancel()


async def _end(leftover: Leftover, services: Services, node_id: str, renew_s: float, retry_s: float) -> None:
    """Store and replicate the artifacts, spool the report, and remove the attempt's directories."""
    reports, lease = services.reports, _Lease(leftover, node_id, services.cluster)
    masking = Masking(services.cluster, services.staging.files, is_job=False)
    masking.redactor = Redactor(await reports.on_disk(leftover.secret_names))
    await lease.renew()
    holding = asyncio.create_task(lease.hold(renew_s))
    try:
        stored = await _store(leftover, services)
        await masking.rename_stored(stored.files)
        await _upload(leftover, stored, services, lease, retry_s)
        verb, body = "complete", replace(leftover.finished, artifacts=stored.artifacts).body()
        if lease.lost_code is not None and lease.lost_code not in REPLACED_CODES:
            await _add_to_ended_item(leftover, stored.artifacts, services, masking)
    except Exception as error:  # Otherwise the same leftover would end each start of the worker.
        logger.exception("cannot store a finished item's files action=leftover_failed work_id=%s", leftover.work_id)
        verb, body = "fail", storage_failure(error)
    finally:
        holding.cancel()
    await reports.put(verb, leftover.work_id, leftover.token, masking.request(body))
    await reports.on_disk(remove_tree, leftover.directory)
    await reports.on_disk(remove_tree, checkpoint_path(services.runs_dir, leftover.work_id).parent)


async def _store(leftover: Leftover, services: Services) -> StoredArtifacts:
    context = services.context(leftover.directory.name, None)
    context = replace(context, checkpoint=checkpoint_path(services.runs_dir, leftover.work_id))
    if not context.output.is_dir():
        context = replace(context, output=services.output_dir)
    listed, sources = leftover.finished.artifacts, context.sources
    if leftover.has_earlier_files:
        return await keep_with_earlier(
            leftover.work_id, leftover.token, listed, sources, services.staging, services.cluster, logger.info
        )
    return await services.staging.keep(listed, sources, logger.info)


async def _upload(
    leftover: Leftover, stored: StoredArtifacts, services: Services, lease: _Lease, retry_s: float
) -> None:
    """Replicate the files, however long that takes. Raises StoreError, or TransferFailed once the lease is lost."""
    state_files = (leftover.finished.trainer_state or {}).get("files", ())
    while True:
        try:
            return await services.staging.send((*stored.files, *state_files))
        except TransferFailed as error:
            if lease.lost_code is not None:
                raise
            if not lease.waiting:
                message = "artifacts are not replicated yet action=not_carried work_id=%s error=%s"
                logger.warning(message, leftover.work_id, error)
            lease.waiting = upload_wait(error)[:WAITING_CHARS_MAX]
        await asyncio.sleep(retry_s)


async def _add_to_ended_item(leftover: Leftover, artifacts: Any, services: Services, masking: Masking) -> None:
    """Keep the files for ``work download`` if the item was cancelled, or has failed while its worker was down."""
    listed = artifacts if isinstance(artifacts, list) else []
    entries = [entry for entry in listed if _is_stored(entry)]
    with contextlib.suppress(ClientError):
        item: WorkItem = await services.cluster.get(f"/work/item/{leftover.work_id}")
        # An untrusted worker no longer sees the files of earlier attempts, and its list would replace them.
        hides_files = "withheld" in item and len(item["history"]) > 1
        if item["state"] != "COMPLETED" and not hides_files:
            ended = msgspec.structs.replace(read_item(item), token=leftover.token)
            await record_partial(ended, entries, services.staging, masking, logger.info)


def _is_stored(entry: object) -> TypeGuard[StoredArtifact]:
    return isinstance(entry, dict) and entry.keys() >= {"name", "sha256", "bytes"}
