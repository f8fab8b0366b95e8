"""Finds the file of a dataset that a user means by a SHA-256, by a path in a trainer's error, or by a name.

The state has only hashes. It knows a name if an exclusion or a failed training recorded it. Other names are kept with
the files, so each costs a read of the disk or a request.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
from collections.abc import AsyncIterator
from itertools import islice
from typing import Final

from ringraft.api.server.route import Call
from ringraft.auth.problems import Problem
from ringraft.base.filenames import FileName
from ringraft.data.objects.bucket import StoreFault
from ringraft.data.transfer import TransferFailed
from ringraft.state.records import DatasetRecord, GamesPageRecord
from ringraft.state.training import datasets
from ringraft.state.training.exclusions import rules_of
from ringraft.state.training.health import health_of
from ringraft.state.training.pages import items_of

HASH: Final = re.compile(r"(?<![0-9a-f])[0-9a-f]{64}(?![0-9a-f])")
PREFIX: Final = re.compile(r"[0-9a-f]{8,63}")
NAMES_MAX: Final = 100_000
"""A name is looked for among this many of the newest files, which is the largest window."""
AT_ONCE: Final = 32
SEARCH_SHARE: Final = 0.5
"""The part of a request's remaining time that the search may take."""
SHOWN: Final = 3
FIX: Final = "give the file's SHA-256 or its whole path from the trainer's error, or select its item or its worker"


async def resolve(
    call: Call, dataset: DatasetRecord, given: str, pages: AsyncIterator[GamesPageRecord]
) -> tuple[bytes, str]:
    """The file's SHA-256, and its name if ``given`` has one. Raises Problem."""
    name = given.rpartition("/")[2]
    if hashes := HASH.findall(given.lower() if len(given) == 64 else given.rpartition("/")[0]):
        return bytes.fromhex(hashes[-1]), "" if name == given else name
    if not name:
        raise Problem("not_found", f"file is {given!r}, which is a directory: {FIX}")
    tables = call.node.replica.machine.tables
    trainers = (*(tables.datasets[key] for key in datasets.trainers_on(tables, dataset.key)), dataset)
    suspects = [one.sha256 for each in trainers for one in health_of(each).suspects if one.name == name]
    rules = rules_of(tables, dataset.key)
    is_including = call.request.path.endswith("/include")
    excluded = [one.selection.file for one in rules if one.file_name == name]
    # Names in ``{files_dir}`` are numbered anew for each window, so the newest use of it is the one meant.
    if known := (suspects + excluded if is_including else suspects):
        return known[-1], name
    matches = await _by_prefix(name, pages) if PREFIX.fullmatch(name) else []
    is_hash, searched = bool(matches), 0
    if not matches:
        matches, searched = await _by_name(call, dataset, name)
    if len(matches := matches or excluded[-1:]) == 1:
        return matches[0], "" if is_hash else name
    if matches:
        some = ", ".join(one.hex() for one in matches[:SHOWN])
        raise Problem("conflict", f"several files of {dataset.key} match {name!r}, such as {some}: {FIX}")
    raise Problem("not_found", f"none of the newest {searched:,} files of {dataset.key} is named {name!r}: {FIX}")


async def _by_prefix(prefix: str, pages: AsyncIterator[GamesPageRecord]) -> list[bytes]:
    start, found = bytes.fromhex(prefix[: len(prefix) // 2 * 2]), dict[bytes, None]()
    async for page in pages:
        if start in page.items:
            files = (sha256 for one in items_of(page) for sha256, _ in one.files)
            found |= dict.fromkeys(sha256 for sha256 in files if sha256.hex().startswith(prefix))
    return [*found]


async def _by_name(call: Call, dataset: DatasetRecord, name: str) -> tuple[list[bytes], int]:
    """The first files with this name, newest first, and the number of files that there was time for."""
    items = datasets.newest_first(call.node.replica.machine.tables, dataset)
    files = islice((sha256 for one in items for sha256, _ in reversed(one.files)), NAMES_MAX)
    hashes, searched = dict[bytes, None](), 0
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(call.left_s() * SEARCH_SHARE):
            while len(hashes) < 2 and (some := list(islice(files, AT_ONCE))):
                names = await read_names(call, [sha256.hex() for sha256 in some])
                hashes |= {sha256: None for sha256, own in zip(some, names, strict=True) if own and own.text == name}
                searched += len(some)
    return [*hashes], searched


async def read_names(call: Call, hashes: list[str]) -> list[FileName | None]:
    """The original name of each file, from this node or from wherever it is."""
    files = call.node.files
    local = await files.on_disk(lambda: {one: files.store.name(one) for one in hashes if files.store.has(one)})
    others = [one for one in hashes if one not in local]
    local |= zip(others, await asyncio.gather(*(_name_elsewhere(call, one) for one in others)), strict=True)
    return [local[one] for one in hashes]


async def _name_elsewhere(call: Call, sha256: str) -> FileName | None:
    store = call.node.objects
    with contextlib.suppress(StoreFault, TransferFailed):
        if store is not None and (file := await store.locate(sha256)) is not None:
            return await store.name(file)
        return (await call.node.transfers.read(sha256, 0, 1)).name
    return None
