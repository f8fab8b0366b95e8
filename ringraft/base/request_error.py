"""The error with which code below the API refuses a request."""

from __future__ import annotations

from collections.abc import Iterable

from ringraft.base.schema import Fault


class RequestError(Exception):
    """A request cannot be served. ``code`` is an error code of the API, which adds the rest of the response."""

    def __init__(self, code: str, detail: str, *, faults: Iterable[Fault] = ()) -> None:
        super().__init__(detail)
        self.code = code
        self.detail = detail
        self.faults = tuple(faults)
