"""Encrypts the stored secrets again while the cluster secret is rotated."""

from __future__ import annotations

from typing import Final

from ringraft.auth.sealing import Cipher
from ringraft.duties.duty import Duty, DutyContext
from ringraft.state.commands import ResealSecret

RESEAL_S: Final = 0.5
"""Far shorter than the rolling restart for which a rotation accepts both cluster secrets."""


class Resealer(Duty):
    def __init__(self, context: DutyContext, cipher: Cipher) -> None:
        super().__init__(context)
        self._cipher = cipher

    async def run(self) -> None:
        for secret in list(self._tables.secrets.values()):
            if self.leads() and not self._cipher.is_current(secret.sealed):
                if (value := self._cipher.decrypt(secret.sealed)) is not None:
                    await self._try(ResealSecret(secret.name, secret.sealed, self._cipher.encrypt(value)))
