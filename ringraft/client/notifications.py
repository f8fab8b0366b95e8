"""The receivers of notifications."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from ringraft.client.errors import Unreachable
from ringraft.client.fields import fields_of, if_given
from ringraft.client.subject import Subject

if TYPE_CHECKING:
    from ringraft.requests.admin import NewReceiver, OfReceiver, ReceiversQuery, TestMessage
    from ringraft.responses import admin, parts

APPRISE_S: Final = 30.0
"""The time for a request during which the leader runs Apprise."""
PROBE_S: Final = 2.0


class Notifications(Subject):
    """``receiver`` is a receiver's id or its Apprise URL."""

    async def add(self, url: str, *, topics: Sequence[str] = (), key: str | None = None) -> admin.ReceiverAdded:
        """Add a receiver, or change its topics. Without ``topics`` it gets the default ones."""
        body = fields_of(lambda: NewReceiver)(url=url, topics=if_given(list(topics) or None))
        return await self._write("/notify/add", body, key, address=await self._answering(), deadline_s=APPRISE_S)

    async def all(self, *, reveal: bool = False) -> list[admin.Receiver]:
        """The receivers and the state of their deliveries. With ``reveal`` the URLs have their credentials."""
        return await self._items("/notify/list", **fields_of(lambda: ReceiversQuery)(reveal=if_given(reveal or None)))

    async def status(self) -> admin.NotifyStatus:
        """The ``failing`` receivers, and the ``dashboard_url`` that links start with."""
        return await self._get("/notify/status")

    async def test(self, receiver: str | None = None) -> parts.Items[admin.TestDelivery]:
        """Send a test message to one receiver, or to all."""
        body = fields_of(lambda: TestMessage)(receiver=if_given(receiver))
        return await self._send("/notify/test", body, address=await self._answering(), deadline_s=APPRISE_S)

    async def resume(self, receiver: str, *, key: str | None = None) -> admin.ReceiverResumed:
        """Let a restored cluster send to a receiver."""
        return await self._write("/notify/resume", fields_of(lambda: OfReceiver)(receiver=receiver), key)

    async def remove(self, receiver: str, *, key: str | None = None) -> admin.ReceiverRemoved:
        return await self._write("/notify/remove", fields_of(lambda: OfReceiver)(receiver=receiver), key)

    async def _answering(self) -> str:
        """Find a node that answers, to give it the whole time. Otherwise each would get a few seconds."""
        for address in self.client.addresses[:-1]:
            with suppress(Unreachable):
                await self.client.get("/whoami", address=address, deadline_s=PROBE_S)
                return address
        return self.client.addresses[-1]
