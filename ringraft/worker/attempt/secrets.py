"""The secrets of one attempt. They come from the worker's files or else from the cluster, and stay in memory."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from ringraft.client import ApiError
from ringraft.client.fields import fields_of
from ringraft.payloads.job import JobConfig
from ringraft.requests.secrets import SecretsOfAttempt
from ringraft.responses.secrets import SecretValues
from ringraft.worker.executors import Executor, SecretMissing, Setup
from ringraft.worker.item import StoredItem
from ringraft.worker.machine.user import acting_as
from ringraft.worker.process.run_context import RunContext
from ringraft.worker.reporting.reports import Cluster

VALUES_PATH: Final = "/work/secrets"


def named_secrets(item: StoredItem, executor: Executor) -> Sequence[str]:
    """Return the names of the secrets that an item's program or its setup needs."""
    if executor.secrets is None:
        return ()
    return item.secrets if executor.runs_game_bundle else JobConfig.of(item.config).secrets


async def read_secrets(item: StoredItem, executor: Executor, cluster: Cluster) -> dict[str, str]:
    """Return the item's secrets. Raises SecretMissing, or ClientError if the item is not at fault."""
    if executor.secrets is None or not (names := named_secrets(item, executor)):
        return {}
    values = await asyncio.to_thread(executor.secrets, names)
    if stored := [name for name in names if name not in values]:
        body = fields_of(lambda: SecretsOfAttempt)(work_id=item.work_id, token=item.token, names=stored)
        try:
            # With an idempotency key, the client also retries on the other voters.
            answer: SecretValues = await cluster.post(VALUES_PATH, body, key="secrets")
            values |= answer["values"]
        except ApiError as error:
            if error.code not in ("forbidden", "not_found"):
                raise
            raise SecretMissing(error.detail) from None
    return values


def setup_with_secrets(executor: Executor, values: Mapping[str, str], directory: Path) -> Setup | None:
    """Return the setup of the bundle in ``directory`` with its secrets. Blocks on the disk. Raises SecretMissing."""
    assert executor.setup is not None
    setup = executor.setup(directory)
    if setup is None or executor.secrets is None:
        return setup
    # The items of a game that was added before release 0.9 do not name its setup's secrets.
    return replace(setup, secret_values=_select(setup.secrets, {**executor.secrets(setup.secrets), **values}))


def stage_secrets(executor: Executor, values: Mapping[str, str], context: RunContext) -> dict[str, str]:
    """Return a game's secrets without those that only its setup gets. Blocks on the disk. Raises SecretMissing."""
    assert executor.stage_secrets is not None and context.bundle is not None
    with acting_as(context.user):
        return _select(executor.stage_secrets(context.bundle.directory), values)


def _select(names: Sequence[str], values: Mapping[str, str]) -> dict[str, str]:
    if missing := [name for name in names if name not in values]:
        raise SecretMissing(
            f"this worker has no {', '.join(missing)} in worker.secrets; "
            "to use a stored secret, add a new version of the game"
        )
    return {name: values[name] for name in names}
