"""Corrupts the files of one stopped voter: bit flips, truncation, stale copies and deletion.

Only data known to be durable is corrupted, because damage to unsynced data is indistinguishable from a torn write. Bits
are flipped below the offset that a later record or the mark file declares synced, and files are truncated below the
offset in the mark file.

The voter must either start with its data intact or refuse to start with exit code 2. After a refusal its directory is
wiped, and it must catch up and be readmitted before the next fault. The other voters must keep serving.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import random
import time
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from chaos.disk.cluster import POLL_S, SETTLE_S, Cluster
from chaos.disk.recovery import copied, recover_state
from chaos.live.datadir import wipe
from chaos.live.processes import NodeProcess
from chaos.live.starters import NotReady
from ringraft.client import Client, ClientError
from ringraft.consensus.storage.disk import LOCAL_DISK
from ringraft.consensus.storage.hard_state import MARK_NAME, VOTE_NAME
from ringraft.consensus.storage.recovery import Recovered, recover
from ringraft.consensus.storage.voter_status import VOTER_STATUS_NAME

DAMAGE_KINDS = ("flip", "flip", "cut", "cut", "older copy", "gone")
OLDER_S = (1.2, 2.5)
"""The range of a stale copy's age. The mark file is written every second, so it has advanced by then."""
EXIT_REFUSED = 2
TRIES_MAX = 10
"""The number of files to try before falling back to a bit flip."""
READMITTED_S = 30.0


@dataclass(frozen=True, slots=True)
class Target:
    """A file, and how much of it is known to be durable."""

    path: Path
    kind: str
    flip_limit: int
    truncate_limit: int
    may_delete: bool = True
    """True if the file's existence is known to be durable, so that its deletion must be detected."""


def targets(directory: Path) -> list[Target]:
    """Return the files in a data directory that may be corrupted. Raises WalDamaged if it is damaged already."""
    log = directory / "log"
    found = [*_segments(recover(log, LOCAL_DISK))]
    for name, kind in ((VOTE_NAME, "vote"), (VOTER_STATUS_NAME, "seat"), (MARK_NAME, "mark")):
        if (log / name).exists():
            found.append(_whole(log / name, kind))
    found += [_whole(path, "snapshot") for path in sorted(directory.glob("snapshot*/snapshot-*"))]
    return [target for target in found if target.flip_limit > 0]


def _whole(path: Path, kind: str) -> Target:
    size = path.stat().st_size
    return Target(path, kind, size, size)


def _segments(found: Recovered) -> Iterator[Target]:
    for segment in found.segments[:-1]:
        yield Target(segment.path, "segment", segment.size, segment.size)
    if found.segments:
        newest = found.segments[-1]
        is_marked = found.mark is not None and found.mark.sequence == newest.header.sequence
        marked = min(found.mark.offset, newest.size) if found.mark is not None and is_marked else 0
        stated = max(newest.size - len(found.tail), marked)
        yield Target(newest.path, "newest segment", stated, marked, is_marked)


def damage(target: Target, how: str, rng: random.Random, older: dict[Path, bytes]) -> str:
    """Corrupt the file and return a description, or "" if this kind of damage does not apply to it."""
    data = target.path.read_bytes()
    if how == "flip":
        place = rng.randrange(target.flip_limit)
        target.path.write_bytes(data[:place] + bytes([data[place] ^ 1 << rng.randrange(8)]) + data[place + 1 :])
        return f"flip at {place} of {len(data)}"
    if how == "cut" and target.truncate_limit:
        place = rng.randrange(target.truncate_limit)
        target.path.write_bytes(data[:place])
        return f"cut at {place} of {len(data)}"
    if how == "older copy" and older.get(target.path, data) != data:
        target.path.write_bytes(older[target.path])
        return "older copy"
    if how == "gone" and target.may_delete:
        target.path.unlink()
        return "gone"
    return ""


class Damage:
    """Corrupts one voter at a time, after ``tries`` trials on copies of its directory."""

    def __init__(self, tries: int) -> None:
        self._tries = tries

    async def inject(self, cluster: Cluster) -> None:
        """Kill a voter, corrupt its directory, restart it and check the result."""
        rng = cluster.rng
        await self._wait_for_write(cluster)  # First check that the intact cluster accepts writes.
        name = rng.choice(cluster.names)
        node = cluster.voters.nodes[name]
        how = rng.choice(DAMAGE_KINDS)
        older: dict[Path, bytes] = {}
        if how == "older copy":
            older = copies(node.directory)
            await asyncio.sleep(rng.uniform(*OLDER_S))
        await cluster.voters.kill([name])
        await asyncio.to_thread(self._check_copies, cluster, node, older)
        target, done = corrupt_one(node.directory, node.directory, how, rng, older)
        cluster.results.faults += 1
        await self._wait_for_write(cluster)
        description = f"{target.path.name}: {done}"
        await node.start()
        if await self._refuses(cluster, node, description):
            cluster.results.count(f"{target.kind} {done.split(' at ')[0]}: refused")
            wipe(node.directory)
            await node.start()
            await node.ready()
        else:
            cluster.results.count(f"{target.kind} {done.split(' at ')[0]}: went on")
        async with Client([node.url], rng=rng) as client:
            await self._readmitted(cluster, client, name, description)

    def _check_copies(self, cluster: Cluster, node: NodeProcess, older: dict[Path, bytes]) -> None:
        place = node.output_dir / "tried"
        intact = recover_state(copied(node.directory, place))
        if intact is None:
            cluster.report([f"{node.node_id} would refuse to start from an undamaged copy of its data directory"])
            return
        for _ in range(self._tries):
            copied(node.directory, place)
            target, done = corrupt_one(node.directory, place, cluster.rng.choice(DAMAGE_KINDS), cluster.rng, older)
            found = recover_state(place)
            cluster.results.count(f"tried: {'read' if found is not None else 'refused'}")
            if found is not None and (violations := intact.violations(found)):
                cluster.report(
                    [f"{node.node_id} would start with wrong data ({target.path.name}: {done}): {violations}"]
                )

    async def _refuses(self, cluster: Cluster, node: NodeProcess, description: str) -> bool:
        """Return whether the node refused to start. An unexpected exit code is a violation."""
        try:
            await node.ready()
        except NotReady as error:
            if node.is_running:
                raise
            code = await node.wait()
            if code != EXIT_REFUSED:
                cluster.report(
                    [f"{node.node_id} exited with unexpected code {code} after damage ({description}): {error}"]
                )
            return True
        return False

    async def _wait_for_write(self, cluster: Cluster) -> None:
        before = cluster.ledger.acknowledged
        end_s = time.monotonic() + SETTLE_S
        while cluster.ledger.acknowledged == before:
            if time.monotonic() > end_s:
                raise NotReady(f"the running voters acknowledged no write within {SETTLE_S:g} s")
            await asyncio.sleep(POLL_S)

    async def _readmitted(self, cluster: Cluster, client: Client, name: str, description: str) -> None:
        """Wait until the node votes again, so that the next fault also affects only a minority."""
        url = cluster.voters.nodes[name].url
        try:
            async with asyncio.timeout(READMITTED_S):
                while True:
                    with contextlib.suppress(ClientError):
                        status = await client.get("/status", address=url, deadline_s=1.0)
                        if status.get("standing") == "member":
                            return
                    await asyncio.sleep(POLL_S)
        except TimeoutError:
            raise NotReady(
                f"{name} was not a voter again within {READMITTED_S:g} s of damage ({description})"
            ) from None


def corrupt_one(
    directory: Path, place: Path, how: str, rng: random.Random, older: dict[Path, bytes]
) -> tuple[Target, str]:
    """Corrupt one file in ``place``, which is ``directory`` or a copy. Returns the file and a description."""
    for turn in itertools.count():
        target = rng.choice(targets(directory))
        there = replace(target, path=place / target.path.relative_to(directory))
        stale = {there.path: older[target.path]} if target.path in older else {}
        if done := damage(there, how if turn < TRIES_MAX else "flip", rng, stale):
            return there, done
    raise AssertionError("unreachable: a bit flip applies to every file")


def copies(directory: Path) -> dict[Path, bytes]:
    """Copy the WAL and snapshot files of a running voter."""
    found = {}
    for path in (*directory.glob("log/*"), *directory.glob("snapshot*/snapshot-*")):
        with contextlib.suppress(FileNotFoundError):
            found[path] = path.read_bytes()
    return found
