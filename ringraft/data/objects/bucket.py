"""The requests to the store. This module alone uses obstore, whose threads do the I/O."""

from __future__ import annotations

import asyncio
import contextlib
import re
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple

from ringraft.data.objects.access import Access
from ringraft.data.objects.signing import sign_headers

if TYPE_CHECKING:
    from obstore import ObjectMeta
    from obstore.store import S3Credential, S3Store

CONNECT_S: Final = 5.0
STALL_S: Final = 120.0
"""A request fails after this long without a byte. The store is silent while it copies a part."""
REQUEST_S: Final = 86_400.0
"""Replaces the library's limit of 30 s, which covers a whole download."""
RETRIES: Final = 2
"""Callers retry for longer, and report the reason meanwhile."""
URL_S: Final = 3600.0
"""How long a presigned URL is valid. A transfer needs only to start within this time."""
PAGE_KEYS: Final = 250
"""The objects of a listing that are handled in one step. A request brings a thousand."""
SINGLE_DELETIONS_AT_ONCE: Final = 100
NO_BULK_DELETION: Final = (400, 403, 405, 411, 501)
"""How stores answer that delete only single objects, such as Google Cloud Storage and NetApp ONTAP."""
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

    status: int | None = None
    """The HTTP status, if the store has answered with one."""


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
        with self._reported(access):
            store, single = _client(access), _client(access, disable_bulk_delete=True)
            # The library sends a copy without a length, which Google Cloud Storage and Swift answer with 411.
            self._copier = _client(access, headers={"Content-Length": "0"})
        self.access, self._store, self._single = access, store, single
        self._deletes_singly = False

    @contextlib.contextmanager
    def _reported(self, access: Access | None = None) -> Iterator[None]:
        from obstore.exceptions import BaseError

        try:
            yield
        except (BaseError, OSError) as error:
            # A variable with the fault would form a cycle through its traceback (``node/gc.py``).
            raise self._fault(access or self.access, error) from None

    @classmethod
    def _fault(cls, access: Access, error: Exception) -> StoreFault:
        is_absent = isinstance(error, FileNotFoundError) and "NoSuchBucket" not in str(error)
        status = re.search(r"status code: (\d{3})", str(error))
        reason = cls._reason(access, str(error), status)
        fault = (NoSuchKey if is_absent else StoreFault)(f"the object store {access.url} {reason}")
        fault.status = None if status is None else int(status[1])
        return fault

    @staticmethod
    def _reason(access: Access, error: str, status: re.Match[str] | None) -> str:
        if kept := re.search(r"DeleteObjects request failed for key .*\(code: (\w{1,80})\)", error):
            return f"refuses to delete an object ({kept[1]}); {FIXES['AccessDenied']}"
        if status is None:
            where = access.endpoint or f"AWS in {access.region}"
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

    async def sign(self, method: Literal["GET", "PUT"], key: str, headers: Mapping[str, str] | None = None) -> str:
        """Return a presigned URL for a request that has ``headers``. This sends no request."""
        import obstore

        secret_key = self.access.secret_key  # The access may be replaced during the wait.
        with self._reported():
            url = await obstore.sign_async(self._store, method, key, timedelta(seconds=URL_S))
        return sign_headers(url, method, headers, secret_key) if headers else url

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

    async def has_version(self, key: str, version: str) -> bool:
        """Whether the store still has a version of an object. True also if the key may not ask."""
        try:
            with self._reported():
                await self._store.get_async(key, options={"version": version, "head": True})
        except StoreFault as fault:
            if isinstance(fault, NoSuchKey) or fault.status in (400, 405, 501):
                return False
            if fault.status != 403:
                raise
        return True

    async def write(self, key: str, content: bytes | AsyncIterator[bytes], *, in_parts: bool = False) -> str | None:
        """Write an object, and return its version if it has one. It appears whole or not at all."""
        with self._reported():
            done = await self._store.put_async(key, content, max_concurrency=2, use_multipart=in_parts or None)
        return None if done["version"] == "null" else done["version"]

    async def copy(self, source: str, target: str) -> None:
        """Copy an object inside the store."""
        with self._reported():
            await self._copier.copy_async(source, target, overwrite=True)

    async def delete(self, keys: Sequence[str]) -> None:
        """Delete objects in bulk, or one by one if the store can do only that."""
        if not keys:
            return
        if not self._deletes_singly:
            try:
                with self._reported():
                    return await self._store.delete_async(list(keys))
            except StoreFault as fault:
                if fault.status not in NO_BULK_DELETION:
                    raise

        async def delete_one(key: str) -> None:
            with contextlib.suppress(NoSuchKey), self._reported():  # Google Cloud Storage answers 404 for none.
                await self._single.delete_async(key)

        for first in range(0, len(keys), SINGLE_DELETIONS_AT_ONCE):
            some = map(delete_one, keys[first : first + SINGLE_DELETIONS_AT_ONCE])
            for outcome in await asyncio.gather(*some, return_exceptions=True):
                if outcome is not None:
                    raise outcome
        self._deletes_singly = True

    async def pages(self, folder: str) -> AsyncIterator[list[Object]]:
        """Yield the objects below ``folder``, some at a time."""
        with self._reported():
            async for page in self._store.list_async(folder, chunk_size=PAGE_KEYS):
                for first in range(0, len(page), PAGE_KEYS):
                    yield [_object(one) for one in page[first : first + PAGE_KEYS]]
                    await asyncio.sleep(0)

    async def objects(self, folder: str) -> AsyncIterator[Object]:
        """Yield every object below ``folder``."""
        async for page in self.pages(folder):
            for one in page:
                yield one

    async def direct_objects(self, folder: str) -> list[Object]:
        """Return the objects directly in ``folder``."""
        with self._reported():
            listing = await self._store.list_with_delimiter_async(folder)
        return list(map(_object, listing["objects"]))

    async def folders(self, folder: str | None = None) -> list[str]:
        """Return the names of the folders directly in ``folder``."""
        with self._reported():
            found = await self._store.list_with_delimiter_async(folder)
        return [path.rstrip("/").rpartition("/")[2] for path in found["common_prefixes"]]


def _client(access: Access, headers: dict[str, str] | None = None, **options: bool) -> S3Store:
    """The library also reads the ``AWS_`` variables. None of them may replace a part of ``access``, or add to it."""
    from obstore.store import S3Store

    credential: S3Credential = {
        "access_key_id": access.key_id,
        "secret_access_key": access.secret_key,
        "token": access.session_token,
        "expires_at": None,
    }
    endpoints = dict.fromkeys(("endpoint", "aws_endpoint_url_s3"), access.endpoint) if access.endpoint else {}
    config: Any = {"region": access.region, "skip_signature": False, **endpoints, **options}
    return S3Store(
        access.bucket,
        prefix=access.prefix or None,
        config=config,
        credential_provider=lambda: credential,
        client_options={
            "allow_http": (access.endpoint or "").startswith("http://"),
            "connect_timeout": timedelta(seconds=CONNECT_S),
            "read_timeout": timedelta(seconds=STALL_S),
            "timeout": timedelta(seconds=REQUEST_S),
            "default_headers": headers or {},
        },
        retry_config={"max_retries": RETRIES},
    )


def _object(meta: ObjectMeta) -> Object:
    return Object(meta["path"], meta["size"], meta["last_modified"].timestamp(), (meta["e_tag"] or "").strip('"'))
