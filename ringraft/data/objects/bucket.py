"""The requests to the store. This module alone uses obstore, whose threads do the I/O."""

from __future__ import annotations

import asyncio
import contextlib
import re
from collections.abc import AsyncIterator, Iterator, Sequence
from datetime import timedelta
from typing import TYPE_CHECKING, Final, Literal, NamedTuple

from ringraft.data.objects.access import Access

if TYPE_CHECKING:
    from obstore import ObjectMeta

CONNECT_S: Final = 5.0
STALL_S: Final = 120.0
"""A request fails after this long without a byte. The store is silent while it copies a part."""
REQUEST_S: Final = 86_400.0
"""Replaces the library's limit of 30 s, which covers a whole download."""
RETRIES: Final = 2
"""Callers retry for longer, and report the reason meanwhile."""
URL_S: Final = 3600.0
"""How long a presigned URL is valid. A transfer needs only to start within this time."""
PAGE_KEYS: Final = 1000
REASON_CHARS_MAX: Final = 200

CREDENTIALS_FIX: Final = "check the voters' AWS_ variables or data.store_credentials_file"
FIXES: Final = {
    "NoSuchBucket": "create the bucket, or correct data.store",
    "InvalidAccessKeyId": CREDENTIALS_FIX,
    "SignatureDoesNotMatch": CREDENTIALS_FIX,
    "ExpiredToken": CREDENTIALS_FIX,
    "AccessDenied": "the key must be allowed to list, get, put and delete under the prefix",
    "AuthorizationHeaderMalformed": "check data.store_region",
    "RequestTimeTooSkewed": "set this machine's clock",
}


class StoreFault(Exception):
    """A request to the store failed. The message has the reason, and no credential."""


class NoSuchKey(StoreFault):
    """The object does not exist."""


class Object(NamedTuple):
    """An object's key under the prefix, and what the store says about it."""

    key: str
    size_bytes: int
    stored_wall_s: float
    etag: str
    """In most stores, the MD5 of an object that was written in one request."""


class Bucket:
    """The objects under one prefix. Every method raises StoreFault."""

    def __init__(self, access: Access) -> None:
        self.use(access)

    def use(self, access: Access) -> None:
        """Make all further requests with ``access``."""
        from obstore.store import S3Store

        self.access = access
        with self._reported():
            self._store = S3Store(
                access.bucket,
                prefix=access.prefix or None,
                config={
                    "region": access.region,
                    "access_key_id": access.key_id,
                    "secret_access_key": access.secret_key,
                    **({"session_token": access.session_token} if access.session_token else {}),
                    **({"endpoint": access.endpoint} if access.endpoint else {}),
                },
                client_options={
                    "allow_http": (access.endpoint or "").startswith("http://"),
                    "connect_timeout": timedelta(seconds=CONNECT_S),
                    "read_timeout": timedelta(seconds=STALL_S),
                    "timeout": timedelta(seconds=REQUEST_S),
                },
                retry_config={"max_retries": RETRIES},
            )

    @contextlib.contextmanager
    def _reported(self) -> Iterator[None]:
        from obstore.exceptions import BaseError

        try:
            yield
        except (BaseError, OSError) as error:
            is_absent = isinstance(error, FileNotFoundError) and "NoSuchBucket" not in str(error)
            kind = NoSuchKey if is_absent else StoreFault
            raise kind(f"the object store {self.access.url} {self._reason(str(error))}") from None

    def _reason(self, error: str) -> str:
        status = re.search(r"status code: (\d{3})", error)
        if status is None:
            where = self.access.endpoint or f"AWS in {self.access.region}"
            causes = re.findall(r'(?:message|error): "([^"]+)"', error)
            summary = error.partition("\n")[0].rpartition(" - ")[2]  # What precedes it describes the request.
            cause = "timed out" if "TimedOut" in error else causes[-1] if causes else summary
            return f"cannot be reached at {where}: {cause[-REASON_CHARS_MAX:]}"
        code, message = (re.search(f"<{tag}>([^<]*)<", error) for tag in ("Code", "Message"))
        said = ": ".join(one[1][:REASON_CHARS_MAX].rstrip(".") for one in (code, message) if one)
        fix = FIXES.get(code[1] if code else "", CREDENTIALS_FIX if status[1] in ("401", "403") else None)
        return f"answers HTTP {status[1]}" + (f" ({said})" if said else "") + (f"; {fix}" if fix else "")

    @contextlib.asynccontextmanager
    async def within(self, limit_s: float) -> AsyncIterator[None]:
        """Limit the time of the requests in the block."""
        try:
            async with asyncio.timeout(limit_s):
                yield
        except TimeoutError:
            raise StoreFault(f"the object store {self.access.url} gave no answer within {limit_s:g} s") from None

    async def sign(self, method: Literal["GET", "PUT"], key: str) -> str:
        """Return a presigned URL. This sends no request."""
        import obstore

        with self._reported():
            return await obstore.sign_async(self._store, method, key, timedelta(seconds=URL_S))

    async def head(self, key: str) -> Object | None:
        with contextlib.suppress(NoSuchKey), self._reported():
            return _object(await self._store.head_async(key))
        return None

    async def read(self, key: str) -> bytes | None:
        """Return a small object, or None if it does not exist."""
        with contextlib.suppress(NoSuchKey), self._reported():
            return bytes(await (await self._store.get_async(key)).bytes_async())
        return None

    async def read_range(self, key: str, offset: int, length: int) -> bytes:
        with self._reported():
            return bytes(await self._store.get_range_async(key, start=offset, length=length))

    async def disposition(self, key: str) -> str | None:
        """Return the ``Content-Disposition`` with which an object was uploaded."""
        with self._reported():
            return (await self._store.get_async(key, options={"head": True})).attributes.get("Content-Disposition")

    async def chunks(self, key: str) -> AsyncIterator[bytes]:
        with self._reported():
            async for chunk in (await self._store.get_async(key)).stream(min_chunk_size=1 << 20):
                yield bytes(chunk)

    async def write(self, key: str, content: bytes | AsyncIterator[bytes]) -> None:
        """Write an object. It appears whole or not at all."""
        with self._reported():
            await self._store.put_async(key, content, max_concurrency=2)

    async def copy(self, source: str, target: str) -> None:
        """Copy an object inside the store."""
        with self._reported():
            await self._store.copy_async(source, target, overwrite=True)

    async def delete(self, keys: Sequence[str]) -> None:
        if keys:
            with self._reported():
                await self._store.delete_async(list(keys))

    async def objects(self, folder: str) -> AsyncIterator[Object]:
        """Yield every object below ``folder``."""
        with self._reported():
            async for page in self._store.list_async(folder, chunk_size=PAGE_KEYS):
                for one in page:
                    yield _object(one)
                await asyncio.sleep(0)

    async def folders(self, folder: str | None = None) -> list[str]:
        """Return the names of the folders directly in ``folder``."""
        with self._reported():
            found = await self._store.list_with_delimiter_async(folder)
        return [path.rstrip("/").rpartition("/")[2] for path in found["common_prefixes"]]


def _object(meta: ObjectMeta) -> Object:
    return Object(meta["path"], meta["size"], meta["last_modified"].timestamp(), (meta["e_tag"] or "").strip('"'))
