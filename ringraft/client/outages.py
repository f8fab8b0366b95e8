"""Marks the calls that belong to a wait, which an outage must not end."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

_is_outlasting: Final = ContextVar("ringraft_outlasts_outages", default=False)


@contextmanager
def outlasting_outages() -> Iterator[None]:
    """Retry the reads and downloads of this block, and of the tasks that it starts, until the cluster answers.

    A generator must not yield inside the block, because its caller would then be inside too.
    """
    token = _is_outlasting.set(True)
    try:
        yield
    finally:
        _is_outlasting.reset(token)


def is_outlasting() -> bool:
    return _is_outlasting.get()
