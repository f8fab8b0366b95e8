"""Locks by their names and fencing tokens. Lock holds one."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ringraft.client.fields import fields_of, if_given
from ringraft.client.subject import Subject

if TYPE_CHECKING:
    from ringraft.requests.locks import HeldLock, LockQuery, LockRenewal
    from ringraft.responses import scheduling


class Locks(Subject):
    async def all(self) -> list[scheduling.Lock]:
        return await self._all("/lease/locks")

    async def get(self, name: str) -> scheduling.Lock:
        return await self._get("/lease/status", **fields_of(lambda: LockQuery)(name=name))

    async def renew(self, name: str, fencing_token: int, *, ttl_s: float | None = None) -> scheduling.LockGrant:
        body = fields_of(lambda: LockRenewal)(name=name, token=fencing_token, ttl_s=if_given(ttl_s))
        return await self._write("/lease/renew", body, None)

    async def release(self, name: str, fencing_token: int) -> scheduling.LockReleased:
        return await self._write("/lease/release", fields_of(lambda: HeldLock)(name=name, token=fencing_token), None)
