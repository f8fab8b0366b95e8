"""Uploads to and downloads from the cluster's object store, through URLs that the voters sign.

The cluster's credential and certificate authority are never used towards the store. Errors never quote a signed URL.
"""

from __future__ import annotations

import asyncio
import base64
import contextlib
import hashlib
import os
import re
import time
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, BinaryIO, Final

import aiohttp
from yarl import URL

from ringraft.base.filenames import HEADER, FileName, name_header
from ringraft.client.cluster import Client
from ringraft.client.errors import ApiError, ClientError, TransferError
from ringraft.client.fields import fields_of, if_given
from ringraft.client.slow_links import PIECE_BYTES_MIN, Body, StallTimeout

if TYPE_CHECKING:
    from ringraft.requests.files import OfFile, UploadProgress
    from ringraft.responses.files import StoredFile, StoreStatus, StoreUpload

PART_BYTES: Final = 512 << 20
"""A larger file is stored as several objects of this size. It is part of the store's format, and cannot change."""
CHUNK_BYTES: Final = 1 << 20
STALL_S: Final = 60.0
"""A transfer fails after this time without progress."""
SLOW_PUT_S: Final = 10.0
"""A PUT that breaks off sooner is simply repeated."""
ASK_S: Final = 4.0
"""The time for asking whether the cluster has a store. It allows for one node that does not answer."""
LOOKUP_S: Final = 10.0
"""The time that a voter may need to find a file in a slow store."""
WAIT_S: Final = 0.2
FAULT_CHARS_MAX: Final = 300


class NoStore(TransferError):
    """The cluster has no object store, or the voter that answered has none yet."""


class Vanished(TransferError):
    """The store no longer has a file that a voter has located."""


class Interrupted(TransferError):
    """Broken connections have cost an upload much. A store keeps nothing of a broken PUT, but a voter does."""


def part_sizes(size_bytes: int) -> list[int]:
    """The sizes of a file's parts. The last is shorter than ``PART_BYTES``, even if that leaves it empty."""
    return [PART_BYTES] * (size_bytes // PART_BYTES) + [size_bytes % PART_BYTES]


def signed_headers(md5: str) -> dict[str, str]:
    """The headers of a part's PUT that its URL must sign. Every release sends these values, so they cannot change."""
    return {"Content-Type": "application/octet-stream", "Content-MD5": base64.b64encode(bytes.fromhex(md5)).decode()}


def reason(error: ClientError) -> str:
    return error.detail if isinstance(error, ApiError) else str(error)


async def store_status(client: Client, address: str | None = None) -> StoreStatus | None:
    """Return a voter's answer to ``GET /data/store``, or None if none came."""
    with contextlib.suppress(ClientError):
        status: StoreStatus = await client.get("/data/store", deadline_s=min(ASK_S, client.timeout_s), address=address)
        if isinstance(status, dict):
            return status
    return None


async def has_store(client: Client) -> bool:
    """Whether the cluster has a store. False also without an answer, since nodes take and serve files in any case."""
    status = await store_status(client)
    return status is not None and status["store"] is not None


async def report_damage(client: Client, sha256: str) -> None:
    """Ask the leader to verify a stored file that did not match its hash."""
    with contextlib.suppress(ClientError):
        await client.post("/data/store/verify", fields_of(lambda: OfFile)(sha256=sha256))


class _Retries:
    """Backs off after a failure, until nothing has succeeded for the client's timeout."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self.progressed()

    def progressed(self) -> None:
        self._failures, self._since_s = 0, time.monotonic()

    async def failed(self, error: ClientError) -> None:
        self._failures += 1
        if self._failures > 1 and time.monotonic() - self._since_s > self._client.timeout_s:
            raise error
        with self._client.waits.retrying(error, self._since_s):
            await asyncio.sleep(self._client.backoff_s(self._failures))


@dataclass(slots=True)
class Sending:
    """A file's digests, and the progress of its upload. Passing it to ``upload`` again resumes at the last part."""

    sha256: str
    size_bytes: int
    md5s: list[str]
    sender: str | None
    name: FileName | None = None
    is_checkpoint: bool = False
    age_s: float = 0.0
    upload: str | None = None
    sent: int = 0
    sent_bytes: int = 0
    lost_bytes: int = 0
    """What was sent in slow PUTs that broke off."""
    fault: str | None = None

    @classmethod
    def of(cls, file: BinaryIO, sender: str | None = None, on_read: Callable[[int], None] | None = None) -> Sending:
        """Read an open file once, and tell ``on_read`` the size of each chunk. Blocks on the disk."""
        size, whole, md5s = os.fstat(file.fileno()).st_size, hashlib.sha256(), []
        file.seek(0)
        for left in part_sizes(size):
            part = hashlib.md5(usedforsecurity=False)
            while chunk := file.read(min(CHUNK_BYTES, left)):
                whole.update(chunk)
                part.update(chunk)
                left -= len(chunk)
                if on_read is not None:
                    on_read(len(chunk))
            md5s.append(part.hexdigest())
        return cls(whole.hexdigest(), size, md5s, sender)

    def body(self) -> Any:
        # is_checkpoint and age_s together imply sends_md5.
        return fields_of(lambda: UploadProgress)(
            sha256=self.sha256,
            size_bytes=self.size_bytes,
            md5s=self.md5s,
            sender=if_given(self.sender),
            is_checkpoint=self.is_checkpoint,
            age_s=self.age_s,
            upload=if_given(self.upload),
            sent=self.sent,
            fault=if_given(self.fault),
            new_name=if_given(self.name.text if self.name and self.name.renames else None),
        )


async def upload(
    client: Client, file: BinaryIO, sending: Sending, progress: Callable[[int, int], None] | None = None
) -> str:
    """Upload a file unless it is stored, and return the store's URL. Raises NoStore, Interrupted, ClientError."""
    retries, furthest = _Retries(client), 0
    while True:
        try:
            step: StoreUpload = await client.post("/data/store/upload", sending.body(), key=client.new_key())
        except ApiError as error:
            if error.code == "not_found":
                raise NoStore(error.detail) from None
            if error.code != "conflict":
                raise
            await retries.failed(error)  # The leader has changed.
            continue
        if step["state"] == "stored":
            if progress is not None:
                progress(sending.size_bytes, sending.size_bytes)
            return step["store"]
        if step["state"] == "wait" or step["url"] is None:
            await asyncio.sleep(WAIT_S)
            continue
        if step["part"] < sending.sent:
            await retries.failed(TransferError("the object store accepts the upload, but does not keep it"))
        sending.upload, sending.sent = step["upload"], step["part"]
        try:
            await _put(client, URL(step["url"], encoded=True), file, sending, progress)
        except TransferError as error:
            if sending.lost_bytes > sending.size_bytes // 8:
                sending.lost_bytes = 0
                raise Interrupted(str(error)) from None
            sending.fault = str(error)[:FAULT_CHARS_MAX]
            await retries.failed(error)
        else:
            sending.sent, sending.fault = sending.sent + 1, None
            if sending.sent > furthest:
                furthest = sending.sent
                retries.progressed()


async def _put(
    client: Client, url: URL, file: BinaryIO, sending: Sending, progress: Callable[[int, int], None] | None
) -> None:
    first = sending.sent * PART_BYTES
    end = min(sending.size_bytes, first + PART_BYTES)
    headers = {
        **signed_headers(sending.md5s[sending.sent]),
        **name_header(sending.name and FileName(sending.name.text)),
    }

    async def chunks() -> AsyncIterator[bytes]:
        for offset in range(first, end, CHUNK_BYTES):
            yield await asyncio.to_thread(os.pread, file.fileno(), min(CHUNK_BYTES, end - offset), offset)
            if progress is not None:
                progress(offset, sending.size_bytes)

    timeout = StallTimeout(STALL_S)
    body = Body(chunks, end - first, timeout)
    try:
        async with timeout, client.session().put(url, data=body, headers=headers, allow_redirects=False) as answer:
            if answer.status != 200:
                raise await _refusal(url, answer)
    except (aiohttp.ClientError, OSError) as error:
        sending.lost_bytes += body.sent_bytes if body.moving_s > SLOW_PUT_S else 0
        raise _unreachable(url, error) from None
    sending.sent_bytes += end - first


async def _refusal(url: URL, answer: aiohttp.ClientResponse) -> TransferError:
    code = re.search(rb"<Code>(\w{1,80})<", await answer.content.read(4096))
    kind = Vanished if code and code[1] == b"NoSuchKey" else TransferError
    said = f" ({code[1].decode()})" if code else ""
    return kind(f"the object store at {url.origin()} answers HTTP {answer.status}{said}")


def _unreachable(url: URL, error: Exception) -> TransferError:
    why = f"no answer within {STALL_S:g} s" if isinstance(error, TimeoutError) else type(error).__name__
    if isinstance(error, aiohttp.ClientConnectorError):
        why = str(error.os_error)
    return TransferError(f"the object store at {url.origin()} cannot be reached: {why}")


@dataclass(slots=True)
class Source:
    """A file in the store. ``name`` is known once its first piece has arrived."""

    client: Client
    sha256: str
    size_bytes: int
    urls: list[str]
    name: FileName | None

    async def pieces(self, offset: int, piece_bytes: int) -> AsyncGenerator[bytes, None]:
        """Yield the file from ``offset`` on, and resume after a failure. The caller verifies it. Raises ClientError."""
        retries = _Retries(self.client)
        while offset < self.size_bytes:
            try:
                async with contextlib.aclosing(self._rest_of_part(offset, piece_bytes)) as pieces:
                    async for piece in pieces:
                        offset += len(piece)
                        yield piece
                        retries.progressed()
            except Vanished:
                raise
            except TransferError as error:
                await retries.failed(error)
                # The URLs may have expired.
                if (again := await locate(self.client, self.sha256)) is None:
                    raise Vanished(f"file {self.sha256} was deleted during its download") from None
                self.urls = again.urls

    async def _rest_of_part(self, offset: int, piece_bytes: int) -> AsyncGenerator[bytes, None]:
        part, first = divmod(offset, PART_BYTES)
        url, left = URL(self.urls[part], encoded=True), part_sizes(self.size_bytes)[part] - first
        timeout = aiohttp.ClientTimeout(sock_connect=LOOKUP_S, sock_read=STALL_S)
        headers, parts, size = {"Range": f"bytes={first}-", "Accept-Encoding": "identity"}, [], 0
        try:
            async with self.client.session().get(
                url, headers=headers, timeout=timeout, allow_redirects=False, read_bufsize=CHUNK_BYTES,
                auto_decompress=False,
            ) as answer:  # fmt: skip
                if answer.status != 206 and (answer.status != 200 or first):
                    raise await _refusal(url, answer)
                self.name = self.name or FileName.parse(answer.headers.get(HEADER))
                while left:
                    if not (data := await answer.content.read(min(piece_bytes - size, left))):
                        raise aiohttp.ClientPayloadError
                    parts.append(data)
                    size, left = size + len(data), left - len(data)
                    if size == piece_bytes or not left:
                        yield b"".join(parts)
                        parts, size = [], 0
        except (aiohttp.ClientError, OSError) as error:
            if size >= PIECE_BYTES_MIN:
                yield b"".join(parts)
            raise _unreachable(url, error) from None


async def locate(client: Client, sha256: str) -> Source | None:
    """Return where to read a file, or None if the store lacks it. Raises NoStore, ClientError."""
    try:
        stored: StoredFile = await client.get(f"/data/store/file/{sha256}", wait_s=LOOKUP_S)
    except ApiError as error:
        if error.code == "not_found":
            raise NoStore(error.detail) from None
        raise
    return (
        Source(client, sha256, stored["size_bytes"], stored["urls"], FileName.of(stored["name"] or ""))
        if stored["urls"]
        else None
    )
