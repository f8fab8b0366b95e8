"""Writes and reads the files that hold the older pages of datasets. ``state/training/volumes.py`` describes them."""

from __future__ import annotations

import asyncio
import hashlib
import zlib
from collections.abc import Sequence
from typing import Final

import msgspec

from ringraft.base.filenames import FileName
from ringraft.data import whole_files
from ringraft.data.objects.service import ObjectStore
from ringraft.data.transfer import Transfers
from ringraft.state.commands import OpenVolume
from ringraft.state.records import GamesPageRecord, VolumeRecord
from ringraft.state.training.totals import Totals

MAGIC: Final = b"ringraft-games 1\n"
"""It is followed by the compressed list of each page's number, totals, items and origins, in msgpack."""
NAME: Final = FileName("games.volume")

_decode = msgspec.msgpack.Decoder(list[tuple[int, Totals, bytes, bytes]]).decode


class VolumeFault(Exception):
    """A volume cannot be written or read now. The message says why."""


def packed(pages: Sequence[GamesPageRecord]) -> bytes:
    return MAGIC + zlib.compress(msgspec.msgpack.encode(_fields(pages)))


def _fields(pages: Sequence[GamesPageRecord]) -> tuple[tuple[int, Totals, bytes, bytes], ...]:
    return tuple((one.number, one.before, one.items, one.origins) for one in pages)


def unpacked(volume: VolumeRecord, content: bytes) -> list[GamesPageRecord]:
    if hashlib.sha256(content).digest() != volume.sha256 or not content.startswith(MAGIC):
        raise VolumeFault(f"file {volume.sha256.hex()} is damaged")
    return [GamesPageRecord(volume.key, *one) for one in _decode(zlib.decompress(content[len(MAGIC) :]))]


class VolumeFiles:
    """A voter's access to volumes. Its methods raise VolumeFault."""

    def __init__(self, transfers: Transfers, objects: ObjectStore | None) -> None:
        self._transfers, self._objects = transfers, objects

    async def write(self, pages: Sequence[GamesPageRecord], *, needs_other: bool) -> bytes:
        """Store the pages as durably as a user's upload, and return the file's SHA-256."""
        content = await asyncio.to_thread(packed, pages)
        try:
            return bytes.fromhex(await whole_files.write(self._transfers, content, NAME, needs_other=needs_other))
        except whole_files.FAULTS as fault:
            raise VolumeFault(str(fault)) from None

    async def read(self, volume: VolumeRecord) -> list[GamesPageRecord]:
        try:
            content = await whole_files.read(self._transfers, self._objects, volume.sha256.hex())
            return await asyncio.to_thread(unpacked, volume, content)
        except (VolumeFault, *whole_files.FAULTS) as fault:
            which = f"the items of {volume.key} from position {volume.before.items} to {volume.after.items}"
            raise VolumeFault(f"{which} cannot be read: {fault}") from None

    async def opening(self, volume: VolumeRecord) -> OpenVolume:
        return OpenVolume(volume.key, volume.number, volume.sha256, _fields(await self.read(volume)))
