"""A named distributed lock that is renewed while it is held.

The holder measures the TTL from before it sent the request. Unless its clock runs slow, it therefore never assumes that
it holds the lock longer than the cluster does. A paused process notices a lost lock late, so the protected resource
should still check ``token`` and refuse one lower than the highest it has seen.
"""

from __future__ import annotations

import asyncio
import secrets
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final

from ringraft.client.cluster import Client
from ringraft.client.errors import ApiError, ClientError
from ringraft.client.fields import fields_of

if TYPE_CHECKING:
    from ringraft.requests.locks import HeldLock, LockAcquisition, LockRenewal
    from ringraft.responses.scheduling import LockGrant, LockReleased

TTL_S: Final = 30.0
RENEW_SHARE: Final = 3
"""The lock is renewed this many times per TTL, so two renewals may fail."""
POLL_S: Final = 1.0
"""The longest interval between attempts to acquire a lock that is held by someone else."""
LOST: Final = frozenset({"stale_token", "lease_held"})


class LockLost(Exception):
    """The lock is no longer held, or its TTL passed without a successful renewal."""


class Lock:
    """A lock for one holder. As a context manager, it is acquired, renewed during the block, and released."""

    def __init__(self, client: Client, name: str, *, holder: str, ttl_s: float = TTL_S, wait_s: float = 0.0) -> None:
        """``wait_s`` is how long to keep trying while another holder has the lock."""
        self.name = name
        self.holder = holder
        self.token = 0
        """The fencing token of the current grant, higher than that of any earlier holder."""
        self.lost = asyncio.Event()
        """Set when the lock is lost without having been released."""
        self._client = client
        self._ttl_s = ttl_s
        self._wait_s = wait_s
        self._ends_s = 0.0
        self._renewer: asyncio.Task[None] | None = None

    async def __aenter__(self) -> Lock:
        await self.acquire()
        self._renewer = asyncio.create_task(self._renew_loop(), name=f"lock-{self.name}")
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._renewer is not None:
            self._renewer.cancel()
            await asyncio.gather(self._renewer, return_exceptions=True)
        if not self.lost.is_set():
            await self.release()

    @property
    def left_s(self) -> float:
        """Seconds for which the lock is certain to be held; 0 when it is not held."""
        return max(0.0, self._ends_s - asyncio.get_running_loop().time())

    async def acquire(self) -> LockGrant:
        """Acquire the lock and return the grant. Raises ClientError, or ApiError ``lease_held`` after ``wait_s``."""
        loop = asyncio.get_running_loop()
        until_s = loop.time() + self._wait_s
        body = fields_of(lambda: LockAcquisition)(
            name=self.name, holder=self.holder, ttl_s=self._ttl_s, lease_id=secrets.token_hex(16)
        )
        with self._client.waits.during(f"the lock {self.name}"):
            while True:
                try:
                    return await self._granted("/lease/request", body)
                except ApiError as error:
                    left_s = until_s - loop.time()
                    if error.code != "lease_held" or left_s <= 0:
                        raise
                    held_s = float(error.problem.get("expires_in_s") or 0.0)
                jitter = 1 + self._client.rng.uniform(0, 0.25)
                await asyncio.sleep(min(left_s, POLL_S * jitter, max(0.02, held_s * jitter)))

    async def renew(self) -> LockGrant:
        """Extend the lock to ``ttl_s`` from now. Raises LockLost, ClientError."""
        try:
            return await self._granted(
                "/lease/renew", fields_of(lambda: LockRenewal)(**self._identity(), ttl_s=self._ttl_s)
            )
        except ApiError as error:
            if error.code in LOST:
                raise LockLost(f"{self.name} is no longer held: {error.detail}") from error
            raise

    async def release(self) -> LockReleased:
        """Release the lock. Raises ClientError; the lock then expires by itself."""
        self._ends_s = 0.0
        done: LockReleased = await self._client.post("/lease/release", self._identity())
        return done

    def _identity(self) -> Any:
        return fields_of(lambda: HeldLock)(name=self.name, token=self.token, holder=self.holder)

    async def _granted(self, path: str, body: dict[str, Any]) -> LockGrant:
        asked_s = asyncio.get_running_loop().time()
        grant: LockGrant = await self._client.post(path, body)
        self.token = grant["token"]
        self._ends_s = asked_s + grant["expires_in_s"]
        return grant

    async def _renew_loop(self) -> None:
        """Renew until cancelled. Sets ``lost`` when the lock is lost."""
        while True:
            await asyncio.sleep(min(self._ttl_s / RENEW_SHARE, self.left_s))
            try:
                async with asyncio.timeout(self.left_s):
                    await self.renew()
            except (LockLost, TimeoutError):
                self._ends_s = 0.0
            except ClientError:
                # The cluster is unreachable. The lock stays held until its TTL ends.
                await asyncio.sleep(min(self._ttl_s / RENEW_SHARE / 10, self.left_s))
            if not self.left_s:
                self.lost.set()
                return
