"""``worker.secrets``: files on a worker whose contents become environment variables of a command."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from pathlib import Path

from ringraft.access import secret_values
from ringraft.access.secret_text import value_in
from ringraft.worker.executors import SecretMissing

logger = logging.getLogger(__name__)


def read(name: str, path: Path) -> str:
    """Return the value in a secret's file. Raises SecretMissing."""
    try:
        return value_in(secret_values.read(path), name)
    except ValueError as error:
        raise SecretMissing(f"worker.secrets.{name}: {path} {error}") from None


def usable(files: Mapping[str, Path]) -> dict[str, Path]:
    """Return the secrets whose files can be read now, and log a warning for each of the others.

    The worker advertises only the readable ones, so it gets no item that needs another.
    """
    paths = {}
    for name, path in files.items():
        try:
            read(name, path)
        except SecretMissing as error:
            logger.warning(
                "items that need this secret will not run on this worker: %s action=secret_not_offered name=%s",
                error,
                name,
            )
        else:
            paths[name] = path
    return paths
