"""The secrets that the cluster stores for programs."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ringraft.client.fields import fields_of
from ringraft.client.subject import Subject

if TYPE_CHECKING:
    from ringraft.requests.secrets import NamedSecret, NewSecret
    from ringraft.responses import secrets


class Secrets(Subject):
    """The credentials that the cluster stores for programs. No method returns a value."""

    async def set(self, name: str, value: str, *, key: str | None = None) -> secrets.SecretChanged:
        """Store a secret, or replace its value."""
        return await self._write("/secrets/set", fields_of(lambda: NewSecret)(name=name, secret=value), key)

    async def all(self) -> list[secrets.Secret]:
        """The secrets' names, and the pools and workers that may get each."""
        return await self._items("/secrets")

    async def remove(self, name: str, *, key: str | None = None) -> secrets.SecretChanged:
        """Remove a secret. Running programs keep it."""
        return await self._write("/secrets/remove", fields_of(lambda: NamedSecret)(name=name), key)
