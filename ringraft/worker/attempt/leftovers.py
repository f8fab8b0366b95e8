"""Ends the attempts that the worker's previous incarnation left: kills their programs and spools their results."""

from __future__ import annotations

import asyncio
import logging
from dataclasses import replace
from typing import Any

from ringraft.client import ApiError, ClientError
from ringraft.data.store import StoreError
from ringraft.data.transfer import TransferFailed
from ringraft.worker.attempt.driver import Services
from ringraft.worker.files.item_directories import checkpoint_path
from ringraft.worker.files.job_output import keep_with_earlier
from ringraft.worker.files.scratch import remove_tree
from ringraft.worker.files.staging import storage_failure
from ringraft.worker.process.run_files import Leftover, clear_leftovers
from ringraft.worker.reporting.reports import Cluster

logger = logging.getLogger(__name__)


async def end_leftovers(services: Services, retry_s: float) -> None:
    """Return once every finished leftover has its artifacts replicated and its report in the spool."""
    reports = services.reports
    leftovers = await reports.on_disk(clear_leftovers, services.runs_dir)
    await reports.on_disk(services.shared_inputs.recover)
    for leftover in leftovers:
        try:
            artifacts = await _store_artifacts(leftover, services, retry_s)
        except (StoreError, TransferFailed, OSError) as error:
            await reports.put("fail", leftover.work_id, leftover.token, storage_failure(error))
        else:
            body = replace(leftover.finished, artifacts=artifacts).body()
            await reports.put("complete", leftover.work_id, leftover.token, body)
        await reports.on_disk(remove_tree, leftover.directory)
        await reports.on_disk(remove_tree, checkpoint_path(services.runs_dir, leftover.work_id).parent)
    services.staging.release_fetched()


async def _store_artifacts(leftover: Leftover, services: Services, retry_s: float) -> Any:
    """Store and replicate the artifacts. Raises StoreError, or TransferFailed once the lease is lost."""
    context = services.context(leftover.directory.name, None)
    context = replace(context, checkpoint=checkpoint_path(services.runs_dir, leftover.work_id))
    if not context.output.is_dir():
        context = replace(context, output=services.output_dir)
    listed, sources = leftover.finished.artifacts, context.sources
    if leftover.has_earlier_files:
        kept = await keep_with_earlier(
            leftover.work_id, leftover.token, listed, sources, services.staging, services.cluster, logger.info
        )
    else:
        kept = await services.staging.keep(listed, sources, logger.info)
    state_files = (leftover.finished.trainer_state or {}).get("files", ())
    while True:
        try:
            await services.staging.send((*kept.files, *state_files))
            return kept.artifacts
        except TransferFailed as error:
            if await _is_lost(leftover, services.cluster):
                raise
            message = "artifacts are not replicated yet action=not_carried work_id=%s error=%s"
            logger.warning(message, leftover.work_id, error)
        await asyncio.sleep(retry_s)


async def _is_lost(leftover: Leftover, cluster: Cluster) -> bool:
    """Whether the cluster confirms that the lease has ended. False if the cluster is unreachable."""
    try:
        item = await cluster.get(f"/work/item/{leftover.work_id}")
    except ApiError as error:
        return error.status == 404
    except ClientError:
        return False
    return (item.get("lease") or {}).get("token") != leftover.token
