"""Bringing files from node to node: in pieces that can be taken up again, from whoever has the right bytes.

A name is the hash of what it names, so nobody has to be trusted: what does not hash to its name is thrown
away, and whoever sent it is asked last from then on.
"""

from __future__ import annotations

import asyncio
import contextlib
import io
import json
import logging
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import BinaryIO, Final
from weakref import WeakValueDictionary

import aiohttp

from ringraft.base.clock import Clock, SystemClock
from ringraft.base.filenames import HEADER, FileName, name_header
from ringraft.data import download
from ringraft.data.download import FAULTS, Download, Place, Refused
from ringraft.data.files import Busy, Files, Gap
from ringraft.data.store import NotThatContent, StoreError
from ringraft.tls.channel import CLEAR, Channel

log = logging.getLogger(__name__)

PIECE_TIMEOUT_S: Final = 30.0
"""How long a piece may take; the next try goes on behind the last whole one."""
BAD_S: Final = 3600.0
"""Who has sent what was not asked for is asked after all others for so long."""
PATIENCE_S: Final = 30.0
"""How long a file is offered to nodes that are up and do not answer, before fewer copies will do."""
OFFER_S: Final = 1.0
"""Between two offers."""
TURNS_MAX: Final = 8
"""How often a fetch goes on behind what somebody else brings of the same file meanwhile."""
SEARCH_S: Final = 5.0
"""How long all nodes together have to say whether they hold a file."""

SIZE_DIGITS_MAX: Final = 15
ANSWER_BYTES_MAX: Final = 65_536
ANSWER_SHOWN_MAX: Final = 200

INPUT: Final = "input"
"""Why a file moves: an item that runs here needs it."""
COPY: Final = "copy"
"""The sync plan wants one more copy, here."""
RESULT: Final = "result"
"""It was made here, and others keep it."""


class NotCarried(Exception):
    """No node could give, or take, the file; the message says what each of them said."""


@dataclass(frozen=True, slots=True)
class Piece:
    """A part of a file, as another node has sent it."""

    data: bytes
    file_bytes: int
    name: FileName | None
    place: Place


Credential = Callable[[Place, str, str, bytes], Mapping[str, str]]
"""(node, method, path, body) to the headers by which the node knows who asks."""


class Courier:
    """Fetches files to this node's store, and brings them to others'."""

    def __init__(
        self,
        files: Files,
        session: aiohttp.ClientSession,
        *,
        nodes: Callable[[], Sequence[Place]],
        holders: Callable[[str], Sequence[Place]] = lambda sha256: (),
        homes: Callable[[str], Sequence[Place]] | None = None,
        trainers: Callable[[], Sequence[Place]] = lambda: (),
        credential: Credential,
        copies: int,
        outlives: bool,
        clock: Clock | None = None,
        channel: Channel = CLEAR,
    ) -> None:
        """``nodes`` gives whom to ask, the likeliest first; ``holders`` the nodes that say they have a file: a
        hint, asked first. ``copies`` of a file are made, or as many as can be: at ``homes``, which are up and stay,
        and for what is learned from at one of ``trainers``.

        ``outlives``: a file is safe on this node, which counts as one of them.
        """
        self.files = files
        self._session = session
        self._nodes = nodes
        self._holders = holders
        self._homes = homes or (lambda sha256: nodes())
        self._trainers = trainers
        self._credential = credential
        self._copies = copies - outlives
        self._outlives = outlives
        self._clock = clock or SystemClock()
        self._bad: dict[str, float] = {}
        """By URL: until when a place that sent something else is asked last."""
        self._channel = channel
        self._fetching: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        """One fetch of a file at a time: two would stand in each other's way."""
        self.synced_bytes = Counter(dict.fromkeys((INPUT, COPY, RESULT), 0))
        """Of files, moved between this node and others, by why."""

    async def fetch(self, sha256: str, *, first: Sequence[Place] = (), why: str = INPUT) -> None:
        """Have the file here, from ``first`` if that has it. Raises NotCarried."""
        turn = self._fetching.setdefault(sha256, asyncio.Lock())
        async with turn:
            if not await self.files.use(sha256):
                self.synced_bytes[why] += await self._fetch(sha256, first)

    async def _fetch(self, sha256: str, first: Sequence[Place]) -> int:
        """The file's size. From all at once; where that does not hash to its name, from one after the other, from
        the beginning."""
        places = sorted(_each_once((*first, *self._holders(sha256), *self._nodes())), key=self._is_bad)
        said: dict[str, str] = {}
        try:
            size = await self._fetch_from(places, sha256, said)
            if size is not None:
                return size
        except NotThatContent:
            for place in sorted(places, key=self._is_bad):
                try:
                    await self.files.discard(sha256)
                    size = await self._fetch_from([place], sha256, said)
                    if size is not None:
                        return size
                except StoreError as fault:
                    said[place.url] = str(fault)
        except StoreError as fault:
            said["this node"] = str(fault)
        told = "; ".join(f"{who}: {what}" for who, what in said.items())
        raise NotCarried(f"file {sha256} cannot be fetched: {told or 'no node is known'}")

    async def _fetch_from(self, places: Sequence[Place], sha256: str, said: dict[str, str]) -> int | None:
        """The file's size once it is here, else None; ``said`` is told why a place did not give it. Raises
        StoreError."""
        for number, place in enumerate(places):
            try:
                piece = await self._piece(place, sha256, 0)
            except FAULTS as fault:
                said[place.url] = str(fault) or type(fault).__name__
                continue
            if await self._fetch_rest(places[number:], sha256, piece, said):
                return piece.file_bytes
        return None

    async def _fetch_rest(self, places: Sequence[Place], sha256: str, first: Piece, said: dict[str, str]) -> bool:
        """With the first piece, which the first place has sent, go on behind what is here already."""
        size = first.file_bytes

        async def ask(place: Place, offset: int) -> bytes:
            piece = first if offset == 0 and place is places[0] else await self._piece(place, sha256, offset)
            if piece.file_bytes != size:
                raise Refused(f"says it has {piece.file_bytes} bytes where {places[0].url} says {size}")
            return piece.data

        for _ in range(TURNS_MAX):
            offset = await self.files.arrived(sha256, size)
            coming = Download(self.files, sha256, size, offset, ask, first.name)
            try:
                if offset == size:
                    return (await self.files.append(sha256, size, size, b"", first.name)).is_whole
                is_whole = await coming.run(places)
            except (Busy, Gap):
                continue  # Somebody brings it here at the same time: go on behind that.
            except NotThatContent:
                if offset == 0 and len(coming.brought_by) == 1:
                    self._distrust(coming.brought_by.pop(), sha256)
                raise
            said |= {place.url: fault for place, fault in coming.faults.items()}
            if is_whole:
                log.info("fetched a file action=file_fetched sha256=%s from=%s", sha256, _urls(coming.brought_by))
            return is_whole
        return False

    async def read(self, sha256: str, offset: int, length: int, *, skip: Collection[str] = ()) -> Piece:
        """Up to ``length`` bytes of a file from another node, without storing them. Raises NotCarried.

        All nodes but those in ``skip`` are asked at once who has the file, so a silent one delays nothing.
        """
        places = [one for one in _each_once((*self._holders(sha256), *self._nodes())) if one.label not in skip]
        asked = [asyncio.create_task(self._piece(place, sha256, 0, 1)) for place in places]
        try:
            for answer in asyncio.as_completed(asked, timeout=SEARCH_S):
                with contextlib.suppress(*FAULTS):
                    probe = await answer
                    if offset >= probe.file_bytes:
                        return replace(probe, data=b"")
                    return await self._piece(probe.place, sha256, offset, min(length, download.PIECE_BYTES))
        finally:
            for task in asked:
                task.cancel()
            await asyncio.gather(*asked, return_exceptions=True)
        raise NotCarried(f"no node that answers has file {sha256}")

    async def replicate(self, sha256: str, name: FileName | None, *, needs_other: bool) -> list[str]:
        """Deliver a file that a user has uploaded, as ``deliver`` does. Its ``name`` replaces an earlier one, also at
        the nodes that are known to hold it already. With ``needs_other``, raises NotCarried when no copy is made."""
        await self.files.set_name(sha256, name)
        said: dict[str, str] = {}
        have = await self._bring_home(sha256, self._copies, said, renames=name is not None)
        if not have and self._copies and needs_other:
            told = "; ".join(f"{url}: {why}" for url, why in said.items())
            raise NotCarried(f"no other node has taken a copy of file {sha256}: {told or 'no other voter is up'}")
        if name is not None:
            others = [place for place in self._holders(sha256) if place.url not in have]
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(SEARCH_S):
                    await asyncio.gather(*(self._bring(place, sha256, {}, renames=True) for place in others))
        return have

    def _distrust(self, place: Place, sha256: str) -> None:
        log.warning("a node sent something else action=bad_source url=%s sha256=%s", place.url, sha256)
        self._bad[place.url] = self._clock.monotonic_s() + BAD_S

    def _is_bad(self, place: Place) -> bool:
        return self._bad.get(place.url, 0.0) > self._clock.monotonic_s()

    async def deliver(self, sha256: str, *, is_learned_from: bool = False) -> list[str]:
        """Have the file at ``copies`` nodes; the URLs of the others that have it.

        Fewer will do where there are no more, where they refuse, and where they are up and do not answer for
        ``PATIENCE_S``: the sync plan makes up for it. Raises NotCarried when it would lie on this node only and that
        may go away with it.
        """
        have: list[str] = []
        said: dict[str, str] = {}
        wanted = self._copies
        if is_learned_from:
            homes = {place.url for place in self._homes(sha256)}
            for place in self._trainers():
                if place.url in homes:
                    break  # It is one of those that are brought it anyway.
                if await self._bring(place, sha256, said):
                    wanted = max(1, wanted - 1)
                    have.append(place.url)
                    break
        stay = await self._bring_home(sha256, wanted, said)
        if not stay and not self._outlives:
            told = "; ".join(f"{url}: {why}" for url, why in said.items())
            raise NotCarried(f"file {sha256} cannot be brought to anybody: {told or 'no node is known'}")
        if len(stay) < wanted:
            log.info("fewer copies than wanted action=copies_lack sha256=%s copies=%d", sha256, len(stay) + len(have))
        return have + stay

    async def _bring_home(self, sha256: str, wanted: int, said: dict[str, str], *, renames: bool = False) -> list[str]:
        """The URLs of up to ``wanted`` nodes that stay and have it now."""
        have: list[str] = []
        ends_s = self._clock.monotonic_s() + PATIENCE_S
        while True:
            homes = [place for place in _each_once(self._homes(sha256)) if place.url not in have]
            silent = 0
            while homes and len(have) < wanted:
                some, homes = homes[: wanted - len(have)], homes[wanted - len(have) :]
                done = await asyncio.gather(*(self._bring(place, sha256, said, renames=renames) for place in some))
                have += [place.url for place, has_it in zip(some, done, strict=True) if has_it]
                silent += sum(has_it is None for has_it in done)
            if len(have) >= wanted or not silent or self._clock.monotonic_s() >= ends_s:
                return have
            await asyncio.sleep(OFFER_S)

    async def _bring(self, place: Place, sha256: str, said: dict[str, str], *, renames: bool = False) -> bool | None:
        """Whether ``place`` has the file now; None when it did not answer. ``said`` is told why it has not."""
        try:
            await self._bring_to(place, sha256, renames)
        except Refused as fault:
            said[place.url] = str(fault)
            return False
        except FAULTS as fault:
            said[place.url] = str(fault) or type(fault).__name__
            return None
        return True

    async def _piece(self, place: Place, sha256: str, offset: int, length: int | None = None) -> Piece:
        """The bytes from ``offset`` on: ``length`` of them, by default a whole piece, or all that are left."""
        length = length or download.PIECE_BYTES
        path = f"/data/file/{sha256}"
        headers = {
            **self._credential(place, "GET", path, b""),
            "Range": f"bytes={offset}-{offset + length - 1}",
        }
        async with (
            asyncio.timeout(PIECE_TIMEOUT_S),
            self._session.get(
                place.url + path, headers=headers, allow_redirects=False, **self._channel.towards(place.node_id)
            ) as answer,
        ):
            said = answer.headers.get("Content-Range", "")
            name = FileName.parse(answer.headers.get(HEADER))
            if answer.status == 416 and said == "bytes */0":
                return Piece(b"", 0, name, place)
            size = said.rpartition("/")[2]
            if answer.status != 206 or not (size.isascii() and size.isdigit() and len(size) <= SIZE_DIGITS_MAX):
                raise Refused(f"answers {answer.status} with the range {said!r}")
            piece = b""
            async for part in answer.content.iter_any():
                piece += part
                if len(piece) > length:
                    raise Refused("sends more than was asked for")
        if len(piece) != min(length, int(size) - offset):
            # One that sends byte by byte would never be given up.
            raise Refused(f"sends {len(piece)} bytes of {size} from {offset} on")
        return Piece(piece, int(size), name, place)

    async def _bring_to(self, place: Place, sha256: str, renames: bool) -> None:
        name = await self.files.name(sha256)
        name = name and replace(name, renames=renames)
        size = await self.files.on_disk(self.files.store.size, sha256)
        with await self.files.on_disk(self.files.store.open, sha256) as file:
            offset = 0
            # Where it goes on is for the other node to say; one that only goes round in circles is given up.
            for _ in range(2 * (size // download.PIECE_BYTES + 2)):
                piece = await self.files.on_disk(_read, file, offset)
                offset = await self._put(place, sha256, offset, size, piece, name)
                if offset >= size:
                    return
        raise Refused("does not take it in")

    async def _put(self, place: Place, sha256: str, offset: int, size: int, piece: bytes, name: FileName | None) -> int:
        """Bring a piece; where to go on, ``size`` when the file is whole there."""
        path = f"/data/file/{sha256}"
        headers = {**self._credential(place, "PUT", path, piece), "Content-Type": "application/octet-stream"}
        headers |= name_header(name)
        if size:
            headers["Content-Range"] = f"bytes {offset}-{offset + len(piece) - 1}/{size}"
        async with (
            asyncio.timeout(PIECE_TIMEOUT_S),
            self._session.put(
                place.url + path,
                data=io.BytesIO(piece),  # aiohttp warns of large plain bytes
                headers=headers,
                allow_redirects=False,
                **self._channel.towards(place.node_id),
            ) as answer,
        ):
            try:
                body = json.loads(await answer.content.read(ANSWER_BYTES_MAX))
                following = size if body.get("is_whole") is True else body.get("offset")
            except (ValueError, AttributeError) as fault:
                raise Refused(f"answers {answer.status}, and that is no object of JSON") from fault
        self.synced_bytes[RESULT] += len(piece)
        if answer.status not in (200, 409) or not isinstance(following, int) or not 0 <= following <= size:
            raise Refused(f"answers {answer.status}: {str(body.get('detail', ''))[:ANSWER_SHOWN_MAX]}")
        return following


def _each_once(places: Sequence[Place]) -> list[Place]:
    """Without those whose URL came before."""
    found: dict[str, Place] = {}
    for place in places:
        found.setdefault(place.url, place)
    return list(found.values())


def _urls(places: Iterable[Place]) -> str:
    return ",".join(sorted(place.url for place in places))


def _read(file: BinaryIO, offset: int) -> bytes:
    file.seek(offset)
    return file.read(download.PIECE_BYTES)
