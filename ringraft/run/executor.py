"""The executor of ``ringraft run`` items, which a node hands to its worker."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from ringraft.base import approval, run_config
from ringraft.base.run_config import RUN_TYPE
from ringraft.run import secrets
from ringraft.worker.executors import Executor, Executors, SecretMissing, Setup


def with_run(executors: Executors, secret_files: Mapping[str, str], approved_dir: Path | None) -> Executors:
    """``executors`` and the one for commands. With ``approved_dir``, it runs only the items approved there."""
    files = secrets.usable({name: Path(file).expanduser() for name, file in secret_files.items()})
    executor = Executor(
        RUN_TYPE,
        entry_point="ringraft.run.program:run",
        arguments=run_config.CHECKER,
        inputs=("inputs",),
        collect=True,
        isolates_gpus=True,
        refusal=None if approved_dir is None else partial(_unapproved, approved_dir),
        secrets=partial(_read_secrets, files),
        bind=_with_bundle,
    )
    return replace(executors, bundled={**executors.bundled, RUN_TYPE: executor}, secrets=tuple(sorted(files)))


def _with_bundle(executor: Executor, config: Mapping[str, Any]) -> Executor:
    """The executor for one item. The same bundle with another setup is another entry in the worker's cache."""
    if "bundle" not in config:
        return executor
    if not config.get("setup"):
        return replace(executor, bundle=config["bundle"], setup=lambda _: None)
    # All items of an array share the setup, so it gets only the variables that they have in common.
    varying = run_config.values_of(config, "").keys()
    shared = {
        name: text for name, text in config.get("env", {}).items() if varying.isdisjoint(run_config.placeholders(text))
    }
    setup = Setup(("sh", "-c", config["setup"]), shared)
    variant = hashlib.sha256(json.dumps([config["setup"], shared], sort_keys=True).encode()).hexdigest()
    # Short, because the #! lines of a virtual environment contain this name, and their length is limited.
    return replace(executor, bundle=f"{config['bundle']}-{variant[:20]}", setup=lambda _: setup)


def _read_secrets(files: Mapping[str, Path], config: Mapping[str, Any]) -> dict[str, str]:
    """Read for each attempt, so that a changed file needs no restart."""
    names = config.get("secrets", ())
    if missing := [name for name in names if name not in files]:
        raise SecretMissing(f"this worker has no {', '.join(missing)} in worker.secrets")
    return {name: secrets.read(name, files[name]) for name in names}


def _unapproved(directory: Path, item: Mapping[str, Any]) -> str | None:
    why = approval.refusal(directory, run_config.digest(item["config"], item["work_id"]))
    is_standing_order = approval.refusal(directory, run_config.digest(item["config"], None)) is None
    return None if is_standing_order else why
