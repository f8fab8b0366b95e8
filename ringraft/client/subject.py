"""The base of the classes that each cover one subject of the REST API.

These modules import neither aiohttp nor asyncio, because the command line loads them for ``--help``.
"""

from __future__ import annotations

from collections.abc import Awaitable
from typing import TYPE_CHECKING, Any, Final, TypeVar
from urllib.parse import quote

from ringraft.client.errors import ApiError
from ringraft.client.outages import is_outlasting

if TYPE_CHECKING:
    from ringraft.client.cluster import Client
    from ringraft.responses.parts import Items, Page

PAGE_MAX: Final = 1000
"""The most rows that the REST API allows in one page."""

T = TypeVar("T")
Json = dict[str, Any]


class Subject:
    """Each method returns the cluster's answer. It raises ApiError for an error response, or Unreachable.

    A method named ``all`` reads every page of a list. A write with the parameter ``key`` is retried with one
    idempotency key, and calling it again with the same ``key`` is safe. A read with ``consistency="linearizable"``
    includes every earlier write.
    """

    def __init__(self, client: Client, *, address: str | None = None, deadline_s: float | None = None) -> None:
        """``address`` and ``deadline_s`` apply to every call. See ``Client.request``."""
        self.client = client
        self._options: Json = given(address=address, deadline_s=deadline_s)

    async def _get(self, path: str, /, **query: Any) -> T:
        """None in ``query`` is left out."""
        params = {name: str(value).lower() if type(value) is bool else value for name, value in given(**query).items()}
        found: T = await self.client.get(path, params=params, wait_s=params.get("wait_s", 0.0), **self._options)
        return found

    async def _get_known(self, path: str, /, *, consistency: str | None, **query: Any) -> T:
        """Like ``_get``. A wait believes only the leader's 404, because a node that has just restarted is behind."""
        try:
            return await self._get(path, consistency=consistency, **query)
        except ApiError as error:
            if error.code != "not_found" or consistency is not None or not is_outlasting():
                raise
        return await self._get(path, consistency="linearizable", **query)

    async def _all(self, path: str, limit: int | None = None, /, **query: Any) -> list[T]:
        """The rows of a paged list. No further page is read once there are ``limit`` rows."""
        rows: list[T] = []
        cursor = None
        while (size := PAGE_MAX if limit is None else min(PAGE_MAX, limit - len(rows))) > 0:
            page: Page[T] = await self._get(path, **query, limit=size, cursor=cursor)
            rows += page["items"]
            if (cursor := page.get("next_cursor")) is None:
                break
        return rows

    async def _items(self, path: str, /, **query: Any) -> list[T]:
        """The rows of a list that has no pages."""
        answer: Items[T] = await self._get(path, **query)
        return answer["items"]

    async def _write(self, path: str, body: Any, key: str | None, **options: Any) -> T:
        return await self._send(path, body, key=key or self.client.new_key(), **options)

    async def _send(self, path: str, body: Any = None, *, method: str = "POST", **options: Any) -> T:
        """Without the option ``key``, a write whose outcome is unknown is not repeated."""
        done: T = (await self.client.request(method, path, json=body, **options | self._options)).body
        return done


def given(**fields: Any) -> Json:
    """The fields that are not None."""
    return {name: value for name, value in fields.items() if value is not None}


def part(name: str) -> str:
    """A name as one part of a path."""
    return quote(name, safe=":")


async def or_none(asked: Awaitable[T]) -> T | None:
    """The answer to a read; None for a 404."""
    try:
        return await asked
    except ApiError as error:
        if error.status != 404:
            raise
        return None
