"""The executor of ``ringraft run`` items, and that of ``pool try``. The node passes them to its worker at start-up."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from ringraft.access import approval
from ringraft.items import run_config
from ringraft.items.run_config import RUN_TYPE
from ringraft.machines import pool_trial
from ringraft.payloads.job import JobConfig, TrialConfig
from ringraft.run import program, secrets
from ringraft.worker.executors import Executor, Executors, Setup
from ringraft.worker.inherited import for_installers
from ringraft.worker.item import ProgramRun


def with_run(executors: Executors, secret_files: Mapping[str, str], approved_dir: Path | None) -> Executors:
    """Return ``executors`` with the executor of ``ringraft run`` items added.

    With ``approved_dir``, that executor runs only the items for which an operator has put an approval file there.
    """
    files = secrets.usable({name: Path(file).expanduser() for name, file in secret_files.items()})
    executor = Executor(
        RUN_TYPE,
        plan=program.plan,
        is_plan_light=True,
        arguments=run_config.CHECKER,
        inputs=("inputs",),
        collect=True,
        isolates_gpus=True,
        refusal=None if approved_dir is None else partial(_unapproved, approved_dir),
        secrets=partial(_read_secrets, files),
        bind=_with_bundle,
    )
    games = {name: replace(each, secrets=executor.secrets) for name, each in executors.bundled.items()}
    return replace(executors, bundled={**games, RUN_TYPE: executor}, secrets=tuple(sorted(files)))


def with_trial(executors: Executors, secret_files: Mapping[str, str], digest: str | None) -> Executors:
    """Return ``executors`` with that of ``pool try`` added, if the worker's settings have a trial's ``digest``."""
    if digest is None:
        return executors
    executor = Executor(
        pool_trial.WORK_TYPE,
        entry_point="ringraft.run.trial:run",
        environment=for_installers(),
        inputs=("file",),
        collect=True,
        isolates_gpus=True,
        refusal=partial(_not_of_trial, digest),
        secrets=partial(_read_secrets, {name: Path(file).expanduser() for name, file in secret_files.items()}),
    )
    return replace(executors, offered={**executors.offered, pool_trial.WORK_TYPE: executor})


def _not_of_trial(digest: str, item: ProgramRun) -> str | None:
    config, own = item.config, TrialConfig.fields(step="", file="").keys()
    is_harmless = TrialConfig.of(config).step in (pool_trial.CUDA, pool_trial.FILE) and config.keys() <= own
    return None if is_harmless or pool_trial.digest(config) == digest else "this machine was rented for another trial"


def _with_bundle(executor: Executor, config: Mapping[str, Any]) -> Executor:
    """Return the executor for one item, with the item's bundle (its uploaded working directory) and setup command.

    The worker caches a bundle after its setup, so each combination of bundle and setup gets its own cache key.
    """
    job = JobConfig.of(config)
    if job.bundle is None:
        return executor
    if not job.setup:
        return replace(executor, bundle=job.bundle, setup=lambda _: None)
    # All items of an array share the setup, so it gets only the variables that they have in common.
    varying = run_config.values_of(config).keys()
    shared = {name: text for name, text in job.env.items() if varying.isdisjoint(run_config.placeholders(text))}
    depends_on, names = tuple(job.setup_files), tuple(job.secrets)
    setup = Setup(("sh", "-c", job.setup), shared, depends_on, names)
    described = [job.setup, shared, depends_on, sorted(names)]
    variant = hashlib.sha256(json.dumps(described, sort_keys=True).encode()).hexdigest()
    # Keep the key short. It is part of the paths in a virtual environment's #! lines, whose length is limited.
    return replace(executor, bundle=f"{job.bundle}-{variant[:20]}", setup=lambda _: setup)


def _read_secrets(files: Mapping[str, Path], names: Sequence[str]) -> dict[str, str]:
    """Read the named secrets that have a file. They are read for each attempt, so a changed file needs no restart."""
    return {name: secrets.read(name, files[name]) for name in names if name in files}


def _unapproved(directory: Path, item: ProgramRun) -> str | None:
    """Return why the item may not run, or None if it or the schedule or campaign that created it is approved."""
    why = approval.refusal(directory, run_config.digest(item.config, item.work_id))
    is_approved_for_any_id = approval.refusal(directory, run_config.digest(item.config, None)) is None
    return None if is_approved_for_any_id else why
